//! What creates and updates set, keep or tolerate.

use keelson_kinds::{Kind, binding, eviction, find, ratchet};
use serde_json::{Value, json};

use crate::certificates::assert_error;
use crate::samples::{name, sample};

const CREATED: &str = "2030-01-01T00:00:00Z";
const UPDATED: &str = "2030-01-02T00:00:00Z";

/// The kind's sample with these fields in its spec, as it is stored.
pub fn created(kind: &dyn Kind, spec: Value) -> Value {
    let mut object = sample(kind);
    object["metadata"] = json!({"name": name(kind), "resourceVersion": "1"});
    if kind.info().namespaced {
        object["metadata"]["namespace"] = "d".into();
    }
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    kind.set_defaults(&mut object);
    kind.prepare_create(&mut object);
    kind.stamp(&mut object, CREATED.parse().unwrap());
    object
}

fn updated(kind: &dyn Kind, old: &Value, pointer: &str, value: Value) -> Value {
    let mut new = old.clone();
    *new.pointer_mut(pointer).unwrap() = value;
    kind.prepare_update(&mut new, old);
    kind.stamp(&mut new, UPDATED.parse().unwrap());
    new
}

#[test]
fn taint_rule_gets_a_new_time_with_a_new_effect() {
    let rules = find("resource.k8s.io", "devicetaintrules").unwrap();
    let old = created(rules, json!({}));
    for (pointer, time) in [("/spec/taint/key", CREATED), ("/spec/taint/effect", UPDATED)] {
        let new = updated(rules, &old, pointer, "NoExecute".into());
        assert_eq!(new["spec"]["taint"]["timeAdded"], time);
        assert_eq!(new["metadata"]["generation"], 2);
    }
}

#[test]
fn migration_keeps_its_resource_version_and_outcome() {
    let migrations = find("storagemigration.k8s.io", "storageversionmigrations").unwrap();
    let pending = created(migrations, json!({}));
    let with = |version: &str, conditions: &[&str]| {
        let condition =
            |name| json!({"type": name, "status": "True", "reason": "R", "lastTransitionTime": CREATED});
        let mut migration = pending.clone();
        migration["status"] = json!({"resourceVersion": version,
            "conditions": Vec::from_iter(conditions.iter().map(condition))});
        migration
    };
    let done = with("7", &["Succeeded"]);
    for (new, old, expected) in [
        (done.clone(), &pending, ""),
        (with("x", &[]), &pending, "not well formed: x"),
        (
            with("7", &["Succeeded", "Failed"]),
            &pending,
            "cannot be true at the same time",
        ),
        (with("8", &["Succeeded"]), &done, "field is immutable"),
        (
            with("7", &["Running"]),
            &done,
            "cannot be set to false once it is true",
        ),
    ] {
        assert_error(&migrations.status().unwrap().validate(&new, old), expected);
    }
    let other = updated(migrations, &pending, "/spec/resource/resource", "pods".into());
    assert_error(&migrations.validate(&other, Some(&pending)), "field is immutable");
}

#[test]
fn autoscaler_counts_generations_and_reaches_zero_by_an_outside_metric() {
    let autoscalers = find("autoscaling", "horizontalpodautoscalers").unwrap();
    let metric = json!({"metric": {"name": "a"}, "target": {"type": "Value", "value": "1"}});
    let old = created(
        autoscalers,
        json!({"metrics": [{"type": "External", "external": metric}]}),
    );
    let new = updated(autoscalers, &old, "/spec/minReplicas", 0.into());
    assert_error(&autoscalers.validate(&new, Some(&old)), "");
    assert_eq!(
        [&old, &new].map(|one| one["metadata"]["generation"].as_i64()),
        [Some(1), Some(2)]
    );
    let by_cpu = created(autoscalers, json!({"minReplicas": 0}));
    assert_error(
        &autoscalers.validate(&by_cpu, None),
        "to support scaling to zero replicas",
    );
}

