//! Dynamic resource allocation: has drivers prepare a pod's ResourceClaims, and unprepare them after their last pod.

use super::connection::{Client, Connection, Reachable};
use super::health::{self, Follower};
use super::{Error, TIMEOUT};
use crate::resources::volumes::pod_dir;
use crate::rules::{partitions, pod};
use crate::system::checkpoint;
use crate::system::socket::request;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements, ResourceStatus};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use keelson_proto::cri::v1::CdiDevice;
use keelson_proto::dra as pb;
use keelson_rules::devices::{self, ClaimName};
use kube::api::{Api, ListParams};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

const FILE: &str = "claims.json";

/// One driver's part of one claim.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Prepared {
    /// The name in `spec.resourceClaims`; empty for the claim that backs extended resources.
    entry: String,
    uid: String,
    pub namespace: String,
    pub name: String,
    pub driver: String,
    pub devices: Vec<Device>,
    /// The allocated devices that no other claim may have, as `POOL/DEVICE`. Releases before 0.5 did not record them.
    #[serde(default)]
    exclusive: BTreeSet<String>,
}

/// A device that a driver has prepared.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Device {
    /// The requests that it serves; empty for all.
    requests: Vec<String>,
    pub pool: String,
    pub name: String,
    pub cdi_ids: Vec<String>,
}

impl Prepared {
    fn to_wire(&self) -> Vec<pb::Claim> {
        vec![pb::Claim {
            namespace: self.namespace.clone(),
            uid: self.uid.clone(),
            name: self.name.clone(),
        }]
    }

    /// Why this part cannot be prepared while another pod has `old`.
    fn conflict(&self, old: &Prepared) -> Option<String> {
        if self.namespace == old.namespace && self.name == old.name && self.uid != old.uid {
            return Some(format!(
                "old ResourceClaim with same name {} and different UID {} still exists",
                old.name, old.uid
            ));
        }
        if self.driver != old.driver || old.exclusive.is_empty() {
            return None;
        }
        if self.uid == old.uid {
            return (self.exclusive != old.exclusive)
                .then(|| "an earlier allocation is still prepared for another pod".into());
        }
        let device = self.exclusive.intersection(&old.exclusive).next()?;
        Some(format!(
            "device {device} is still prepared for the ResourceClaim with UID {}",
            old.uid
        ))
    }

    fn check(&self, error: String) -> Result<(), Error> {
        if error.is_empty() {
            Ok(())
        } else {
            Err(Error::Claim(self.name.clone(), error))
        }
    }
}

struct Driver {
    connection: Connection,
    _health: AbortOnDropHandle<()>,
}

/// The DRA drivers of the node; clones share them.
#[derive(Clone)]
pub struct Claims {
    root: PathBuf,
    client: kube::Client,
    /// By registration. During a rolling update a driver has two, and the newest that answers is used.
    drivers: Arc<parking_lot::Mutex<BTreeMap<u64, Driver>>>,
    health: watch::Sender<health::Drivers>,
    reachable: Reachable,
    /// A lock for each claim that is being changed, by uid. It keeps a shared claim from being unprepared while another pod
    /// begins to use it.
    changing: Arc<parking_lot::Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>>,
}

impl Claims {
    pub fn new(root: PathBuf, client: kube::Client) -> Self {
        Claims {
            root,
            client,
            drivers: Default::default(),
            health: Default::default(),
            reachable: Default::default(),
            changing: Default::default(),
        }
    }

    pub fn register(
        &self,
        registration: u64,
        name: &str,
        endpoint: PathBuf,
        versions: &[String],
    ) -> Result<(), Error> {
        let connection = Connection::new(registration, name, endpoint, versions, self.reachable.clone())?;
        let follower = Follower {
            registration,
            name: name.into(),
            drivers: self.health.clone(),
        };
        let has_v1 = versions.iter().any(|version| version == health::V1);
        let follow = follower.run(connection.channel.clone(), has_v1);
        let _health = AbortOnDropHandle::new(tokio::spawn(follow));
        self.drivers
            .lock()
            .insert(registration, Driver { connection, _health });
        tracing::info!(driver = name, "DRA driver registered");
        Ok(())
    }

