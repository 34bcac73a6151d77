//! The public Rust items of the workspace, read from its source: every path that another crate can name.
//!
//! The list has no parameter or field types, no generated protocol types, and no members of types that have no public
//! path. `semver.sh` sees more, but needs a rustdoc build.

mod facts;
mod macros;
mod resolve;
mod surface;
mod tree;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};

use resolve::Resolver;
pub use surface::Surface;
use tree::{ItemId, ModuleId, Namespace, Target, Tree};

/// The public items of the libraries below `root`, except those in `tests`.
pub fn read(root: &Path) -> Result<Surface> {
    let (mut tree, mut directories) = (Tree::default(), vec![root.to_path_buf()]);
    while let Some(directory) = directories.pop() {
        if directory.join("src/lib.rs").exists() {
            let manifest = std::fs::read_to_string(directory.join("Cargo.toml"))?;
            let name = manifest
                .lines()
                .find_map(|line| line.strip_prefix("name = "))
                .with_context(|| format!("the crate in {} has no name", directory.display()))?;
            let text = std::fs::read_to_string(directory.join("src/lib.rs"))?;
            tree.add_crate(
                &name.trim_matches('"').replace('-', "_"),
                &text,
                &directory.join("src"),
            )?;
        }
        for entry in std::fs::read_dir(&directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_skipped = ["fuzz", "node_modules", "src", "target", "tests"].contains(&name.as_str());
            if entry.file_type()?.is_dir() && !is_skipped && !name.starts_with('.') {
                directories.push(entry.path());
            }
        }
    }
    Ok(describe(&tree))
}

/// Follows the public names from each crate's root.
struct Walk<'a> {
    tree: &'a Tree,
    surface: Surface,
    paths: BTreeMap<ItemId, Vec<String>>,
    /// The modules on the current path. One that re-exports its ancestor would give endless paths.
    open: Vec<ModuleId>,
}

impl Walk<'_> {
    fn module(&mut self, module: ModuleId, path: &str) {
        self.surface.add(path, "mod");
        if self.open.contains(&module) {
            return;
        }
        self.open.push(module);
        let mut resolver = Resolver::new(self.tree);
        for source in resolver.exporting(module) {
            for include in &source.includes {
                self.surface.add(path, include);
            }
        }
        for name in resolver.public_names(module) {
            let path = format!("{path}::{name}");
            let bindings =
                [Namespace::Type, Namespace::Value].map(|space| resolver.lookup(module, &name, space));
            if bindings.iter().all(Option::is_none) {
                // A re-export of something that a build script generates.
                self.surface.add(&path, "use");
            }
            for binding in bindings.into_iter().flatten().filter(|binding| binding.is_public) {
                match binding.target {
                    Target::Module(inner) => self.module(inner, &path),
                    Target::Item(item) => {
                        let item = resolver.without_aliases(item);
                        self.paths.entry(item).or_default().push(path.clone());
                    }
                    Target::External => self.surface.add(&path, "use"),
                }
            }
        }
        self.open.pop();
    }
}

