//! Resolves a pod's claims once, then computes their allocations node by node.

use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
    DeviceSubRequest, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_cel::Work;
use keelson_rules::devices as rules;
use keelson_rules::field::Field;

use super::inventory::{Inventory, is_reachable};
use super::request::Alternative;
use super::search::{self, Pick, Request};
use super::selector::Selectors;
use super::{ClaimAllocation, ClaimRef, Devices, KINDS, extended, key_of, request};
use crate::limits::ALTERNATIVES_MAX;
use crate::model::class::Requirements;
use crate::model::node::Node;
use crate::model::pod::Uid;

/// Why a pod cannot get its devices. The text appears in its `FailedScheduling` event.
#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("waiting for the resource.k8s.io/v1 API")]
    NotSynced,
    #[error("waiting for a ResourceClaim to be created from its template")]
    NotGenerated,
    #[error("resourceclaim.resource.k8s.io {0:?} not found")]
    NoClaim(Box<str>),
    #[error("resourceclaim {0:?} is being deleted")]
    Deleting(Box<str>),
    #[error("resourceclaim {0:?} was not created for this pod")]
    NotOwned(Box<str>),
    #[error("resourceclaim {0:?} is in the process of being allocated")]
    InFlight(Box<str>),
    #[error("request {request}: device class {class} does not exist")]
    NoClass { request: String, class: String },
    #[error("CEL compile error: {0}")]
    Compile(String),
    #[error("CEL runtime error: {0}")]
    Evaluate(String),
    #[error("resourceclaim not available on the node")]
    Unreachable,
    #[error("cannot allocate all claims")]
    NoDevices,
    #[error("too many device combinations to search")]
    TooComplex,
}

/// The claims of one pod and the devices that could satisfy them.
pub struct Allocator<'a> {
    claims: Vec<&'a Arc<ResourceClaim>>,
    requests: Vec<Request<'a>>,
    /// One for each extended resource that a class provides. They belong to a claim after the others.
    extended: Vec<Request<'a>>,
    inventory: Inventory<'a>,
    /// The first error of a selector on any node.
    selector_error: OnceLock<String>,
    /// What the selectors may still spend on devices.
    selector_work: Work,
}

impl<'a> Allocator<'a> {
    /// # Errors
    /// A reason that holds for every node.
    pub fn new(state: &'a Devices, pod: &Requirements) -> Result<Self, AllocationError> {
        if state.synced_kinds < KINDS || state.awaits_rules {
            return Err(AllocationError::NotSynced);
        }
        let claims = pod
            .device_claims
            .iter()
            .map(|claim| resolve(state, &pod.namespace, claim))
            .collect::<Result<Vec<_>, _>>()?;
        let selectors = &Selectors::new(&state.selectors);
        let mut requests = Vec::new();
        for (position, &claim) in claims.iter().enumerate() {
            let Some(spec) = claim
                .spec
                .as_option()
                .and_then(|spec| spec.devices.as_ref())
                .filter(|_| rules::allocation(claim).is_none())
            else {
                continue;
            };
            for wanted in spec.requests.iter().flatten() {
                requests.push(Request {
                    claim: position,
                    constraints: spec.constraints.as_deref().unwrap_or_default(),
                    alternatives: request::alternatives(wanted, state, selectors)?,
                });
            }
        }
        let allocated = state.claims.values().flat_map(|claim| rules::allocated(claim));
        // A claim may reuse the devices of its own failed attempt.
        let assumed = state
            .assumed
            .iter()
            .filter(|(key, _)| claims.iter().all(|claim| key_of(claim) != **key));
        let inventory = Inventory::new(
            state,
            allocated.chain(assumed.flat_map(|(_, assumed)| &assumed.devices)),
        );
        Ok(Self {
            extended: extended_requests(state, selectors, pod, claims.len())?,
            claims,
            requests,
            inventory,
            selector_error: OnceLock::new(),
            selector_work: selectors.evaluating.clone(),
        })
    }