    pub fn unregister(&self, registration: u64) {
        self.drivers.lock().remove(&registration);
    }

    /// The names of the drivers that accept connections, by registration.
    pub(crate) fn reachable(&self) -> watch::Receiver<BTreeMap<u64, String>> {
        self.reachable.subscribe()
    }

    fn driver(&self, part: &Prepared) -> Result<Client, Error> {
        let name = part.driver.as_str();
        let reachable = self.reachable.borrow().clone();
        let found = self
            .drivers
            .lock()
            .iter()
            .filter(|(_, driver)| driver.connection.name == name)
            .max_by_key(|(registration, _)| reachable.contains_key(registration))
            .map(|(_, driver)| driver.connection.client.clone());
        found.ok_or_else(|| Error::Claim(part.name.clone(), format!("DRA driver {name} is not registered")))
    }

    async fn lock(&self, claim_uid: &str) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut all = self.changing.lock();
            all.retain(|_, lock| lock.strong_count() > 0);
            let lock = all.get(claim_uid).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(claim_uid.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    fn path(&self, pod_uid: &str) -> PathBuf {
        pod_dir(&self.root, pod_uid).join(FILE)
    }

    /// The uids of the prepared claims, by driver. Blocks.
    pub(crate) fn in_use(
        root: &std::path::Path,
    ) -> std::io::Result<BTreeMap<String, std::collections::BTreeSet<String>>> {
        let mut claims = BTreeMap::<_, std::collections::BTreeSet<_>>::new();
        for part in checkpoint::read_all_pods::<Vec<Prepared>>(root, FILE)?
            .into_iter()
            .flat_map(|(_, parts)| parts)
        {
            claims.entry(part.driver).or_default().insert(part.uid);
        }
        Ok(claims)
    }

    /// Prepares all claims of a pod. Drivers are idempotent, so this is repeated for each new sandbox.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), Error> {
        let mut parts = self.resolve(pod).await?;
        if parts.is_empty() {
            return Ok(());
        }
        // A pod whose driver is not installed records nothing, so that it can be deleted.
        let drivers: Vec<_> = parts
            .iter()
            .map(|part| self.driver(part))
            .collect::<Result<_, _>>()?;
        self.check_partitions(pod, &parts).await?;
        let path = self.path(pod::uid(pod));
        let mut guards = Vec::new();
        // In one order for all pods, so that none waits in a circle.
        for uid in BTreeSet::from_iter(parts.iter().map(|part| &part.uid)) {
            guards.push(self.lock(uid).await);
        }
        self.check_predecessors(pod::uid(pod), &parts)?;
        checkpoint::write(&path, &parts)?;
        drop(guards);
        for (part, mut driver) in parts.iter_mut().zip(drivers) {
            let (guard, claims) = (self.lock(&part.uid).await, part.to_wire());
            // In a task that holds the lock, so that the deletion of the pod cannot unprepare the claim before it ends.
            let call = tokio::spawn(async move {
                let _guard = guard;
                driver
                    .node_prepare_resources(request(pb::NodePrepareResourcesRequest { claims }, TIMEOUT))
                    .await
            });
            let answer = call
                .await
                .map_err(|error| tonic::Status::internal(error.to_string()))??;
            let result = answer
                .into_inner()
                .claims
                .remove(&part.uid)
                .ok_or_else(|| Error::NoResult(part.driver.clone()))?;
            part.check(result.error)?;
            part.devices = result
                .devices
                .into_iter()
                .map(|device| Device {
                    requests: device.request_names,
                    pool: device.pool_name,
                    name: device.device_name,
                    cdi_ids: device.cdi_device_ids,
                })
                .collect();
        }
        Ok(checkpoint::write(&path, &parts)?)
    }

