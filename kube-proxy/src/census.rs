//! Counts the rules of each chain and the elements of each set, to find a table that another program has edited. Pure.
//!
//! An entry that was replaced by another one is not found.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Sets whose names start like this are filled by packets.
const AFFINITY_PREFIX: &str = "affinity-";

/// Chains and sets without entries are left out.
#[derive(Debug, Default)]
pub(crate) struct Census(BTreeMap<(&'static str, String), usize>);

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    rule: Option<ListedRule>,
    #[serde(alias = "map")]
    set: Option<ListedSet>,
}

#[derive(Deserialize)]
struct ListedRule {
    chain: String,
}

#[derive(Deserialize)]
struct ListedSet {
    name: String,
    #[serde(default)]
    elem: Vec<IgnoredAny>,
}

impl Census {
    /// Reads the output of `nft --json list table`.
    pub(crate) fn parse(listing: &str) -> Result<Self, serde_json::Error> {
        let mut census = Self::default();
        for item in serde_json::from_str::<Listing>(listing)?.nftables {
            if let Some(rule) = item.rule {
                census.add_rules(&rule.chain, 1);
            }
            if let Some(set) = item.set.filter(|set| !set.name.starts_with(AFFINITY_PREFIX)) {
                census.add_elements(&set.name, set.elem.len());
            }
        }
        Ok(census)
    }

    pub(crate) fn add_rules(&mut self, chain: &str, count: usize) {
        self.add("chain", chain, count);
    }

    pub(crate) fn add_elements(&mut self, set: &str, count: usize) {
        self.add("set", set, count);
    }

    fn add(&mut self, kind: &'static str, name: &str, count: usize) {
        if count > 0 {
            *self.0.entry((kind, name.to_owned())).or_default() += count;
        }
    }

    /// Describes the first chain or set whose size in `found` is another.
    pub(crate) fn difference(&self, found: &Self) -> Option<String> {
        self.0
            .keys()
            .chain(found.0.keys())
            .find_map(|key @ (kind, name)| {
                let [wanted, found] = [self, found].map(|census| census.0.get(key).copied().unwrap_or(0));
                (wanted != found).then(|| format!("{kind} {name} has {found} entries instead of {wanted}"))
            })
    }
}
