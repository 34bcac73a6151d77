//! What the rules and the conntrack checks leave out of the model. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::model::{Entry, ServiceName};
use crate::precedence::Denied;
use crate::shares::Reduced;

#[derive(Debug, Default)]
pub(crate) struct Omitted {
    pub denied: Denied,
    pub reduced: Reduced,
}

impl Omitted {
    pub fn of(model: &BTreeMap<ServiceName, Entry>) -> Self {
        Self {
            denied: Denied::of(model),
            reduced: Reduced::of(model),
        }
    }

    /// The part of `entry` that is served.
    pub fn apply<'a>(&self, name: &ServiceName, entry: &'a Entry) -> Cow<'a, Entry> {
        self.reduced.apply(name, self.denied.apply(name, entry))
    }

    /// The Services of which `self` and `other` leave out different parts.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ServiceName> {
        [(self, other), (other, self)].into_iter().flat_map(|(one, two)| {
            let denied = one.denied.beyond(&two.denied).map(|(name, _)| name);
            denied.chain(one.reduced.beyond(&two.reduced).map(|(name, _)| name))
        })
    }
}
