//! The part of a pod's spec that replicas have in common: all but the node name and host name.

use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Affinity, ISCSIVolumeSource, PodSpec, Toleration};

use super::shared::{Table, hash, to_json};

static SPECS: Table<Spec> = Table::new();
static TOLERATIONS: Table<Vec<Toleration>> = Table::new();

/// Frequently read values are fields. The rest stays JSON, which is a tenth of the size of a `PodSpec`.
#[derive(Debug)]
pub struct Spec {
    json: Box<str>,
    decoded: OnceLock<Box<PodSpec>>,
    pub subdomain: Option<String>,
    pub active_deadline_seconds: Option<i64>,
    pub tolerations: Arc<Vec<Toleration>>,
    /// The named ports of the containers, then of the sidecars.
    pub ports: Vec<NamedPort>,
    pub claims: Vec<ClaimVolume>,
    pub iscsi_volumes: Vec<ISCSIVolumeSource>,
    /// The ResourceClaims and ResourceClaimTemplates that it names.
    pub resource_claim_sources: Vec<String>,
    /// The node that its affinity requires by name, as a DaemonSet's pods do.
    pub pinned_node: Option<String>,
}

#[derive(Debug)]
pub struct NamedPort {
    pub name: String,
    pub protocol: String,
    pub number: i32,
}

/// A volume that is backed by a PersistentVolumeClaim.
#[derive(Debug)]
pub enum ClaimVolume {
    Persistent { claim_name: String },
    Ephemeral { volume_name: String },
}

impl Spec {
    pub(super) fn shared(spec: PodSpec) -> Arc<Self> {
        let json = to_json(&spec);
        let key = hash(&json);
        SPECS
            .find(key, |known| *known.json == *json)
            .unwrap_or_else(|| SPECS.insert(key, Self::new(&json, spec)))
    }

    fn new(json: &str, spec: PodSpec) -> Self {
        let volumes = || spec.volumes.iter().flatten();
        let claims = volumes().filter_map(|volume| match &volume.persistent_volume_claim {
            Some(claim) => Some(ClaimVolume::Persistent {
                claim_name: claim.claim_name.clone(),
            }),
            None => volume.ephemeral.as_ref().map(|_| ClaimVolume::Ephemeral {
                volume_name: volume.name.clone(),
            }),
        });
        let sources = spec.resource_claims.iter().flatten().filter_map(|entry| {
            let template = entry.resource_claim_template_name.as_ref();
            entry.resource_claim_name.as_ref().or(template).cloned()
        });
        Self {
            json: json.into(),
            decoded: OnceLock::new(),
            ports: named_ports(&spec),
            claims: exact(claims),
            iscsi_volumes: exact(volumes().filter_map(|volume| volume.iscsi.clone())),
            resource_claim_sources: exact(sources),
            pinned_node: spec.affinity.as_ref().and_then(pinned_node),
            active_deadline_seconds: spec.active_deadline_seconds,
            subdomain: spec.subdomain,
            tolerations: TOLERATIONS.share(
                hash(to_json(&spec.tolerations)),
                spec.tolerations.unwrap_or_default(),
            ),
        }
    }

    pub(crate) fn decode(&self) -> PodSpec {
        serde_json::from_str(&self.json).expect("the text was encoded from this type")
    }

    /// The whole spec, for those who read it periodically. It stays decoded from then on.
    pub fn decoded(&self) -> &PodSpec {
        self.decoded.get_or_init(|| Box::new(self.decode()))
    }
}

fn named_ports(spec: &PodSpec) -> Vec<NamedPort> {
    let init_containers = spec.init_containers.iter().flatten();
    let sidecars = init_containers.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let containers = spec.containers.iter().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    exact(ports.filter_map(|port| {
        Some(NamedPort {
            name: port.name.clone()?,
            protocol: port.protocol.as_deref().unwrap_or("TCP").to_owned(),
            number: port.container_port,
        })
    }))
}

fn pinned_node(affinity: &Affinity) -> Option<String> {
    let node_affinity = affinity.node_affinity.as_ref()?;
    let required = node_affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?;
    let terms = required.node_selector_terms.iter();
    let mut fields = terms.flat_map(|term| term.match_fields.iter().flatten());
    let name = fields.find(|field| field.key == "metadata.name" && field.operator == "In")?;
    name.values.as_ref()?.first().cloned()
}

/// Collects without spare capacity.
fn exact<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<Box<[T]>>().into_vec()
}