    /// The claims of a force-deleted pod are deallocated at once, so their devices may come before they are unprepared.
    fn check_predecessors(&self, pod_uid: &str, parts: &[Prepared]) -> Result<(), Error> {
        let mut all = checkpoint::read_all_pods::<Vec<Prepared>>(&self.root, FILE)?;
        all.retain(|(uid, _)| uid != pod_uid);
        for old in all.iter().flat_map(|(_, parts)| parts) {
            for new in parts {
                if let Some(why) = new.conflict(old) {
                    return Err(Error::Claim(new.name.clone(), why));
                }
            }
        }
        Ok(())
    }

    /// Likewise for a device that overlaps a prepared one. Slices are read only if another pod has one of the driver's.
    async fn check_partitions(&self, pod: &Pod, parts: &[Prepared]) -> Result<(), Error> {
        let all = checkpoint::read_all_pods::<Vec<Prepared>>(&self.root, FILE)?;
        let prepared = Vec::from_iter(all.into_iter().flat_map(|(_, parts)| parts));
        let node = pod::spec(pod).node_name.as_deref().unwrap_or_default();
        let mut checked = BTreeSet::new();
        for part in parts {
            let wanted = exclusive_of(parts, &part.driver);
            let held = exclusive_of(&prepared, &part.driver);
            if held.is_empty() || part.exclusive.is_subset(&held) || !checked.insert(part.driver.clone()) {
                continue;
            }
            let own =
                ListParams::default().fields(&format!("spec.nodeName={node},spec.driver={}", part.driver));
            let api = Api::<ResourceSlice>::all(self.client.clone());
            let slices = api.list(&own).await.map_err(|error| {
                Error::Claim(part.name.clone(), format!("cannot list ResourceSlices: {error}"))
            })?;
            if let Some(counter) = partitions::exhausted_counter(&slices.items, &wanted, &held) {
                let why = format!("the counter {counter} is used up by devices that are still prepared");
                return Err(Error::Claim(part.name.clone(), why));
            }
        }
        Ok(())
    }

    /// The uids of the pods that have one of the claims that this pod names. Blocks.
    pub(crate) fn sharers(&self, pod: &Pod) -> std::io::Result<BTreeSet<String>> {
        let entries = devices::pod_claims(pod).iter();
        let names = Vec::from_iter(entries.filter_map(|entry| entry.resource_claim_name.as_deref()));
        if names.is_empty() {
            return Ok(BTreeSet::new());
        }
        let is_named =
            |part: &Prepared| part.namespace == pod::namespace(pod) && names.contains(&part.name.as_str());
        let mut all = checkpoint::read_all_pods::<Vec<Prepared>>(&self.root, FILE)?;
        all.retain(|(_, parts)| parts.iter().any(is_named));
        Ok(all.into_iter().map(|(uid, _)| uid).collect())
    }

    /// Fetches the pod's claims and checks that it may use them.
    async fn resolve(&self, pod: &Pod) -> Result<Vec<Prepared>, Error> {
        let extended = pod
            .status
            .as_ref()
            .and_then(|status| status.extended_resource_claim_status.as_ref());
        let mut names =
            Vec::from_iter(extended.map(|status| ("", status.resource_claim_name.as_str(), true)));
        for entry in devices::pod_claims(pod) {
            match devices::claim_name(pod, entry) {
                ClaimName::Known(name) => {
                    names.push((&entry.name, name, entry.resource_claim_name.is_none()))
                }
                ClaimName::Pending => return Err(Error::Claim(entry.name.clone(), "not created yet".into())),
                ClaimName::NotNeeded => {}
            }
        }
        let mut parts = Vec::new();
        for (entry, name, is_generated) in names {
            let claim: ResourceClaim = Api::namespaced(self.client.clone(), pod::namespace(pod))
                .get(name)
                .await?;
            let is_owned = claim
                .metadata
                .owner_references
                .iter()
                .flatten()
                .any(|owner| owner.uid == pod::uid(pod));
            let is_reserved = devices::consumers(&claim)
                .iter()
                .any(|consumer| consumer.uid == pod::uid(pod));
            if !is_reserved || (is_generated && !is_owned) {
                return Err(Error::Claim(name.into(), "not reserved for this pod".into()));
            }
            let drivers: BTreeSet<_> = devices::allocated(&claim)
                .iter()
                .map(|device| device.driver.clone())
                .collect();
            parts.extend(drivers.into_iter().map(|driver| Prepared {
                entry: entry.into(),
                uid: claim.metadata.uid.clone().unwrap_or_default(),
                namespace: pod::namespace(pod).into(),
                name: name.into(),
                exclusive: exclusive_devices(&claim, &driver),
                driver,
                devices: Vec::new(),
            }));
        }
        Ok(parts)
    }

