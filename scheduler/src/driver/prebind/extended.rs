//! Creates the ResourceClaim for a pod's extended resources, and names it in the pod's status.
//!
//! The allocator has chosen devices for the pod's total of each resource. Here they are divided among the containers.

use k8s_openapi::api::core::v1::{self as api, ContainerExtendedResourceRequest};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_rules::devices::FINALIZER;
use keelson_rules::extended_resources::CLAIM_ANNOTATION;
use keelson_rules::field::Field;
use keelson_rules::quantity::Quantity;
use kube::api::{DeleteParams, Preconditions};
use kube::{Client, ResourceExt};
use serde_json::json;

use super::PrebindError;
use crate::cache::devices::ClaimAllocation;
use crate::requests::Objects;

/// The claim as it is created, the allocation for its requests, and the containers that use each of them.
struct Divided {
    claim: ResourceClaim,
    allocation: AllocationResult,
    mappings: Vec<ContainerExtendedResourceRequest>,
}

/// Returns the new claim with the allocation to store. A claim left by a failure is deleted at the next attempt.
pub(super) async fn create(
    client: &Client,
    pod: &crate::model::pod::Pod,
    totals: &ClaimAllocation,
) -> Result<ClaimAllocation, PrebindError> {
    let pods: Objects<api::Pod> = Objects::new(client, Some(&pod.class.namespace));
    let live = pods.get(&pod.name).await?;
    let is_same = live.metadata.uid.as_deref() == Some(&pod.uid.0) && !is_bound(&live);
    let divided = divide(&live, totals).filter(|_| is_same);
    let divided = divided.ok_or_else(|| PrebindError::Changed("Pod", pod.name.to_string()))?;
    let claims: Objects<ResourceClaim> = Objects::new(client, Some(&pod.class.namespace));
    let claim = claims.create(&divided.claim).await?;
    let status = json!({"resourceClaimName": claim.metadata.name, "requestMappings": divided.mappings});
    let patch = json!({"metadata": {"uid": pod.uid.0}, "status": {"extendedResourceClaimStatus": status}});
    pods.patch_status(&pod.name, patch).await?;
    Ok(ClaimAllocation {
        claim: claim.into(),
        allocation: divided.allocation,
    })
}

/// Deletes the claim of a failed attempt, unless its binding turns out to have succeeded.
pub(crate) async fn delete(client: &Client, claim: &ResourceClaim) -> Result<(), kube::Error> {
    let (namespace, name) = (claim.namespace().unwrap_or_default(), claim.name_any());
    let pods: Objects<api::Pod> = Objects::new(client, Some(&namespace));
    for owner in claim
        .owner_references()
        .iter()
        .filter(|owner| owner.controller == Some(true))
    {
        if pods.get_opt(&owner.name).await?.as_ref().is_some_and(is_bound) {
            return Ok(());
        }
    }
    let claims: Objects<ResourceClaim> = Objects::new(client, Some(&namespace));
    let mut released = claim.clone();
    released
        .finalizers_mut()
        .retain(|finalizer| finalizer != FINALIZER);
    claims.replace(&name, &released).await?;
    let same = Preconditions {
        uid: claim.uid(),
        resource_version: None,
    };
    claims
        .delete(&name, &DeleteParams::default().preconditions(same))
        .await
}

fn is_bound(pod: &api::Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.is_some_and(|node| !node.is_empty())
}

/// `None` if the containers ask for other totals than were allocated.
fn divide(pod: &api::Pod, totals: &ClaimAllocation) -> Option<Divided> {
    let mut allocation = totals.allocation.clone();
    let devices = allocation.devices.as_mut()?;
    let (mut requests, mut mappings) = (Vec::new(), Vec::new());
    for total in totals
        .claim
        .spec
        .as_option()?
        .devices
        .as_ref()?
        .requests
        .as_ref()?
    {
        let (resource, class) = (&total.name, &total.exactly.as_ref()?.device_class_name);
        let (shares, users) = shares(pod.spec.as_ref()?, resource);
        mappings.extend(users);
        let results = devices.results.iter_mut().flatten();
        let mut results = results.filter(|result| result.request == *resource);
        for share in &shares {
            for _ in 0..share.count {
                results.next()?.request.clone_from(&share.name);
            }
            requests.push(share.request(class));
        }
        if results.next().is_some() {
            return None;
        }
        for names in devices
            .config
            .iter_mut()
            .flatten()
            .filter_map(|entry| entry.requests.as_mut())
        {
            if let Some(at) = names.iter().position(|name| name == resource) {
                names.remove(at);
                names.extend(shares.iter().map(|share| share.name.clone()));
            }
        }
    }
    requests.sort_by(|a, b| a.name.cmp(&b.name));
    Some(Divided {
        claim: claim(pod, requests),
        allocation,
        mappings,
    })
}

/// One request of the claim.
struct Share {
    /// The position of the container that it is named after, counting init containers first.
    container: usize,
    name: String,
    count: i64,
}

