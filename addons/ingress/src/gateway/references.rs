//! Decides which objects another may refer to.

use std::collections::{HashMap, HashSet};

use keelson_client::Key;

use super::objects::{Cluster, GROUP, Kind};
use super::problem::Problem;
use super::spec::{self, Reference};

/// What the ReferenceGrants of other namespaces allow the objects of one kind in one namespace.
pub struct Grants<'a> {
    cluster: &'a dyn Cluster,
    kind: Kind,
    namespace: &'a str,
    /// By namespace: kinds and names. The empty name stands for all.
    granted: HashMap<String, HashSet<(String, String)>>,
}

impl<'a> Grants<'a> {
    pub fn new(cluster: &'a dyn Cluster, kind: Kind, namespace: &'a str) -> Self {
        Self {
            cluster,
            kind,
            namespace,
            granted: HashMap::new(),
        }
    }

    /// `kind` is of the core group.
    pub fn permit(&mut self, kind: &str, target: &Key) -> bool {
        if target.namespace == self.namespace {
            return true;
        }
        let granted = self.granted.entry(target.namespace.clone()).or_insert_with(|| {
            let is_referrer = |from: &Reference| {
                from.group == GROUP
                    && from.kind == self.kind.name()
                    && from.namespace.as_deref() == Some(self.namespace)
            };
            let objects = self
                .cluster
                .objects(Kind::ReferenceGrant, &target.namespace)
                .objects;
            let grants = objects.iter().map(|object| object.spec.parse::<spec::Grant>());
            let targets = grants
                .filter(|grant| grant.from.iter().any(is_referrer))
                .flat_map(|grant| grant.to);
            targets
                .filter(|to| to.group.is_empty())
                .map(|to| (to.kind, to.name))
                .collect()
        });
        ["", &target.name]
            .into_iter()
            .any(|name| granted.contains(&(kind.to_owned(), name.to_owned())))
    }

    /// A reference to another kind than `kind` fails with `reason`.
    pub fn resolve(
        &mut self,
        reference: &Reference,
        kind: &str,
        reason: &'static str,
    ) -> Result<Key, Problem> {
        require_kind(reference, kind, reason)?;
        let key = reference.key(self.namespace);
        match self.permit(kind, &key) {
            true => Ok(key),
            false => Err(Problem::new(
                "RefNotPermitted",
                format_args!("{kind} {key} needs a ReferenceGrant in its namespace"),
            )),
        }
    }
}

pub fn require_kind(reference: &Reference, wanted: &str, reason: &'static str) -> Result<(), Problem> {
    let Reference {
        group, kind, name, ..
    } = reference;
    match reference.is_core(wanted) {
        true => Ok(()),
        false => Err(Problem::new(
            reason,
            format_args!("{name} has kind {kind} in group {group:?}; only {wanted} is supported"),
        )),
    }
}