    /// Whether a driver was ever asked to prepare a claim for the pod.
    pub(crate) fn has_any(&self, pod_uid: &str) -> bool {
        self.path(pod_uid).exists()
    }

    /// Gives up a stopped pod's claims.
    pub async fn unprepare(&self, pod_uid: &str) -> Result<(), Error> {
        let path = self.path(pod_uid);
        let mut parts: Vec<Prepared> = checkpoint::read(&path)?;
        while let Some(part) = parts.pop() {
            let _guard = self.lock(&part.uid).await;
            let all = checkpoint::read_all_pods::<Vec<Prepared>>(&self.root, FILE)?;
            let users = all
                .iter()
                .flat_map(|(_, parts)| parts)
                .filter(|other| other.uid == part.uid && other.driver == part.driver)
                .count();
            if users == 1 {
                let call = request(
                    pb::NodeUnprepareResourcesRequest {
                        claims: part.to_wire(),
                    },
                    TIMEOUT,
                );
                let mut answer = self
                    .driver(&part)?
                    .node_unprepare_resources(call)
                    .await?
                    .into_inner();
                part.check(
                    answer
                        .claims
                        .remove(&part.uid)
                        .ok_or_else(|| Error::NoResult(part.driver.clone()))?
                        .error,
                )?;
            }
            checkpoint::write(&path, &parts)?;
        }
        Ok(())
    }

    /// The prepared claims, narrowed to the devices that the container asks for.
    pub fn of_container(&self, pod: &Pod, container: &Container) -> std::io::Result<Vec<Prepared>> {
        Ok(select(
            checkpoint::read(&self.path(pod::uid(pod)))?,
            pod,
            container,
        ))
    }

    pub(crate) fn health_changes(&self) -> watch::Receiver<health::Drivers> {
        self.health.subscribe()
    }

    /// The health of the devices of each claim that the container names.
    pub(crate) fn health(&self, pod: &Pod, container: &Container) -> std::io::Result<Vec<ResourceStatus>> {
        let mut statuses = Vec::new();
        for claim in container.resources.iter().flat_map(|own| &own.claims).flatten() {
            let only_this_claim = Container {
                resources: Some(ResourceRequirements {
                    claims: Some(vec![claim.clone()]),
                    ..ResourceRequirements::default()
                }),
                ..Container::default()
            };
            let mut reports = BTreeMap::new();
            for part in self.of_container(pod, &only_this_claim)? {
                for Device {
                    pool, name, cdi_ids, ..
                } in part.devices
                {
                    let id = cdi_ids
                        .into_iter()
                        .next()
                        .unwrap_or_else(|| format!("{}/{pool}/{name}", part.driver));
                    reports.insert(
                        id,
                        health::find(&self.health.borrow(), &part.driver, &pool, &name),
                    );
                }
            }
            let request = claim.request.as_ref().filter(|request| !request.is_empty());
            statuses.extend((!reports.is_empty()).then(|| {
                ResourceStatus {
                    name: format!(
                        "claim:{}{}",
                        claim.name,
                        request.map_or(String::new(), |name| format!("/{name}"))
                    ),
                    resources: Some(
                        reports
                            .into_iter()
                            .map(|(id, report)| report.render(id))
                            .collect(),
                    ),
                }
            }));
        }
        Ok(statuses)
    }

