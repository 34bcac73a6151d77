//! Finds the CRDs whose accepted names can conflict with another's, without reading them all.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use keelson_kinds::extensions::lifecycle;
use keelson_machinery::reader::IndexFeed;
use keelson_machinery::{ObjectReader, Value, meta};

use crate::registry::crd::DEFINITIONS;

/// CRD names by group and by each name that they have or had.
#[derive(Default)]
pub(super) struct Holders {
    feed: IndexFeed,
    by_name: HashMap<(String, String), BTreeSet<String>>,
}

impl Holders {
    /// The current CRDs that may hold a name that `definition` asks for.
    pub(super) fn rivals(&mut self, reader: &dyn ObjectReader, definition: &Value) -> Vec<Arc<Value>> {
        let update = self.feed.advance(reader, &DEFINITIONS);
        if update.rebuild {
            self.by_name.clear();
        }
        for holder in update.objects {
            for key in keys(&holder, &holder["status"]["acceptedNames"]) {
                self.by_name
                    .entry(key)
                    .or_default()
                    .insert(meta::name(&holder).to_owned());
            }
        }
        let holders = keys(definition, &definition["spec"]["names"]).filter_map(|key| self.by_name.get(&key));
        let holders: BTreeSet<&String> = holders.flatten().collect();
        holders
            .into_iter()
            .filter_map(|name| reader.get(&DEFINITIONS, None, name))
            .collect()
    }
}

/// The group with each name that must be unique in it.
fn keys<'a>(definition: &'a Value, names: &'a Value) -> impl Iterator<Item = (String, String)> + 'a {
    let group = definition["spec"]["group"].as_str().unwrap_or_default();
    lifecycle::exclusive_names(names).map(move |name| (group.to_owned(), name))
}
