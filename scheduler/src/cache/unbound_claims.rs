//! Chooses storage for `WaitForFirstConsumer` claims: an existing volume that the node reaches, or else provisioning.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_rules::quantity::Quantity;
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

type NamedVolume<'a> = (&'a str, &'a BoundVolume);

struct Unbound<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    size: Quantity,
    /// Chosen for another pod, or in an earlier attempt.
    selected_node: Option<&'a str>,
    /// The volumes that name the claim, or were chosen for it. If there are any, no others count.
    reserved: Vec<NamedVolume<'a>>,
    /// Shared by the claims of one class, of which a pod can have thousands.
    supply: Arc<Supply<'a>>,
    /// One bit for each of the supply's volumes, which is set if that satisfies the claim.
    suitable: Vec<u64>,
    /// The class, if a volume may be provisioned.
    provisioning: Option<&'a Class>,
    /// The claim needs a segment with room.
    checks_capacity: bool,
}

/// What a storage class offers.
#[derive(Default)]
struct Supply<'a> {
    /// The available ones, smallest first.
    volumes: Vec<NamedVolume<'a>>,
    segments: Vec<(&'a ObjectKey, &'a Capacity)>,
}

/// The unbound volumes and the capacities, indexed once for all claims of a pod.
struct Storage<'a> {
    by_class: HashMap<&'a str, Arc<Supply<'a>>>,
    /// By the name of the claim that they refer to.
    by_claim: HashMap<&'a str, Vec<NamedVolume<'a>>>,
}

impl<'a> Storage<'a> {
    fn new(objects: &'a Objects, claims: &[&'a Arc<PersistentVolumeClaim>], in_flight: &InFlight) -> Self {
        let classes = claims.iter().map(|&claim| volumes::claim_class(claim));
        let mut by_class: HashMap<_, _> = classes.map(|class| (class, Supply::default())).collect();
        let mut by_claim: HashMap<_, Vec<_>> = HashMap::new();
        for (name, volume) in &objects.volumes {
            let Some(object) = &volume.unbound else { continue };
            if let Some(claim) = object.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
                let claim = claim.name.as_deref().unwrap_or_default();
                by_claim.entry(claim).or_default().push((&**name, volume));
            } else if let Some(supply) = by_class.get_mut(volumes::volume_class(object))
                && volumes::is_available(object)
                && !in_flight.volumes.contains(&**name)
            {
                supply.volumes.push((name, volume));
            }
        }
        for (key, segment) in &objects.capacities {
            if let Some(supply) = by_class.get_mut(&*segment.class) {
                supply.segments.push((key, segment));
            }
        }
        let by_class = by_class.into_iter().map(|(class, mut supply)| {
            supply
                .volumes
                .sort_by_cached_key(|(name, volume)| (capacity(volume), *name));
            (class, Arc::new(supply))
        });
        Self {
            by_class: by_class.collect(),
            by_claim,
        }
    }
}

