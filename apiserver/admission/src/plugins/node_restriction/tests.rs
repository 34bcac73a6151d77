//! Upstream's refusals to kubelets, as a table.

use super::*;
use crate::testing::{Case, Done};
use keelson_auth::UserInfo;
use serde_json::json;

fn objects() -> Vec<Value> {
    let pod = |name: &str, node: &str| {
        json!({
            "kind": "pods", "metadata": {"namespace": "dev", "name": name, "uid": format!("{name}-uid")},
            "spec": {"nodeName": node, "volumes": [
                {"persistentVolumeClaim": {"claimName": "data"}},
                {"projected": {"sources": [{"serviceAccountToken": {}},
                    {"serviceAccountToken": {"audience": "vault"}}]}},
            ]},
        })
    };
    let node = json!({"kind": "nodes", "metadata": {"name": "n1", "uid": "n1-uid"}});
    let driver = |name: &str| {
        json!({
            "kind": "csidrivers.storage.k8s.io", "metadata": {"name": name},
            "spec": {"tokenRequests": [{"audience": name}]},
        })
    };
    let claim = json!({
        "kind": "persistentvolumeclaims", "metadata": {"namespace": "dev", "name": "data"},
        "spec": {"volumeName": "v"},
    });
    let volume =
        json!({"kind": "persistentvolumes", "metadata": {"name": "v"}, "spec": {"csi": {"driver": "disk"}}});
    vec![
        pod("own", "n1"),
        pod("other", "n2"),
        node,
        driver("disk"),
        driver("other"),
        claim,
        volume,
    ]
}

