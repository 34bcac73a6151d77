//! Limits the label keys that one namespace may turn into fields of an index, which all namespaces share.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{LABEL_BUDGETS_MAX, LABEL_FIELDS_MAX};
use crate::record::Container;

#[derive(Default)]
pub struct LabelBudget {
    /// By index and namespace, so the oldest day comes first.
    shares: BTreeMap<(String, String), Share>,
    /// For each share, the container that first exceeded it. The shipper takes them after every request.
    pub offenders: Vec<Container>,
}

#[derive(Default)]
struct Share {
    keys: BTreeSet<String>,
    is_exceeded: bool,
}

impl LabelBudget {
    /// Returns a function that tells whether a label key of `container` may be a field of `index`.
    pub fn of<'a>(&'a mut self, index: &str, container: &'a Container) -> impl FnMut(&str) -> bool + use<'a> {
        let id = (index.to_owned(), container.namespace.clone());
        if self.shares.len() >= LABEL_BUDGETS_MAX && !self.shares.contains_key(&id) {
            self.shares.pop_first();
        }
        let (share, offenders) = (self.shares.entry(id).or_default(), &mut self.offenders);
        move |key| {
            let fits = share.keys.contains(key)
                || share.keys.len() < LABEL_FIELDS_MAX && share.keys.insert(key.to_owned());
            if !fits && !std::mem::replace(&mut share.is_exceeded, true) {
                offenders.push(container.clone());
            }
            fits
        }
    }
}