fn describe(tree: &Tree) -> Surface {
    let mut walk = Walk {
        tree,
        surface: Surface::default(),
        paths: BTreeMap::new(),
        open: Vec::new(),
    };
    for (name, root) in tree
        .crates
        .iter()
        .filter(|(name, _)| !tree.internal.contains(*name))
    {
        walk.module(*root, name);
    }
    let (mut surface, paths) = (walk.surface, walk.paths);

    // A type's members are listed once: where it is defined, or else under its shortest path.
    let mut main_paths = BTreeMap::new();
    for (id, paths) in &paths {
        let item = &tree.items[*id];
        let main = paths
            .iter()
            .min_by_key(|path| (**path != item.path, path.len(), *path));
        let Some(main) = main else { continue };
        for path in paths {
            if path == main || !item.has_members {
                surface.extend(path, &item.facts);
            } else {
                surface.add_alias(path, main);
            }
        }
        main_paths.insert(*id, main);
    }

    let mut resolver = Resolver::new(tree);
    for block in &tree.impls {
        let is_private_trait = resolver
            .item(block.module, &block.trait_path)
            .is_some_and(|item| !paths.contains_key(&item));
        let owner = resolver.item(block.module, &block.type_path);
        if let Some(path) = owner.and_then(|owner| main_paths.get(&owner))
            && !is_private_trait
        {
            surface.extend(path, &block.facts);
        }
    }
    surface
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The surface of the crates `a` and `b`.
    fn surface(a: &str, b: &str) -> Surface {
        let mut tree = Tree::default();
        tree.add_crate("a", a, Path::new("")).unwrap();
        tree.add_crate("b", b, Path::new("")).unwrap();
        Surface::parse(&describe(&tree).to_string())
    }

    fn listed(source: &str) -> String {
        let text = surface(source, "").to_string();
        let lines = text.lines().filter_map(|line| line.strip_prefix("a::"));
        Vec::from_iter(lines).join("; ")
    }

    fn breaks(old: &str, new: &str) -> String {
        surface(new, "").breaks(&surface(old, "")).join("; ")
    }

    #[test]
    fn lists_only_reachable_items() {
        let source = "mod hidden { pub fn no() {} pub fn yes(x: u8) {} pub(crate) fn inner() {} }
            pub use hidden::yes as renamed; use hidden::no; pub(crate) mod inside { pub struct No; }
            #[cfg(test)] pub mod tests {} pub use std::fmt::{self, Write as _};
            #[macro_export] macro_rules! m { () => {} } pub use renamed as twice;";
        assert_eq!(listed(source), "fmt use; m macro; renamed fn(1); twice fn(1)");
    }

    #[test]
    fn keeps_a_module_private_when_a_function_has_its_name() {
        let source = "mod f { pub fn f() {} } pub use f::f; pub mod old { pub use crate::f; }";
        assert_eq!(listed(source), "f fn(0); old mod; old::f fn(0)");
    }

    #[test]
    fn follows_globs_with_shadowing_and_cycles() {
        let source = "mod x { pub use crate::y::*; pub fn f() {} pub fn g() {} pub fn h() {} fn no() {} }
            mod y { pub use super::x::*; pub const C: u8 = 0; }
            pub mod z { pub use crate::x::*; pub fn g(a: u8) {} fn h() {} pub use crate::z as again; }";
        assert_eq!(
            listed(source),
            "z mod; z::C const; z::again mod; z::f fn(0); z::g fn(1)"
        );
    }

    #[test]
    fn follows_a_glob_to_generated_code() {
        let source = r#"mod old { include_proto!("v1"); } pub mod api { pub use crate::old::*; }"#;
        assert_eq!(listed(source), r#"api include_proto!("v1") mod"#);
    }

    #[test]
    fn lists_members_once_wherever_they_are_implemented() {
        let source = "#[derive(Clone)] pub struct S { pub x: u8, y: u8 } pub type Old = S;
            mod m { use crate::S as T; impl T { pub async fn f(&self) {} fn no() {} }
                    impl std::fmt::Debug for T {} trait No {} impl No for T {} }";
        assert_eq!(
            listed(source),
            "Old =a::S; S struct +Clone +Debug; S::f async-fn(1); S::x field"
        );
    }

    #[test]
    fn omits_hidden_members() {
        let source = "pub struct S { pub x: u8, #[doc(hidden)] pub y: u8 }
            impl S { pub fn f() {} #[doc(hidden)] pub fn g() {} }";
        assert_eq!(listed(source), "S struct; S::f fn(0); S::x field");
    }

    #[test]
    fn expands_the_crates_macros() {
        let source = "macro_rules! m { ($($name:ident { $($field:ident: $type:ty),* })*) =>
                { $(pub struct $name { $(pub $field: $type,)* })* } }
            m! { A { x: Map<u8, u8>, y: u8 } B {} }";
        assert_eq!(
            listed(source),
            "A exhaustive struct; A::x field; A::y field; B exhaustive struct"
        );
    }

    #[test]
    fn finds_removals_and_new_members_of_exhaustive_types() {
        for (old, new, expected) in [
            ("pub fn f() {}", "pub(crate) fn f() {}", "a::f: lost fn(0)"),
            ("pub fn f() {}", "pub fn f(x: u8) {}", "a::f: lost fn(0)"),
            ("#[derive(Eq)] pub struct S;", "pub struct S;", "a::S: lost +Eq"),
            (
                "pub struct S {}",
                "pub struct S { pub x: u8 }",
                "a::S::x: new field",
            ),
            (
                "pub struct S {}",
                "pub struct S { x: u8 }",
                "a::S: lost exhaustive",
            ),
            (
                "pub enum E {}",
                "#[non_exhaustive] pub enum E {}",
                "a::E: lost exhaustive",
            ),
            ("pub enum E {}", "pub enum E { V }", "a::E::V: new variant"),
            (
                "#[non_exhaustive] pub enum E { V(u8) }",
                "#[non_exhaustive] pub enum E { V(u8, u8), W }",
                "a::E::V::1: new field",
            ),
            (
                "pub trait T {}",
                "pub trait T { fn f(); fn g() {} }",
                "a::T::f: new required",
            ),
            ("pub trait T { fn f(); }", "pub trait T { fn f() {} }", ""),
            ("pub struct S { x: u8 }", "pub struct S { x: u8, pub y: u8 }", ""),
            ("pub type S = u8;", "pub struct S;", ""),
        ] {
            assert_eq!(breaks(old, new), expected, "{new}");
        }
    }

    #[test]
    fn compares_the_members_of_a_type_that_moved_to_another_crate() {
        let old = surface("pub struct S { pub x: u8 }", "");
        let moved = |definition| surface("pub use b::T as S;", definition).breaks(&old);
        assert_eq!(moved("pub struct T { pub x: u8 }"), [""; 0]);
        assert_eq!(
            moved("pub struct T { pub y: u8 }"),
            ["a::S::x: lost field", "a::S::y: new field"]
        );
    }
}