fn case(operation: Operation, resource: (&'static str, &'static str, &'static str), object: Value) -> Case {
    let mut case = Case::new(operation, resource, object);
    case.user = UserInfo::new("system:node:n1", &[keelson_auth::user::NODES]);
    case
}

fn run(case: Case) -> Done {
    case.run(&NodeRestriction, &objects())
}

#[test]
fn mirror_pods_only_and_without_references() {
    let mirror = |change: fn(&mut Value)| {
        let mut pod = json!({
            "metadata": {
                "name": "static", "annotations": {"kubernetes.io/config.mirror": "x"},
                "ownerReferences": [
                    {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "n1-uid", "controller": true},
                ],
            },
            "spec": {"nodeName": "n1"},
        });
        change(&mut pod);
        run(case(Operation::Create, ("", "Pod", "pods"), pod))
    };
    assert_eq!(mirror(|_| ()).message(), "");
    type Change = fn(&mut Value);
    let refusals: [(Change, &str); 6] = [
        (
            |pod| pod["metadata"]["annotations"] = json!({}),
            "pod does not have \"kubernetes.io/config.mirror\" annotation, node \"n1\" can only create mirror pods",
        ),
        (
            |pod| pod["spec"]["nodeName"] = "n2".into(),
            "node \"n1\" can only create pods with spec.nodeName set to itself",
        ),
        (
            |pod| pod["metadata"]["ownerReferences"][0]["uid"] = "x".into(),
            "node n1 UID mismatch: expected x got n1-uid",
        ),
        (
            |pod| pod["metadata"]["ownerReferences"][0]["name"] = "n2".into(),
            "node \"n1\" can only create pods with an owner reference set to itself",
        ),
        (
            |pod| pod["spec"]["serviceAccountName"] = "default".into(),
            "node \"n1\" can not create pods that reference serviceaccounts",
        ),
        (
            |pod| pod["spec"]["volumes"] = json!([{"secret": {"secretName": "x"}}]),
            "node \"n1\" can not create pods that reference secrets",
        ),
    ];
    for (change, why) in refusals {
        assert_eq!(
            mirror(change).message(),
            format!("pods \"static\" is forbidden: {why}")
        );
    }
}

#[test]
fn pods_of_other_nodes_are_out_of_reach() {
    let write = |operation, subresource, name, object: Value| {
        let mut case = case(operation, ("", "Pod", "pods"), object);
        case.subresource = subresource;
        case.name = name;
        case.old = objects().into_iter().find(|pod| meta::name(pod) == name);
        run(case)
    };
    let labelled = json!({"metadata": {"name": "own", "labels": {"a": "b"}}});
    for (done, message) in [
        (write(Operation::Delete, "", "own", Value::Null), ""),
        (
            write(Operation::Delete, "", "other", Value::Null),
            "pods \"other\" is forbidden: node \"n1\" can only delete pods with spec.nodeName set to itself",
        ),
        (
            write(Operation::Delete, "", "none", Value::Null),
            "pods \"none\" not found",
        ),
        (
            write(
                Operation::Update,
                "status",
                "own",
                json!({"metadata": {"name": "own"}}),
            ),
            "",
        ),
        (
            write(Operation::Update, "status", "own", labelled),
            "pods \"own\" is forbidden: node \"n1\" cannot update labels through pod status",
        ),
        (
            write(Operation::Create, "eviction", "other", json!({})),
            "pods \"other\" is forbidden: node n1 can only evict pods with spec.nodeName set to itself",
        ),
        (
            write(Operation::Update, "", "own", json!({})),
            "pods \"own\" is forbidden: unexpected operation \"UPDATE\", node \"n1\" can only create and \
             delete mirror pods",
        ),
    ] {
        assert_eq!(done.message(), message);
    }
}

#[test]
fn its_own_node_without_taints_or_foreign_labels() {
    let write = |operation, name: &'static str, new: Value, old: Value| {
        let mut case = case(operation, ("", "Node", "nodes"), new);
        case.namespace = "";
        case.name = name;
        case.old = (operation == Operation::Update).then_some(old);
        run(case)
    };
    let plain = json!({"metadata": {"name": "n1"}});
    let tainted =
        json!({"metadata": {"name": "n1"}, "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    let role = json!({"metadata": {"name": "n1", "labels": {"node-role.kubernetes.io/worker": ""}}});
    for (done, why) in [
        (write(Operation::Create, "", plain.clone(), Value::Null), ""),
        (write(Operation::Create, "", tainted.clone(), Value::Null), ""),
        (
            write(Operation::Create, "", role.clone(), Value::Null),
            "node \"n1\" is not allowed to set the following labels: node-role.kubernetes.io/worker",
        ),
        (
            write(Operation::Update, "n1", tainted, plain.clone()),
            "node \"n1\" is not allowed to modify taints",
        ),
        (
            write(Operation::Update, "n1", role, plain),
            "is not allowed to modify labels: node-role.kubernetes.io/worker",
        ),
    ] {
        let message = match why {
            "" => String::new(),
            why => format!("nodes \"n1\" is forbidden: {why}"),
        };
        assert_eq!(done.message(), message);
    }
}

#[test]
fn tokens_are_for_pods_of_the_node() {
    let ask = |name: &str, uid: &str, audiences: Value| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid});
        let request = json!({"spec": {"boundObjectRef": bound, "audiences": audiences}});
        let mut case = case(
            Operation::Create,
            ("", "ServiceAccount", "serviceaccounts"),
            request,
        );
        case.subresource = "token";
        case.name = "default";
        run(case)
    };
    for (done, why) in [
        (ask("own", "own-uid", json!([])), ""),
        (ask("own", "own-uid", json!(["vault"])), ""),
        (ask("own", "own-uid", json!(["disk"])), ""),
        (
            ask("own", "own-uid", json!(["other"])),
            "audience \"other\" not found in pod spec volume, system:node:n1 is not authorized to request \
             tokens for this audience",
        ),
        (
            ask("other", "other-uid", json!([])),
            "node requested token bound to a pod scheduled on a different node",
        ),
        (
            ask("own", "", json!([])),
            "node requested token with a pod binding without a uid",
        ),
        (ask("", "", json!([])), "node requested token not bound to a pod"),
    ] {
        let message = match why {
            "" => String::new(),
            why => format!("serviceaccounts \"default\" is forbidden: {why}"),
        };
        assert_eq!(done.message(), message);
    }
}

