//! The modules of the workspace's libraries, with their definitions, imports and `impl` blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{Item, Type, UseTree};

use super::facts::{self, Facts, has_attribute, is_public, is_test};
use super::macros::Macro;
use crate::source::{compact, is};

pub(super) type ModuleId = usize;
pub(super) type ItemId = usize;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Namespace {
    Type,
    Value,
}

#[derive(Clone, Copy)]
pub(super) enum Target {
    Module(ModuleId),
    Item(ItemId),
    /// Something outside the workspace, or a variant.
    External,
}

/// What a name in a module stands for.
#[derive(Clone, Copy)]
pub(super) struct Binding {
    pub target: Target,
    pub is_public: bool,
}

pub(super) struct Import {
    /// None for a glob.
    pub name: Option<String>,
    pub path: Vec<String>,
    pub is_public: bool,
}

#[derive(Default)]
pub(super) struct Module {
    path: String,
    pub root: ModuleId,
    pub parent: Option<ModuleId>,
    pub definitions: BTreeMap<(String, Namespace), Binding>,
    pub imports: Vec<Import>,
    /// The macro calls that include generated code.
    pub includes: Vec<String>,
}

pub(super) struct Definition {
    pub module: ModuleId,
    pub path: String,
    pub facts: Facts,
    pub has_members: bool,
    /// The right side of a type alias, or else empty.
    pub alias_of: Vec<String>,
}

pub(super) struct Impl {
    pub module: ModuleId,
    pub type_path: Vec<String>,
    /// Empty for an inherent `impl`.
    pub trait_path: Vec<String>,
    pub facts: Facts,
}

#[derive(Default)]
pub(super) struct Tree {
    pub crates: BTreeMap<String, ModuleId>,
    /// The crates marked `#![doc(hidden)]`. Their items are public only where another crate re-exports them.
    pub internal: BTreeSet<String>,
    pub modules: Vec<Module>,
    pub items: Vec<Definition>,
    pub impls: Vec<Impl>,
    /// Those defined so far in the crate that is being read.
    macros: BTreeMap<String, Macro>,
}

impl Tree {
    /// `text` is the crate's `lib.rs`, which lies in `directory`.
    pub fn add_crate(&mut self, name: &str, text: &str, directory: &Path) -> Result<()> {
        let root = self.modules.len();
        self.crates.insert(name.to_owned(), root);
        self.modules.push(Module {
            path: name.to_owned(),
            root,
            ..Module::default()
        });
        self.macros.clear();
        let file = parse(text).with_context(|| format!("parse {name}"))?;
        if text.lines().any(|line| line == "#![doc(hidden)]") {
            self.internal.insert(name.to_owned());
        }
        self.add_items(root, &file.items, directory)
    }

    /// `directory` holds the files of the module's children.
    fn add_items(&mut self, module: ModuleId, items: &[Item], directory: &Path) -> Result<()> {
        for item in items {
            match item {
                Item::Mod(inner) if !is_test(&inner.attrs) => self.add_module(module, inner, directory)?,
                Item::Macro(call) if !is_test(&call.attrs) => {
                    self.add_macro(module, item, call, directory)?
                }
                Item::Use(import) if !is_test(&import.attrs) => {
                    self.modules[module].add_imports(&import.tree, &[], is_public(&import.vis));
                }
                Item::Impl(block) if !is_test(&block.attrs) => self.impls.push(Impl {
                    module,
                    type_path: type_path(&block.self_ty),
                    trait_path: block
                        .trait_
                        .as_ref()
                        .map(|(path, _)| segments(path))
                        .unwrap_or_default(),
                    facts: facts::of_impl(block),
                }),
                _ => self.add_definition(module, item),
            }
        }
        Ok(())
    }

    fn add_module(&mut self, parent: ModuleId, item: &syn::ItemMod, directory: &Path) -> Result<()> {
        let name = item.ident.to_string();
        let directory = directory.join(name.trim_start_matches("r#"));
        let file;
        let items = if let Some((_, items)) = &item.content {
            items
        } else {
            let text = std::fs::read_to_string(directory.with_extension("rs"))
                .or_else(|_| std::fs::read_to_string(directory.join("mod.rs")));
            file = text
                .map_err(anyhow::Error::from)
                .and_then(|text| parse(&text))
                .with_context(|| format!("read the module {}", directory.display()))?;
            if is_test(&file.attrs) {
                return Ok(());
            }
            &file.items
        };
        let module = self.modules.len();
        self.modules.push(Module {
            path: format!("{}::{name}", self.modules[parent].path),
            root: self.modules[parent].root,
            parent: Some(parent),
            ..Module::default()
        });
        let binding = Binding {
            target: Target::Module(module),
            is_public: is_public(&item.vis),
        };
        self.modules[parent]
            .definitions
            .insert((name, Namespace::Type), binding);
        self.add_items(module, items, &directory)
    }