#[test]
fn pod_level_limits_default_to_the_total_if_every_container_has_one() {
    let pods = find("", "pods").unwrap();
    let containers = json!([
        {"name": "a", "image": "i", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}},
        {"name": "b", "image": "i", "resources": {"limits": {"cpu": "1"}}},
    ]);
    for (requests, cpu) in [(json!({"memory": "1Gi"}), "2"), (json!({"cpu": "3"}), "3")] {
        let pod = created(
            pods,
            json!({"containers": containers, "resources": {"requests": requests}}),
        );
        let expected = json!({"requests": {"cpu": cpu, "memory": "1Gi"}, "limits": {"cpu": cpu}});
        assert_eq!(pod["spec"]["resources"], expected);
        assert_eq!(updated(pods, &pod, "/spec/resources", Value::Null), pod);
    }
    let mut stored = created(pods, json!({"containers": containers}));
    stored["spec"]["resources"] = json!({"requests": {"cpu": "2"}});
    let mut read = stored.clone();
    pods.set_defaults(&mut read);
    assert_eq!(read, stored);
}

#[test]
fn pod_status_keeps_omitted_claim_statuses() {
    let pods = find("", "pods").unwrap();
    let mut new = created(pods, json!({}));
    let mut old = new.clone();
    old["status"]["resourceClaimStatuses"] = json!([{"name": "a"}]);
    old["status"]["extendedResourceClaimStatus"] = json!({"resourceClaimName": "b"});
    pods.status().unwrap().prepare_update(&mut new, &old);
    assert_eq!(new, old);
}

#[test]
fn empty_list_clears_claim_statuses() {
    let pods = find("", "pods").unwrap();
    let cleared = created(pods, json!({}));
    let (mut new, mut old) = (cleared.clone(), cleared.clone());
    old["status"]["resourceClaimStatuses"] = json!([{"name": "a"}]);
    new["status"]["resourceClaimStatuses"] = json!([]);
    pods.status().unwrap().prepare_update(&mut new, &old);
    assert_eq!(new, cleared);
}

#[test]
fn stored_templates_keep_what_new_ones_may_not_have() {
    let deployments = find("apps", "deployments").unwrap();
    let valid = created(deployments, json!({}));
    let (mut image, mut capability) = (valid.clone(), valid.clone());
    image["spec"]["template"]["spec"]["volumes"] = json!([{"name": "a", "image": {"pullPolicy": "Never"}}]);
    capability["spec"]["template"]["spec"]["containers"][0]["securityContext"] =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}});
    for (new, expected) in [
        (image, "image.reference: Required value"),
        (capability, "CAP_SYS_ADMIN"),
    ] {
        let errors = |old| {
            let stored = || deployments.validate(old, Some(old));
            ratchet::introduced(deployments.validate(&new, Some(old)), &new, old, stored)
        };
        assert_error(&errors(&valid), expected);
        assert_error(&errors(&new), "");
    }
}

#[test]
fn binding_needs_a_valid_node_name() {
    let errors = binding::validate(&json!({"target": {"name": "a".repeat(254)}}));
    assert_eq!(errors.0.len(), 1);
    assert_eq!(errors.0[0].field, "target.name");
}

