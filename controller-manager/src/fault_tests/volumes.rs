//! Volumes and device claims, of which one is refused.

use serde_json::{Value, json};

use super::mock::{Mock, refusing};
use super::{cluster_object, object, pod, terminating};
use crate::controllers::{attach_detach, ephemeral_volume, persistentvolume_binder, resource_claim};

/// A volume that many nodes may attach, and its claim.
fn bound_pair() -> [Value; 2] {
    let spec = json!({"accessModes": ["ReadWriteMany"], "capacity": {"storage": "2Gi"},
        "csi": {"driver": "d", "volumeHandle": "h"}, "claimRef": {"namespace": "n", "name": "c", "uid": "c"}});
    let claim = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    [
        cluster_object("v1", "PersistentVolume", "v", json!({"spec": spec})),
        object("v1", "PersistentVolumeClaim", "c", claim),
    ]
}

#[tokio::test]
async fn attaches_a_shared_volume_although_one_node_is_refused() {
    let mut objects = bound_pair().to_vec();
    for name in ["a", "b"] {
        let annotations = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
        objects.push(cluster_object(
            "v1",
            "Node",
            name,
            json!({"metadata": {"annotations": annotations}}),
        ));
        let mut user = pod(name, "10.0.0.1");
        user["spec"] = json!({"nodeName": name,
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
        objects.push(user);
    }
    let mut api = Mock::new(&objects, &[], refusing(r#""nodeName":"a""#)).running(attach_detach::start);
    api.until(|request| request.body["spec"]["nodeName"] == "b").await;
}

/// The file system still has the earlier size, and the kubelet expands it only if the claim says so.
#[tokio::test]
async fn claim_of_a_half_expanded_volume_gets_the_earlier_capacity() {
    let [mut volume, mut claim] = bound_pair();
    volume["metadata"]["annotations"] = json!({"volume.alpha.kubernetes.io/pre-resize-capacity": "1Gi"});
    (claim["status"], volume["status"]) = (json!({"phase": "Pending"}), json!({"phase": "Bound"}));
    let mut api = Mock::new(&[volume, claim], &[], |_| None).running(persistentvolume_binder::start);
    let updated = api
        .next("PUT /api/v1/namespaces/n/persistentvolumeclaims/c/status")
        .await;
    assert_eq!(updated["status"]["capacity"], json!({"storage": "1Gi"}));
}

#[tokio::test]
async fn creates_the_other_ephemeral_claims_when_one_is_refused() {
    let mut user = pod("p", "10.0.0.1");
    let volumes =
        ["a", "b"].map(|name| json!({"name": name, "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}));
    user["spec"]["volumes"] = json!(volumes);
    let mut api = Mock::new(&[user], &[], refusing("p-a")).running(ephemeral_volume::start);
    api.until(|request| request.body["metadata"]["name"] == "p-b")
        .await;
}

fn allocated_claim() -> Value {
    object(
        "resource.k8s.io/v1",
        "ResourceClaim",
        "c",
        json!({"status": {"allocation": {}}}),
    )
}

const PUT_CLAIM_STATUS: &str = "PUT /apis/resource.k8s.io/v1/namespaces/n/resourceclaims/c/status";

#[tokio::test]
async fn reserves_a_device_claim_although_another_cannot_be_created() {
    let mut user = pod("p", "10.0.0.1");
    user["spec"]["resourceClaims"] =
        json!([{"name": "a", "resourceClaimTemplateName": "t"}, {"name": "b", "resourceClaimName": "c"}]);
    let template = object("resource.k8s.io/v1", "ResourceClaimTemplate", "t", json!({}));
    let api = Mock::new(
        &[user, template, allocated_claim()],
        &[],
        refusing("POST /apis/resource"),
    );
    let updated = api.running(resource_claim::start).next(PUT_CLAIM_STATUS).await;
    assert_eq!(updated["status"]["reservedFor"][0]["uid"], "p");
}

#[tokio::test]
async fn deleted_claim_frees_its_devices_although_another_finalizer_holds_it() {
    let claim = terminating(
        allocated_claim(),
        &[keelson_rules::devices::FINALIZER, "example.com/hold"],
    );
    let mut api = Mock::new(&[claim], &[], |_| None).running(resource_claim::start);
    assert_eq!(api.next(PUT_CLAIM_STATUS).await["status"], json!({}));
}