impl Share {
    /// The container's request for the resource, if it has one.
    fn of(position: usize, container: &api::Container, resource: &str) -> Option<Self> {
        let requests = container.resources.as_ref()?.requests.as_ref()?;
        let (index, (_, amount)) = requests
            .iter()
            .enumerate()
            .find(|(_, (name, _))| *name == resource)?;
        let count = Quantity::parse_or_zero(&amount.0).value();
        (count > 0).then(|| Self {
            container: position,
            name: format!("container-{position}-request-{index}"),
            count,
        })
    }

    fn request(&self, class: &str) -> DeviceRequest {
        DeviceRequest {
            name: self.name.clone(),
            exactly: Some(ExactDeviceRequest {
                device_class_name: class.to_owned(),
                allocation_mode: Some("ExactCount".to_owned()),
                count: Some(self.count),
                ..ExactDeviceRequest::default()
            }),
            first_available: None,
        }
    }
}

/// Each long-running container has its own devices. An init container borrows those of the containers that start after
/// it, and all init containers share one request for what they still lack.
fn shares(spec: &api::PodSpec, resource: &str) -> (Vec<Share>, Vec<ContainerExtendedResourceRequest>) {
    let init = spec.init_containers.as_deref().unwrap_or_default();
    let containers: Vec<_> = init.iter().chain(&spec.containers).collect();
    let asked = containers
        .iter()
        .enumerate()
        .filter_map(|(at, one)| Share::of(at, one, resource));
    let (mut shares, brief): (Vec<_>, Vec<_>) = asked.partition(|share| {
        share.container >= init.len() || init[share.container].restart_policy.as_deref() == Some("Always")
    });
    let mapping = |container: usize, share: &Share| ContainerExtendedResourceRequest {
        container_name: containers[container].name.clone(),
        resource_name: resource.to_owned(),
        request_name: share.name.clone(),
    };
    let mut mappings: Vec<_> = shares
        .iter()
        .map(|share| mapping(share.container, share))
        .collect();
    let mut lacking = Vec::new();
    for mut own in brief {
        for later in &shares {
            if later.container > own.container && own.count > 0 {
                own.count -= later.count;
                mappings.push(mapping(own.container, later));
            }
        }
        lacking.extend((own.count > 0).then_some(own));
    }
    let users: Vec<_> = lacking.iter().map(|share| share.container).collect();
    if let Some(largest) = lacking.into_iter().min_by_key(|share| -share.count) {
        mappings.extend(users.into_iter().map(|container| mapping(container, &largest)));
        shares.push(largest);
    }
    (shares, mappings)
}

fn claim(pod: &api::Pod, requests: Vec<DeviceRequest>) -> ResourceClaim {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    // The server shortens a prefix, but first validates it as a name.
    let prefix = format!("{:.200}", pod.name_any());
    let mut claim = ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-extended-resources-", prefix.trim_end_matches('.'))),
            annotations: Some([(CLAIM_ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![owner]),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        ..ResourceClaim::default()
    };
    claim.spec.or_default_mut().devices = Some(DeviceClaim {
        requests: Some(requests),
        ..DeviceClaim::default()
    });
    claim
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    #[test]
    fn init_containers_borrow_the_devices_of_later_containers() {
        let container = |name: &str, count: &str| {
            let requests = json!({"cpu": "1", "example.com/gpu": count});
            json!({"name": name, "resources": {"requests": requests}})
        };
        let mut sidecar = container("side", "1");
        sidecar["restartPolicy"] = "Always".into();
        let init = [
            container("a", "1"),
            sidecar,
            container("b", "3"),
            container("c", "2"),
        ];
        let pod = object(json!({"spec": {"initContainers": init, "containers": [container("main", "1")]}}));
        let totals = |count| {
            let request = json!({"name": "example.com/gpu", "exactly": {"deviceClassName": "gpu"}});
            let results = vec![json!({"request": "example.com/gpu"}); count];
            ClaimAllocation {
                claim: ResourceClaim::into(object(json!({"spec": {"devices": {"requests": [request]}}}))),
                allocation: object(json!({"devices": {"results": results}})),
            }
        };
        assert!(divide(&pod, &totals(3)).is_none() && divide(&pod, &totals(5)).is_none());
        let divided = divide(&pod, &totals(4)).unwrap();
        let short = |name: &str| name.replace("container-", "").replace("-request-1", "");
        let results = divided.allocation.devices.unwrap().results.unwrap();
        assert_eq!(
            String::from_iter(results.iter().map(|one| short(&one.request))),
            "1422"
        );
        let mappings = divided.mappings.iter();
        let mappings =
            Vec::from_iter(mappings.map(|one| one.container_name.clone() + &short(&one.request_name)));
        assert_eq!(mappings, ["side1", "main4", "a1", "b4", "c4", "b2", "c2"]);
    }
}