    /// A node that has an extended resource itself gets it from a device plugin.
    fn extended_on(&self, node: &Node) -> Vec<&Request<'a>> {
        let is_missing = |request: &&Request| node.allocatable.get(&request.alternatives[0].name) == 0;
        self.extended.iter().filter(is_missing).collect()
    }

    fn search(&self, node: &Node) -> Result<Vec<Pick<'_>>, AllocationError> {
        let requests = self.requests.iter().chain(self.extended_on(node));
        search::find(requests, &self.inventory, node).inspect_err(|error| {
            // A large cluster can use up the allowance of a correct selector. The nodes that fit so far stay usable.
            if matches!(error, AllocationError::Evaluate(_)) && self.selector_work.left() > 0 {
                self.selector_error.get_or_init(|| error.to_string());
            }
        })
    }

    /// A selector that failed on one of the nodes tried so far. It is a mistake in the claim or class.
    pub(crate) fn selector_error(&self) -> Option<&str> {
        self.selector_error.get().map(String::as_str)
    }

    /// Whether nodes can differ in [`Self::preference`].
    pub(crate) fn has_alternatives(&self) -> bool {
        self.requests.iter().any(|request| request.alternatives.len() > 1)
    }

    /// Is higher the earlier the node's devices come in the requests' `firstAvailable`.
    pub(crate) fn preference(&self, node: &Node) -> i64 {
        let picked = self.search(node).unwrap_or_default();
        let is_picked =
            |one: &Alternative| picked.iter().any(|pick| std::ptr::addr_eq(pick.alternative, one));
        let listed = self
            .requests
            .iter()
            .filter(|request| request.alternatives.len() > 1);
        let positions = listed.filter_map(|request| request.alternatives.iter().position(is_picked));
        positions
            .map(|position| ALTERNATIVES_MAX.saturating_sub(position) as i64)
            .sum()
    }

    /// The allocation of each claim if the pod runs on this node.
    ///
    /// # Errors
    /// Why the node does not fit.
    pub fn allocate(&self, node: &Node) -> Result<Vec<ClaimAllocation>, AllocationError> {
        let mut existing = self.claims.iter().filter_map(|claim| rules::allocation(claim));
        if !existing.all(|allocation| is_reachable(allocation.node_selector.as_ref(), node)) {
            return Err(AllocationError::Unreachable);
        }
        let (picked, extended) = (self.search(node)?, self.extended_on(node));
        let planned = (!extended.is_empty()).then(|| Arc::new(extended::planned_claim(&extended)));
        let claims = self.claims.iter().copied().chain(&planned);
        let allocations = claims.enumerate().map(|(position, claim)| {
            let picks: Vec<_> = picked
                .iter()
                .filter(|pick| pick.request.claim == position)
                .collect();
            ClaimAllocation {
                claim: claim.clone(),
                allocation: rules::allocation(claim)
                    .cloned()
                    .unwrap_or_else(|| allocation(claim, &picks, node)),
            }
        });
        Ok(allocations.collect())
    }

    /// A claim that ties the pod to some nodes, without the pod's reservation, and deallocated if it has no other.
    /// Failed bindings leave reservations behind, with which pending pods would keep the claim from each other.
    pub fn deallocation(&self, pod: &Uid) -> Option<ResourceClaim> {
        self.claims.iter().find_map(|claim| {
            rules::allocation(claim)?.node_selector.as_ref()?;
            let mut released = ResourceClaim::clone(claim);
            rules::unreserve(&mut released, &pod.0);
            let consumers = |claim: &ResourceClaim| Some(claim.status.as_ref()?.reserved_for.as_ref()?.len());
            (rules::allocation(&released).is_none() || consumers(&released) < consumers(claim))
                .then_some(released)
        })
    }
}

fn extended_requests<'a>(
    state: &'a Devices,
    selectors: &Selectors<'_>,
    pod: &Requirements,
    claim: usize,
) -> Result<Vec<Request<'a>>, AllocationError> {
    let mut requests = Vec::new();
    for (resource, count) in pod.request.scalars.iter().filter(|(_, count)| *count > 0) {
        if let Some(class) = state.extended.class_of(resource) {
            let spec = DeviceSubRequest {
                device_class_name: class.to_owned(),
                count: Some(*count),
                ..DeviceSubRequest::default()
            };
            requests.push(Request {
                claim,
                constraints: &[],
                alternatives: vec![Alternative::new(
                    state,
                    selectors,
                    resource.to_string(),
                    spec,
                    &None,
                    false,
                )?],
            });
        }
    }
    Ok(requests)
}

fn resolve<'a>(
    state: &'a Devices,
    namespace: &str,
    reference: &ClaimRef,
) -> Result<&'a Arc<ResourceClaim>, AllocationError> {
    let ClaimRef::Named { name, owner } = reference else {
        return Err(AllocationError::NotGenerated);
    };
    let key = (namespace.into(), name.clone());
    let claim = state
        .claims
        .get(&key)
        .ok_or_else(|| AllocationError::NoClaim(name.clone()))?;
    let controller = claim
        .metadata
        .owner_references
        .iter()
        .flatten()
        .find(|owner| owner.controller == Some(true));
    if claim.metadata.deletion_timestamp.is_some() {
        Err(AllocationError::Deleting(key.1))
    } else if owner.is_some() && controller.map(|controller| &controller.uid) != owner.as_ref() {
        Err(AllocationError::NotOwned(key.1))
    } else if state
        .assumed
        .get(&key)
        .is_some_and(|assumed| assumed.expires.is_none())
    {
        Err(AllocationError::InFlight(key.1))
    } else {
        Ok(claim)
    }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