#[test]
fn token_refusal_names_the_missing_storage_object() {
    for (absent, why) in [
        ("data", r#"persistentvolumeclaim "data" not found"#),
        ("v", r#"persistentvolume "v" not found"#),
        ("disk", r#"csidriver.storage.k8s.io "disk" not found"#),
    ] {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "own", "uid": "own-uid"});
        let request = json!({"spec": {"boundObjectRef": bound, "audiences": ["disk"]}});
        let mut case = case(
            Operation::Create,
            ("", "ServiceAccount", "serviceaccounts"),
            request,
        );
        case.subresource = "token";
        let mut objects = objects();
        objects.retain(|object| object["metadata"]["name"] != absent);
        let done = case.run(&NodeRestriction, &objects);
        let expected = format!("error validating audience \"disk\": {why}");
        assert!(done.message().ends_with(&expected), "{}", done.message());
    }
}

#[test]
fn certificates_are_for_its_own_name() {
    use base64::Engine;
    for (name, allowed) in [
        ("system:node:n1", true),
        ("system:node:n2", false),
        ("admin", false),
    ] {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let pem = params
            .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
            .unwrap();
        let request = json!({
            "metadata": {"name": "r"},
            "spec": {
                "signerName": "kubernetes.io/kubelet-serving",
                "request": base64::engine::general_purpose::STANDARD.encode(pem),
            },
        });
        let resource = (
            "certificates.k8s.io",
            "CertificateSigningRequest",
            "certificatesigningrequests",
        );
        let refused = "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: can only create a \
                       node CSR with CN=system:node:n1";
        let done = run(case(Operation::Create, resource, request));
        assert_eq!(done.message(), if allowed { "" } else { refused });
    }
}

#[test]
fn claim_status_is_limited_to_resize_fields() {
    for (status, allowed) in [
        (json!({"capacity": {"storage": "2Gi"}}), true),
        (json!({"phase": "Lost"}), false),
    ] {
        let claims = ("", "PersistentVolumeClaim", "persistentvolumeclaims");
        let mut case = case(Operation::Update, claims, json!({"status": status}));
        case.subresource = "status";
        case.old = Some(json!({}));
        assert_eq!(run(case).message().is_empty(), allowed);
    }
}

#[test]
fn only_its_own_resource_slices_can_be_deleted() {
    for node in ["n1", "n2"] {
        let mut case = case(
            Operation::Delete,
            ("resource.k8s.io", "ResourceSlice", "resourceslices"),
            Value::Null,
        );
        case.old = Some(json!({"spec": {"nodeName": node}}));
        assert_eq!(run(case).message().is_empty(), node == "n1");
    }
}

#[test]
fn node_cannot_change_its_own_owners() {
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": "absent", "uid": "u"});
    let owned = json!({"metadata": {"name": "n1", "ownerReferences": [owner]}});
    for subresource in ["", "status"] {
        let mut case = case(Operation::Update, ("", "Node", "nodes"), owned.clone());
        (case.namespace, case.name, case.subresource) = ("", "n1", subresource);
        case.old = Some(json!({"metadata": {"name": "n1"}}));
        let expected = "nodes \"n1\" is forbidden: node \"n1\" is not allowed to modify ownerReferences";
        assert_eq!(run(case).message(), expected);
    }
}

#[test]
fn a_node_cannot_set_its_config_source() {
    for operation in [Operation::Create, Operation::Update] {
        let node =
            json!({"metadata": {"name": "n1"}, "spec": {"configSource": {"configMap": {"name": "c"}}}});
        let done = case(operation, ("", "Node", "nodes"), node).run(&NodeRestriction, &[]);
        assert!(
            done.message().ends_with("non-nil configSource"),
            "{}",
            done.message()
        );
    }
}

#[test]
fn pod_status_must_repeat_the_claim_statuses() {
    for status in [
        json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "a"}]}),
        json!({"extendedResourceClaimStatus": {"resourceClaimName": "a"}}),
    ] {
        let pod = |status: &Value| json!({"spec": {"nodeName": "n1"}, "status": status});
        for (sent, is_allowed) in [(&status, true), (&Value::Null, false)] {
            let mut update = case(Operation::Update, ("", "Pod", "pods"), pod(sent));
            (update.subresource, update.old) = ("status", Some(pod(&status)));
            assert_eq!(run(update).object().is_some(), is_allowed, "{status}");
        }
    }
}
