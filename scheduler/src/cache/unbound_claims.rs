//! Chooses storage for `WaitForFirstConsumer` claims: an existing volume that the node reaches, or else provisioning.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_rules::volumes::{self, SELECTED_NODE};

use crate::cache::details::Details;
use crate::cache::objects::{ObjectKey, Objects};
use crate::model::class::Requirements;
use crate::model::node::Node;
use crate::model::volume::{BoundVolume, Capacity, Class};

/// Why a node cannot serve a claim. The texts are upstream's.
#[derive(Debug, thiserror::Error)]
pub enum NoStorage {
    #[error("node(s) didn't find available persistent volumes to bind")]
    Volume,
    #[error("node(s) did not have enough free storage")]
    Capacity,
}

/// The storage chosen for a claim.
#[derive(Clone, Debug)]
pub struct VolumeChoice {
    pub claim: Arc<PersistentVolumeClaim>,
    /// `None`: a volume is to be provisioned.
    pub volume: Option<Box<str>>,
}

struct Unbound<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    /// Chosen for another pod, or in an earlier attempt.
    selected_node: Option<&'a str>,
    /// Smallest first.
    volumes: Vec<(&'a str, &'a BoundVolume)>,
    /// The class, if a volume may be provisioned.
    provisioning: Option<&'a Class>,
    /// The topology segments with room for the claim, if its driver reports capacity.
    segments: Option<Vec<(&'a ObjectKey, &'a Capacity)>>,
}

/// The choices of the pods whose binding is under way.
#[derive(Default)]
struct InFlight<'a> {
    /// The node and the choice, by the claim's UID.
    by_claim: HashMap<&'a Option<String>, (&'a str, &'a VolumeChoice)>,
    volumes: HashSet<&'a str>,
}

impl<'a> InFlight<'a> {
    fn new(objects: &'a Objects) -> Self {
        let mut all = Self::default();
        for reserved in objects.reservations.values() {
            for choice in &reserved.volumes {
                all.by_claim
                    .insert(&choice.claim.metadata.uid, (&*reserved.node, choice));
                all.volumes.extend(choice.volume.as_deref());
            }
        }
        all
    }
}

/// The unbound claims of one pod with their candidates, smallest claim first and otherwise in the pod's order.
#[derive(Default)]
pub struct UnboundClaims<'a>(Vec<Unbound<'a>>);

impl<'a> UnboundClaims<'a> {
    /// Does the part of the matching that is the same for all nodes.
    pub fn new(objects: &'a Objects, pod: &Requirements) -> Self {
        let mut claims: Vec<_> = objects
            .claims_of(pod)
            .filter_map(|(_, claim)| claim?.unbound.as_ref())
            .collect();
        if claims.is_empty() {
            return Self::default();
        }
        let (mut names, in_flight) = (BTreeSet::new(), InFlight::new(objects));
        claims.retain(|claim| names.insert(claim.metadata.name.clone()));
        claims.sort_by_key(|claim| volumes::requested(claim));
        Self(
            claims
                .into_iter()
                .map(|claim| Unbound::new(objects, claim, &in_flight))
                .collect(),
        )
    }