/// The configuration of each class once, then the claim's own. An entry for all requests lists none.
fn configuration(claim: &ResourceClaim, chosen: &[&Alternative]) -> Vec<DeviceAllocationConfiguration> {
    let entry =
        |source: &str, requests: Option<Vec<String>>, opaque: &Option<_>| DeviceAllocationConfiguration {
            source: source.to_owned(),
            requests: requests.filter(|names| !chosen.iter().all(|one| one.is_among(Some(names)))),
            opaque: opaque.clone(),
        };
    let mut config = Vec::new();
    for alternative in chosen {
        let users = chosen
            .iter()
            .filter(|other| std::ptr::eq(other.class, alternative.class));
        let names: Vec<String> = users.map(|user| user.name.clone()).collect();
        if names[0] == alternative.name {
            let class = alternative.class.spec.as_option();
            let all = class.into_iter().flat_map(|class| class.config.iter().flatten());
            config.extend(all.map(|one| entry("FromClass", Some(names.clone()), &one.opaque)));
        }
    }
    let own = claim
        .spec
        .as_option()
        .and_then(|spec| spec.devices.as_ref())
        .into_iter()
        .flat_map(|devices| devices.config.iter().flatten());
    let own = own.filter(|one| {
        chosen
            .iter()
            .any(|alternative| alternative.is_among(one.requests.as_deref()))
    });
    config.extend(own.map(|one| entry("FromClaim", one.requests.clone(), &one.opaque)));
    config
}

fn allocation(claim: &ResourceClaim, picks: &[&Pick], node: &Node) -> AllocationResult {
    let mut chosen: Vec<_> = picks.iter().map(|pick| pick.alternative).collect();
    chosen.dedup_by(|a, b| a.name == b.name);
    let config = configuration(claim, &chosen);
    AllocationResult {
        devices: Some(DeviceAllocationResult {
            results: non_empty(picks.iter().map(|pick| result(pick)).collect()),
            config: non_empty(config),
        }),
        node_selector: node_selector(picks, node),
        allocation_timestamp: None,
    }
}

#[allow(clippy::needless_update, reason = "only 1.37's type has more fields")]
fn result(pick: &Pick) -> DeviceRequestAllocationResult {
    let (slice, device) = (pick.offered.slice, pick.offered.device);
    let consumed = pick
        .capacity
        .iter()
        .map(|(name, amount)| ((*name).to_owned(), Quantity(amount.to_string())));
    DeviceRequestAllocationResult {
        request: pick.alternative.name.clone(),
        driver: slice.driver.clone(),
        pool: slice.pool.name.clone(),
        device: device.name.clone(),
        admin_access: pick.alternative.admin_access.then_some(true),
        tolerations: pick.alternative.spec.tolerations.clone(),
        binding_conditions: device.binding_conditions.clone(),
        binding_failure_conditions: device.binding_failure_conditions.clone(),
        consumed_capacity: (!pick.capacity.is_empty()).then(|| consumed.collect()),
        // The random id is filled in when the allocation is written.
        share_id: pick.offered.is_shareable().then(String::new),
        ..DeviceRequestAllocationResult::default()
    }
}

/// The nodes that reach all the devices. A device's selector has exactly one term.
fn node_selector(picks: &[&Pick], node: &Node) -> Option<NodeSelector> {
    let (mut expressions, mut fields) = (Vec::new(), Vec::new());
    if picks
        .iter()
        .any(|pick| pick.offered.node_name().is_some() || pick.offered.device.binds_to_node == Some(true))
    {
        fields.push(NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.name.to_string()]),
        });
    } else {
        let mut terms: Vec<_> = picks
            .iter()
            .filter_map(|pick| pick.offered.node_selector()?.node_selector_terms.first())
            .collect();
        terms.dedup();
        for term in terms {
            expressions.extend(term.match_expressions.iter().flatten().cloned());
            fields.extend(term.match_fields.iter().flatten().cloned());
        }
    }
    let term = NodeSelectorTerm {
        match_expressions: non_empty(expressions),
        match_fields: non_empty(fields),
    };
    (term != NodeSelectorTerm::default()).then(|| NodeSelector {
        node_selector_terms: vec![term],
    })
}