    /// The CDI devices that the runtime must inject into the container.
    pub fn cdi_devices(&self, pod: &Pod, container: &Container) -> Result<Vec<CdiDevice>, Error> {
        let devices = self
            .of_container(pod, container)?
            .into_iter()
            .flat_map(|part| part.devices);
        Ok(devices
            .flat_map(|device| device.cdi_ids)
            .map(|name| CdiDevice { name })
            .collect())
    }
}

/// Devices with administrative access or a share id are in several claims at once.
fn exclusive_devices(claim: &ResourceClaim, driver: &str) -> BTreeSet<String> {
    let own = devices::allocated(claim).iter().filter(|result| {
        result.driver == driver && result.admin_access != Some(true) && result.share_id.is_none()
    });
    own.map(|result| format!("{}/{}", result.pool, result.device))
        .collect()
}

fn exclusive_of(parts: &[Prepared], driver: &str) -> BTreeSet<String> {
    let own = parts.iter().filter(|part| part.driver == driver);
    own.flat_map(|part| part.exclusive.iter().cloned()).collect()
}

fn select(mut parts: Vec<Prepared>, pod: &Pod, container: &Container) -> Vec<Prepared> {
    let declared = container
        .resources
        .iter()
        .flat_map(|resources| resources.claims.iter().flatten());
    let mut wanted: Vec<(&str, &str)> = declared
        .map(|claim| (claim.name.as_str(), claim.request.as_deref().unwrap_or_default()))
        .collect();
    let extended = pod
        .status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status)
        .flat_map(|status| &status.request_mappings);
    wanted.extend(
        extended
            .filter(|mapping| mapping.container_name == container.name)
            .map(|mapping| ("", mapping.request_name.as_str())),
    );
    parts.retain_mut(|part| {
        part.devices.retain(|device| {
            // A request with alternatives is reported as `request/subrequest`.
            let serves = |request: &str| {
                request.is_empty()
                    || device.requests.is_empty()
                    || device
                        .requests
                        .iter()
                        .any(|name| name.split('/').next() == Some(request))
            };
            wanted
                .iter()
                .any(|(entry, request)| *entry == part.entry && serves(request))
        });
        !part.devices.is_empty()
    });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    use serde_json::json;

    #[test]
    fn device_stays_with_its_claim_until_it_is_unprepared() {
        let part = |uid: &str, device: &str, is_admin: bool| {
            let result = json!({"driver": "d", "pool": "p", "device": device, "request": "r", "adminAccess": is_admin});
            let claim = json!({"spec": {}, "status": {"allocation": {"devices": {"results": [result]}}}});
            Prepared {
                uid: uid.into(),
                name: uid.into(),
                exclusive: exclusive_devices(&serde_json::from_value(claim).unwrap(), "d"),
                ..Prepared::default()
            }
        };
        let old = part("old", "a", false);
        for (new, waits) in [
            (part("new", "a", false), true),
            (part("new", "b", false), false),
            (part("new", "a", true), false),
            (part("old", "a", false), false),
            (part("old", "b", false), true),
        ] {
            assert_eq!(
                new.conflict(&old).is_some(),
                waits,
                "{} {:?}",
                new.uid,
                new.exclusive
            );
        }
    }

    #[test]
    fn container_gets_only_the_requests_it_names() {
        let devices = ["gpu/large", "nic"].map(|request| Device {
            requests: vec![request.into()],
            ..Device::default()
        });
        let part = Prepared {
            entry: "claim".into(),
            devices: devices.into(),
            ..Prepared::default()
        };
        for (claims, count) in [
            (json!([]), 0),
            (json!([{"name": "claim"}]), 2),
            (json!([{"name": "claim", "request": "gpu"}]), 1),
        ] {
            let container = serde_json::from_value(json!({"resources": {"claims": claims}})).unwrap();
            assert_eq!(
                select(vec![part.clone()], &Pod::default(), &container)
                    .iter()
                    .flat_map(|part| &part.devices)
                    .count(),
                count
            );
        }
    }
}