    fn add_macro(
        &mut self,
        module: ModuleId,
        item: &Item,
        call: &syn::ItemMacro,
        directory: &Path,
    ) -> Result<()> {
        let tokens = call.mac.tokens.clone();
        if let Some(name) = &call.ident {
            self.macros.insert(name.to_string(), Macro::new(tokens));
            if has_attribute(&call.attrs, "macro_export") {
                self.define(self.modules[module].root, name, Namespace::Value, true, item);
            }
            return Ok(());
        }
        let name = segments(&call.mac.path).pop().unwrap_or_default();
        let context = format!("expand {name}! in {}", self.modules[module].path);
        let expanded = if let Some(known) = self.macros.get(&name) {
            known.expand(&tokens).context(context.clone())?
        } else if name.starts_with("include") {
            let include = format!("{name}!({})", compact(&Vec::from_iter(tokens)));
            self.modules[module].includes.push(include);
            return Ok(());
        } else if tokens.clone().into_iter().any(|token| is(&token, "pub")) {
            // Such as `thread_local!`, whose input looks like the items that it defines.
            tokens
        } else {
            return Ok(());
        };
        let file: syn::File = syn::parse2(expanded).context(context)?;
        self.add_items(module, &file.items, directory)
    }

    fn add_definition(&mut self, module: ModuleId, item: &Item) {
        let (attributes, visibility, name, space) = match item {
            Item::Struct(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Enum(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Union(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Trait(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Type(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Fn(item) => (&item.attrs, &item.vis, &item.sig.ident, Namespace::Value),
            Item::Const(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Value),
            Item::Static(item) => (&item.attrs, &item.vis, &item.ident, Namespace::Value),
            _ => return,
        };
        if !is_test(attributes) {
            self.define(module, name, space, is_public(visibility), item);
        }
    }

    fn define(
        &mut self,
        module: ModuleId,
        name: &syn::Ident,
        space: Namespace,
        is_public: bool,
        item: &Item,
    ) {
        let target = Target::Item(self.items.len());
        self.items.push(Definition {
            module,
            path: format!("{}::{name}", self.modules[module].path),
            facts: facts::of_item(item),
            has_members: matches!(
                item,
                Item::Struct(_) | Item::Enum(_) | Item::Union(_) | Item::Trait(_)
            ),
            alias_of: match item {
                Item::Type(alias) => type_path(&alias.ty),
                _ => Vec::new(),
            },
        });
        let definitions = &mut self.modules[module].definitions;
        definitions.insert((name.to_string(), space), Binding { target, is_public });
    }
}

impl Module {
    fn add_imports(&mut self, tree: &UseTree, prefix: &[String], is_public: bool) {
        let with = |last: &syn::Ident| match last.to_string() {
            last if last == "self" && !prefix.is_empty() => prefix.to_vec(),
            last => [prefix, &[last]].concat(),
        };
        let (name, path) = match tree {
            UseTree::Path(step) => return self.add_imports(&step.tree, &with(&step.ident), is_public),
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_imports(tree, prefix, is_public);
                }
                return;
            }
            UseTree::Name(leaf) => (with(&leaf.ident).pop(), with(&leaf.ident)),
            UseTree::Rename(leaf) if leaf.rename == "_" => return,
            UseTree::Rename(leaf) => (Some(leaf.rename.to_string()), with(&leaf.ident)),
            UseTree::Glob(_) => (None, prefix.to_vec()),
        };
        self.imports.push(Import {
            name,
            path,
            is_public,
        });
    }
}

fn segments(path: &syn::Path) -> Vec<String> {
    path.segments
        .iter()
        .map(|segment| segment.ident.to_string())
        .collect()
}

fn type_path(of: &Type) -> Vec<String> {
    match of {
        Type::Path(named) if named.qself.is_none() => segments(&named.path),
        _ => Vec::new(),
    }
}

fn parse(text: &str) -> Result<syn::File> {
    let tokens = text.parse().map_err(|error| anyhow!("{error}"))?;
    Ok(syn::parse2(without_bodies(tokens))?)
}

/// Empties the functions, which would take most of the parser's time.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let (mut follows_fn, mut in_signature) = (false, false);
    let tokens = tokens.into_iter().map(|token| {
        in_signature =
            (in_signature || follows_fn && matches!(token, TokenTree::Ident(_))) && !is(&token, ";");
        follows_fn = is(&token, "fn");
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let is_body = std::mem::take(&mut in_signature);
                let inner = if is_body {
                    TokenStream::new()
                } else {
                    without_bodies(group.stream())
                };
                Group::new(Delimiter::Brace, inner).into()
            }
            other => other,
        }
    });
    tokens.collect()
}