#[test]
fn eviction_names_the_budget_whose_status_is_unusable() {
    let pod = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let budget =
        json!({"metadata": {"name": "b"}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": -1}});
    let refusal = eviction::decide(&pod, &[&budget], false, CREATED.parse().unwrap()).unwrap_err();
    assert_eq!(refusal.code, 403);
    assert_eq!(refusal.details["causes"][0]["reason"], "DisruptionBudget");
}

#[test]
fn slices_are_selected_by_pool() {
    let slices = find("resource.k8s.io", "resourceslices").unwrap();
    let fields = slices.selectable_fields(&created(slices, json!({})));
    assert!(
        fields.contains(&("spec.pool.name".into(), "n".to_owned())),
        "{fields:?}"
    );
}

#[test]
fn volume_affinity_follows_a_renamed_label_only_forwards() {
    let volumes = find("", "persistentvolumes").unwrap();
    let (beta, stable) = ("beta.kubernetes.io/os", "kubernetes.io/os");
    for (from, to, expected) in [(beta, stable, ""), (stable, beta, "from beta label to GA")] {
        let terms = json!([{"matchExpressions": [{"key": from, "operator": "Exists"}]}]);
        let old = created(
            volumes,
            json!({"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}),
        );
        let key = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/key";
        let new = updated(volumes, &old, key, to.into());
        assert_error(&volumes.validate(&new, Some(&old)), expected);
    }
}

#[test]
fn gated_pod_cannot_fill_an_empty_node_selector_term() {
    let pods = find("", "pods").unwrap();
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    let affinity = json!({"nodeAffinity": {required: {"nodeSelectorTerms": [{}]}}});
    let old = created(
        pods,
        json!({"schedulingGates": [{"name": "a"}], "affinity": affinity}),
    );
    let term = json!({"matchExpressions": [{"key": "a", "operator": "Exists"}]});
    let pointer = format!("/spec/affinity/nodeAffinity/{required}/nodeSelectorTerms/0");
    let new = updated(pods, &old, &pointer, term);
    assert_error(&pods.validate(&new, Some(&old)), "(no mutations or deletions)");
}

#[test]
fn pod_status_keeps_omitted_observed_generations() {
    let pods = find("", "pods").unwrap();
    let mut old = created(pods, json!({}));
    old["status"] = json!({"observedGeneration": 3, "conditions": [{"type": "A", "observedGeneration": 1},
        {"type": "A", "observedGeneration": 2}, {"type": "B", "observedGeneration": 3}]});
    let mut new = old.clone();
    new["status"] = json!({"conditions": [{"type": "B"}, {"type": "A", "observedGeneration": 4},
        {"type": "A"}, {"type": "A"}]});
    pods.status().unwrap().prepare_update(&mut new, &old);
    let expected = json!({"observedGeneration": 3, "conditions": [{"type": "B", "observedGeneration": 3},
        {"type": "A", "observedGeneration": 4}, {"type": "A", "observedGeneration": 2}, {"type": "A"}]});
    assert_eq!(new["status"], expected);
}

#[test]
fn only_a_sidecar_among_init_containers_restarts_on_resize() {
    let pods = find("", "pods").unwrap();
    for (policy, expected) in [
        (json!("Always"), ""),
        (Value::Null, "for non-sidecar initContainers"),
    ] {
        let init = json!({"name": "i", "image": "b", "restartPolicy": policy,
            "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]});
        let pod = created(pods, json!({"initContainers": [init]}));
        assert_error(&pods.validate(&pod, None), expected);
    }
}

#[test]
fn signing_request_status_cannot_add_or_remove_a_decision() {
    let requests = find("certificates.k8s.io", "certificatesigningrequests").unwrap();
    let with = |conditions: &[&str], reason: &str| {
        let mut request = created(requests, json!({}));
        let condition = |name| json!({"type": name, "status": "True", "reason": reason});
        request["status"]["conditions"] = conditions.iter().map(condition).collect();
        request
    };
    let status = requests.status().unwrap();
    for (before, sent, expected) in [
        (
            &[][..],
            &["Approved"][..],
            "may not add a condition of type \"Approved\"",
        ),
        (&[], &["Denied"], "may not add a condition of type \"Denied\""),
        (
            &["Approved"],
            &[],
            "may not remove a condition of type \"Approved\"",
        ),
        (&["Approved"], &["Failed", "Approved"], ""),
    ] {
        let (old, mut new) = (with(before, "Stored"), with(sent, "Sent"));
        status.prepare_update(&mut new, &old);
        assert_error(&status.validate(&new, &old), expected);
        if expected.is_empty() {
            assert_eq!(new["status"]["conditions"][1]["reason"], "Stored");
        }
    }
}

#[test]
fn node_port_cannot_be_the_health_check_port() {
    let services = find("", "services").unwrap();
    for (port, expected) in [(30_001, ""), (30_000, "provided port is already allocated")] {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local",
            "healthCheckNodePort": 30_000, "ports": [{"port": 80, "nodePort": port}]});
        assert_error(&services.validate(&created(services, spec), None), expected);
    }
}

#[test]
fn list_valued_device_attributes_are_dropped() {
    let slices = find("resource.k8s.io", "resourceslices").unwrap();
    for field in ["bools", "ints", "strings", "versions"] {
        let device = json!({"name": "a", "attributes": {"a": {"int": 1}, "b": {field: []}}});
        let mut slice = created(slices, json!({"devices": [device]}));
        slice["kind"] = "ResourceSlice".into();
        let stored = slice.clone();
        assert_eq!(
            keelson_kinds::gated::drop_disabled(&mut slice, Some(&stored)).len(),
            0
        );
        assert_eq!(keelson_kinds::gated::drop_disabled(&mut slice, None).len(), 1);
        assert_error(
            &slices.validate(&slice, None),
            "exactly one value must be specified",
        );
    }
}

#[test]
fn rows_show_architecture_default_class_and_migration_status() {
    let node = json!({"status": {"nodeInfo": {"kernelVersion": "6.1", "architecture": "arm64"}}});
    let class = json!({"metadata": {"name": "a",
        "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}});
    let migration = json!({"status": {"conditions": [{"type": "Succeeded", "status": "True"},
        {"type": "Running", "status": "False"}]}});
    for (group, resource, object, column, expected) in [
        ("", "nodes", node, 8, "6.1 (arm64)"),
        ("networking.k8s.io", "ingressclasses", class, 0, "a (default)"),
        (
            "storagemigration.k8s.io",
            "storageversionmigrations",
            migration,
            2,
            "Succeeded",
        ),
        (
            "storagemigration.k8s.io",
            "storageversionmigrations",
            json!({}),
            2,
            "Unknown",
        ),
    ] {
        let cells = find(group, resource)
            .unwrap()
            .cells(&object, CREATED.parse().unwrap());
        assert_eq!(cells.get(column), Some(&json!(expected)));
    }
}

#[test]
fn finalized_namespace_gains_no_null_in_an_update() {
    let namespaces = find("", "namespaces").unwrap();
    let mut old = created(namespaces, json!({}));
    old["spec"] = json!({});
    let new = updated(namespaces, &old, "/spec", json!({"finalizers": ["a.example/b"]}));
    assert_eq!(new["spec"], json!({}));
}

#[test]
fn legacy_cluster_ip_stays_while_a_second_one_comes_or_goes() {
    let services = find("", "services").unwrap();
    let with = |addresses: Value, families: Value, policy: &str| {
        let spec = json!({"clusterIP": addresses[0], "clusterIPs": addresses, "ipFamilies": families,
            "ipFamilyPolicy": policy});
        created(services, spec)
    };
    for legacy in ["10.01.0.7", "::ffff:10.1.0.7"] {
        let single = with(json!([legacy]), json!(["IPv4"]), "SingleStack");
        let dual = |second: &str| {
            with(
                json!([legacy, second]),
                json!(["IPv4", "IPv6"]),
                "RequireDualStack",
            )
        };
        assert_error(&services.validate(&single, Some(&dual("fd00::7"))), "");
        assert_error(&services.validate(&dual("fd00::7"), Some(&single)), "");
        assert!(!services.validate(&dual("10.1.0.8"), Some(&single)).is_empty());
        assert!(!services.validate(&single, None).is_empty());
    }
}
