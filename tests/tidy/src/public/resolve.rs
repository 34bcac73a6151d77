//! Finds what a name or a path stands for, through imports and globs.

use std::collections::BTreeSet;

use super::tree::{Binding, ItemId, Module, ModuleId, Namespace, Target, Tree};

pub(super) struct Resolver<'a> {
    tree: &'a Tree,
    /// The lookups in progress. Globs may form cycles.
    open: Vec<(ModuleId, String, Namespace)>,
}

impl<'a> Resolver<'a> {
    pub fn new(tree: &'a Tree) -> Self {
        Self {
            tree,
            open: Vec::new(),
        }
    }

    /// The module, and those whose items it re-exports through globs.
    pub fn exporting(&mut self, module: ModuleId) -> Vec<&'a Module> {
        let (mut seen, mut pending) = (BTreeSet::from([module]), vec![module]);
        while let Some(id) = pending.pop() {
            let imports = self.tree.modules[id].imports.iter();
            for glob in imports.filter(|import| import.is_public && import.name.is_none()) {
                if let Some(Target::Module(source)) = self.path(id, &glob.path, Namespace::Type)
                    && seen.insert(source)
                {
                    pending.push(source);
                }
            }
        }
        seen.into_iter().map(|id| &self.tree.modules[id]).collect()
    }

    /// The names that a module may export. `lookup` tells whether a private item hides one.
    pub fn public_names(&mut self, module: ModuleId) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for module in self.exporting(module) {
            let definitions = module.definitions.iter().filter(|(_, binding)| binding.is_public);
            names.extend(definitions.map(|((name, _), _)| name.clone()));
            let imports = module.imports.iter().filter(|import| import.is_public);
            names.extend(imports.filter_map(|import| import.name.clone()));
        }
        names
    }

    pub fn lookup(&mut self, module: ModuleId, name: &str, space: Namespace) -> Option<Binding> {
        let definitions = &self.tree.modules[module].definitions;
        if let Some(binding) = definitions.get(&(name.to_owned(), space)) {
            return Some(*binding);
        }
        let key = (module, name.to_owned(), space);
        if self.open.contains(&key) {
            return None;
        }
        self.open.push(key);
        let binding = self
            .imported(module, name, space)
            .or_else(|| self.globbed(module, name, space));
        self.open.pop();
        binding
    }

    fn imported(&mut self, module: ModuleId, name: &str, space: Namespace) -> Option<Binding> {
        let imports = self.tree.modules[module].imports.iter();
        imports
            .filter(|import| import.name.as_deref() == Some(name))
            .find_map(|import| {
                // `pub use` leaves out a private module that has the name of a public function.
                let mut binding = self.binding(module, &import.path, space)?;
                binding.is_public &= import.is_public;
                Some(binding)
            })
    }

    fn globbed(&mut self, module: ModuleId, name: &str, space: Namespace) -> Option<Binding> {
        let imports = self.tree.modules[module].imports.iter();
        let found = imports
            .filter(|import| import.name.is_none())
            .filter_map(|import| {
                let Target::Module(source) = self.path(module, &import.path, Namespace::Type)? else {
                    return None;
                };
                let mut binding = self.lookup(source, name, space)?;
                binding.is_public &= import.is_public;
                Some(binding)
            });
        found.max_by_key(|binding| binding.is_public)
    }

    fn path(&mut self, from: ModuleId, path: &[String], space: Namespace) -> Option<Target> {
        Some(self.binding(from, path, space)?.target)
    }

    fn binding(&mut self, from: ModuleId, path: &[String], space: Namespace) -> Option<Binding> {
        let public = |target| Binding {
            target,
            is_public: true,
        };
        let mut binding = public(Target::Module(from));
        for (index, name) in path.iter().enumerate() {
            let Target::Module(module) = binding.target else {
                return Some(public(Target::External));
            };
            let space = if index + 1 == path.len() {
                space
            } else {
                Namespace::Type
            };
            binding = match name.as_str() {
                "crate" => public(Target::Module(self.tree.modules[module].root)),
                "super" => public(Target::Module(self.tree.modules[module].parent?)),
                "self" => binding,
                _ => match self.lookup(module, name, space) {
                    Some(found) => found,
                    None if index > 0 || path.len() == 1 && self.is_bound(module, name) => return None,
                    None => public(
                        self.tree
                            .crates
                            .get(name)
                            .copied()
                            .map_or(Target::External, Target::Module),
                    ),
                },
            };
        }
        Some(binding)
    }

    /// Whether the name means something in either namespace, and so is not that of a crate.
    fn is_bound(&mut self, module: ModuleId, name: &str) -> bool {
        [Namespace::Type, Namespace::Value]
            .into_iter()
            .any(|space| self.lookup(module, name, space).is_some())
    }

    /// The type or trait of the workspace that a path names.
    pub fn item(&mut self, from: ModuleId, path: &[String]) -> Option<ItemId> {
        match self.path(from, path, Namespace::Type)? {
            Target::Item(item) => Some(self.without_aliases(item)),
            Target::Module(_) | Target::External => None,
        }
    }

    /// For an alias of a type of the workspace, that type.
    pub fn without_aliases(&mut self, item: ItemId) -> ItemId {
        let definition = &self.tree.items[item];
        self.item(definition.module, &definition.alias_of).unwrap_or(item)
    }
}