    /// # Errors
    /// Why the node does not fit.
    pub fn choose(&self, node: &Node) -> Result<Vec<VolumeChoice>, NoStorage> {
        let (mut choices, mut chosen) = (Vec::new(), HashSet::<&str>::new());
        for unbound in &self.0 {
            if unbound
                .selected_node
                .is_some_and(|selected| *selected != *node.name)
            {
                return Err(NoStorage::Volume);
            }
            let volume = unbound.volumes.iter().find(|(name, volume)| {
                !chosen.contains(name) && volume.is_reachable(&node.name, &node.labels)
            });
            chosen.extend(volume.map(|(name, _)| *name));
            if volume.is_none() {
                unbound.check_provisioning(node)?;
            }
            choices.push(VolumeChoice {
                claim: unbound.claim.clone(),
                volume: volume.map(|(name, _)| (*name).into()),
            });
        }
        Ok(choices)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For each storage class, the percentage of the node's storage that the claims take. If any claim gets an existing
    /// volume, only such volumes count; otherwise the capacity that drivers report does.
    pub(crate) fn utilization(&self, node: &Node, details: &Details) -> Vec<i64> {
        let choices = self.choose(node).unwrap_or_default();
        let binds = choices.iter().any(|choice| choice.volume.is_some());
        let mut classes: BTreeMap<&str, (i128, i128)> = BTreeMap::new();
        for (unbound, choice) in self.0.iter().zip(&choices) {
            let bytes = match &choice.volume {
                Some(name) => unbound.volume_bytes(name),
                None if binds => None,
                None => unbound.free_bytes(node, details),
            };
            if let Some(bytes) = bytes.map(i128::from) {
                let (requested, capacity) = classes.entry(volumes::claim_class(unbound.claim)).or_default();
                *requested += i128::from(volumes::requested(unbound.claim).value());
                *capacity = if binds { *capacity + bytes } else { bytes };
            }
        }
        let percent = |(requested, capacity): (i128, i128)| (requested * 100).checked_div(capacity);
        let all = classes.into_values().map(percent);
        all.map(|percent| percent.map_or(100, |percent| percent.clamp(0, 100) as i64))
            .collect()
    }
}

impl<'a> Unbound<'a> {
    fn new(objects: &'a Objects, claim: &'a Arc<PersistentVolumeClaim>, in_flight: &InFlight<'a>) -> Self {
        let own = in_flight.by_claim.get(&claim.metadata.uid).copied();
        let annotated = claim
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(SELECTED_NODE));
        let selected_node = annotated.map(String::as_str).or(own.map(|(node, _)| node));
        let (mut reserved, mut free) = (Vec::new(), Vec::new());
        for (name, volume) in &objects.volumes {
            let Some(object) = &volume.unbound else { continue };
            let is_picked = |(_, choice): (&str, &VolumeChoice)| choice.volume.as_ref() == Some(name);
            if own.is_some_and(is_picked)
                || volumes::best(claim, std::slice::from_ref(object), true).is_some()
            {
                reserved.push((&**name, volume));
            } else if selected_node.is_none()
                && volumes::is_available_for(object, claim)
                && !in_flight.volumes.contains(&**name)
            {
                free.push((&**name, volume));
            }
        }
        free.sort_by_cached_key(|(name, volume)| {
            (
                volume
                    .unbound
                    .as_ref()
                    .and_then(|object| volumes::capacity(object.spec.as_ref()?)),
                *name,
            )
        });
        let (class_name, size) = (volumes::claim_class(claim), volumes::requested(claim));
        let provisioning = objects
            .storage_classes
            .get(class_name)
            .filter(|class| class.provisions && reserved.is_empty());
        // Once provisioning has begun, the reported capacity may already exclude this volume.
        let checks_capacity = selected_node.is_none()
            && provisioning
                .is_some_and(|class| objects.reports_capacity.get(&class.provisioner) == Some(&true));
        let roomy = objects
            .capacities
            .iter()
            .filter(|(_, segment)| *segment.class == *class_name && segment.largest_volume >= Some(size));
        Self {
            claim,
            selected_node,
            provisioning,
            segments: checks_capacity.then(|| roomy.collect()),
            volumes: if reserved.is_empty() { free } else { reserved },
        }
    }

    fn volume_bytes(&self, name: &str) -> Option<i64> {
        let (_, volume) = self.volumes.iter().find(|(candidate, _)| *candidate == name)?;
        Some(volumes::capacity(volume.unbound.as_ref()?.spec.as_ref()?)?.value())
    }

    fn free_bytes(&self, node: &Node, details: &Details) -> Option<i64> {
        let segments = self.segments.iter().flatten();
        let reachable = segments.filter(|(_, segment)| segment.nodes.matches(&node.labels));
        reachable
            .filter_map(|(key, _)| details.free_storage_bytes.get(*key))
            .max()
            .copied()
    }

    fn check_provisioning(&self, node: &Node) -> Result<(), NoStorage> {
        if !self.provisioning.is_some_and(|class| class.allows(&node.labels)) {
            return Err(NoStorage::Volume);
        }
        let has_room = self.segments.as_ref().is_none_or(|segments| {
            segments
                .iter()
                .any(|(_, segment)| segment.nodes.matches(&node.labels))
        });
        has_room.then_some(()).ok_or(NoStorage::Capacity)
    }
}