fn capacity(volume: &BoundVolume) -> Option<Quantity> {
    volumes::capacity(volume.unbound.as_ref()?.spec.as_ref()?)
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
        claims.sort_by_cached_key(|claim| volumes::requested(claim));
        let storage = Storage::new(objects, &claims, &in_flight);
        Self(
            claims
                .into_iter()
                .map(|claim| Unbound::new(objects, &storage, claim, &in_flight))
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
            let volume = unbound.volumes().find(|(name, volume)| {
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
                *requested += i128::from(unbound.size.value());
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
    fn new(
        objects: &'a Objects,
        storage: &Storage<'a>,
        claim: &'a Arc<PersistentVolumeClaim>,
        in_flight: &InFlight<'a>,
    ) -> Self {
        let own = in_flight.by_claim.get(&claim.metadata.uid).copied();
        let annotated = claim
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(SELECTED_NODE));
        // An existing volume that another pod chose may reach more nodes than that pod's.
        let chosen_volume = own.and_then(|(_, choice)| choice.volume.as_ref());
        let provisioning_node = own.filter(|_| chosen_volume.is_none()).map(|(node, _)| node);
        let selected_node = annotated.map(String::as_str).or(provisioning_node);
        let claim_name = claim.metadata.name.as_deref().unwrap_or_default();
        let is_reserved =
            |(_, volume): &NamedVolume| volumes::best(claim, volume.unbound.as_slice(), true).is_some();
        let naming = storage.by_claim.get(claim_name).into_iter().flatten().copied();
        let picked = chosen_volume.and_then(|name| objects.volumes.get_key_value(name));
        let picked = picked
            .filter(|(_, volume)| volume.unbound.is_some())
            .map(|(name, volume)| (&**name, volume));
        let reserved = Vec::from_iter(picked.into_iter().chain(naming.filter(is_reserved)));
        let has_volume = chosen_volume.is_some() || !reserved.is_empty();
        let class_name = volumes::claim_class(claim);
        let supply = storage.by_class[class_name].clone();
        let suitable = match selected_node.is_none() && !has_volume {
            true => suitable(&supply.volumes, claim),
            false => Vec::new(),
        };
        let provisioning = objects
            .storage_classes
            .get(class_name)
            .filter(|class| class.provisions && !has_volume);
        // Once provisioning has begun, the reported capacity may already exclude this volume.
        let checks_capacity = selected_node.is_none()
            && provisioning
                .is_some_and(|class| objects.reports_capacity.get(&class.provisioner) == Some(&true));
        Self {
            claim,
            size: volumes::requested(claim),
            selected_node,
            reserved,
            supply,
            suitable,
            provisioning,
            checks_capacity,
        }
    }

    /// The volumes that the claim can use, best first.
    fn volumes(&self) -> impl Iterator<Item = &NamedVolume<'a>> {
        let words = self.supply.volumes.chunks(64).zip(&self.suitable);
        let free = words.filter(|(_, word)| **word != 0).flat_map(|(volumes, word)| {
            let bits = volumes.iter().enumerate();
            bits.filter_map(move |(bit, volume)| ((word >> bit) & 1 == 1).then_some(volume))
        });
        self.reserved.iter().chain(free)
    }

    /// The topology segments of the node that have room for the claim, if its driver reports capacity.
    fn segments(&self, node: &Node) -> impl Iterator<Item = &(&'a ObjectKey, &'a Capacity)> {
        let all = self.supply.segments.iter().take_while(|_| self.checks_capacity);
        all.filter(|(_, segment)| {
            segment.nodes.matches(&node.labels) && segment.largest_volume >= Some(self.size)
        })
    }

    fn volume_bytes(&self, name: &str) -> Option<i64> {
        let (_, volume) = self.volumes().find(|(candidate, _)| *candidate == name)?;
        Some(capacity(volume)?.value())
    }

    fn free_bytes(&self, node: &Node, details: &Details) -> Option<i64> {
        self.segments(node)
            .filter_map(|(key, _)| details.free_storage_bytes.get(*key))
            .max()
            .copied()
    }

    fn check_provisioning(&self, node: &Node) -> Result<(), NoStorage> {
        if !self.provisioning.is_some_and(|class| class.allows(&node.labels)) {
            return Err(NoStorage::Volume);
        }
        let has_room = !self.checks_capacity || self.segments(node).next().is_some();
        has_room.then_some(()).ok_or(NoStorage::Capacity)
    }
}

fn suitable(offered: &[NamedVolume], claim: &PersistentVolumeClaim) -> Vec<u64> {
    let satisfies = |volume: &BoundVolume| {
        volume
            .unbound
            .as_ref()
            .is_some_and(|object| volumes::is_available_for(object, claim))
    };
    let word = |volumes: &[NamedVolume]| {
        let last_first = volumes.iter().rev();
        last_first.fold(0, |word, (_, volume)| (word << 1) | u64::from(satisfies(volume)))
    };
    offered.chunks(64).map(word).collect()
}
