//! Orders the writes that change the EndpointSlices of a Service. Pure.
//!
//! Each slice is written independently of the others. An obsolete slice keeps serving an address until another stored
//! slice has it, so a refused write takes no backend away. It loses its dead addresses at once, because proxies also
//! read a slice that a finalizer holds.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_controller::{Action, Budget, Plan};

/// About what a label, an annotation or a port takes in memory besides its texts, as a field and in a request body.
const ENTRY_BYTES: usize = 256;

/// What is to become of the slices of one Service.
#[derive(Default)]
pub(crate) struct Changes {
    /// The stored slices that stay, whether or not they are updated.
    pub kept: Vec<Arc<EndpointSlice>>,
    pub obsolete: Vec<Arc<EndpointSlice>>,
    updated: Vec<EndpointSlice>,
    created: Vec<EndpointSlice>,
    /// The addresses of all slices that are to be written, in this round or a later one.
    wanted: Vec<String>,
    budget: Budget,
}

impl Changes {
    /// Creates the slice that `build` returns, with these endpoints.
    pub(crate) fn create(&mut self, endpoints: Vec<Endpoint>, build: impl FnOnce() -> EndpointSlice) {
        let slice = self.within_budget(endpoints, build);
        self.created.extend(slice);
    }

    /// Like [`Self::create`], for a stored slice.
    pub(crate) fn update(&mut self, endpoints: Vec<Endpoint>, build: impl FnOnce() -> EndpointSlice) {
        let slice = self.within_budget(endpoints, build);
        self.updated.extend(slice);
    }

    fn within_budget(
        &mut self,
        endpoints: Vec<Endpoint>,
        build: impl FnOnce() -> EndpointSlice,
    ) -> Option<EndpointSlice> {
        let addresses = endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        self.wanted.extend(addresses.cloned());
        let mut slice = (!self.budget.is_spent()).then(build)?;
        self.budget.spend(repeated_bytes(&slice));
        slice.endpoints = Some(endpoints);
        Some(slice)
    }

    /// `owner` is the Service or Endpoints. One that is being deleted gets no new slices.
    pub(crate) fn into_plans(mut self, owner: Option<&ObjectMeta>) -> Vec<Plan> {
        let unplaced = self.unplaced();
        let mut creations = Vec::new();
        for new in self.created {
            let is_reusable = |old: &Arc<EndpointSlice>| {
                old.address_type == new.address_type && owner.is_some_and(|owner| is_usable(old, owner))
            };
            match self.obsolete.iter().position(is_reusable) {
                Some(at) => self.updated.push(reuse(&self.obsolete.swap_remove(at), new)),
                None if owner.is_some_and(|owner| owner.deletion_timestamp.is_some()) => {}
                None => creations.push(Action::create(&new)),
            }
        }
        let updates = self.updated.iter().map(Action::update);
        let removals = self.obsolete.iter().filter_map(|slice| retire(slice, &unplaced));
        let single = updates.chain(removals).map(|action| vec![action]);
        let groups = std::iter::once(creations).chain(single);
        groups
            .filter(|actions| !actions.is_empty())
            .map(Plan::of)
            .collect()
    }

    /// The wanted addresses that no kept slice has yet, if there is an obsolete slice that might have them.
    fn unplaced(&self) -> HashSet<String> {
        if self.obsolete.is_empty() {
            return HashSet::new();
        }
        let placed: HashSet<&String> = self.kept.iter().flat_map(|slice| addresses(slice)).collect();
        self.wanted
            .iter()
            .filter(|address| !placed.contains(address))
            .cloned()
            .collect()
    }
}

/// The memory of what each slice repeats of its Service or Endpoints.
fn repeated_bytes(slice: &EndpointSlice) -> usize {
    let (meta, ports) = (&slice.metadata, slice.ports.iter().flatten());
    let entries = meta.labels.iter().chain(&meta.annotations).flatten();
    let texts = entries
        .map(|(key, value)| key.len() + value.len())
        .chain(ports.map(|port| port.name.iter().chain(&port.app_protocol).map(String::len).sum()));
    texts.map(|bytes| bytes + ENTRY_BYTES).sum()
}

/// Whether the slice belongs to this very owner, and is not about to go.
pub(crate) fn is_usable(slice: &EndpointSlice, owner: &ObjectMeta) -> bool {
    let uid = owner.uid.as_deref().unwrap_or_default();
    let mut references = slice.metadata.owner_references.iter().flatten();
    slice.metadata.deletion_timestamp.is_none() && references.any(|reference| reference.uid == uid)
}

fn addresses(slice: &EndpointSlice) -> impl Iterator<Item = &String> {
    slice
        .endpoints
        .iter()
        .flatten()
        .flat_map(|endpoint| &endpoint.addresses)
}

/// One update in place of a creation and a deletion. It also passes a full quota.
fn reuse(old: &EndpointSlice, mut new: EndpointSlice) -> EndpointSlice {
    new.metadata = ObjectMeta {
        labels: new.metadata.labels,
        annotations: new.metadata.annotations,
        ..old.metadata.clone()
    };
    new
}

/// The next write for an obsolete slice.
fn retire(slice: &EndpointSlice, unplaced: &HashSet<String>) -> Option<Action> {
    let before = slice.endpoints.as_deref().unwrap_or_default();
    let mut needed = before.to_vec();
    needed.retain(|endpoint| {
        endpoint
            .addresses
            .iter()
            .any(|address| unplaced.contains(address))
    });
    let is_held = slice
        .metadata
        .finalizers
        .as_ref()
        .is_some_and(|all| !all.is_empty());
    if needed.len() < before.len() && (is_held || !needed.is_empty()) {
        let endpoints = Some(needed);
        return Some(Action::update(&EndpointSlice {
            endpoints,
            ..slice.clone()
        }));
    }
    (needed.is_empty() && slice.metadata.deletion_timestamp.is_none()).then(|| Action::delete(slice))
}
