//! Upstream's texts, as a table.

use super::*;
use crate::testing::{Case, reader};
use serde_json::json;

fn namespace(labels: Value) -> Value {
    json!({"kind": "namespaces", "metadata": {"name": "dev", "labels": labels}})
}

fn refused(level: &str, spec: Value) -> String {
    let namespace = namespace(json!({"pod-security.kubernetes.io/enforce": level}));
    let pod = json!({"metadata": {"name": "web"}, "spec": spec});
    let done = Case::pod(Operation::Create, pod).run(&PodSecurity, &[namespace]);
    let head = format!("pods \"web\" is forbidden: violates PodSecurity \"{level}:latest\": ");
    done.message()
        .strip_prefix(&head)
        .unwrap_or(done.message())
        .to_owned()
}

#[test]
fn baseline_texts() {
    let one = |context: Value| json!({"containers": [{"name": "c", "securityContext": context}]});
    for (spec, text) in [
        (json!({"containers": [{"name": "c"}]}), ""),
        (
            json!({"hostNetwork": true, "hostPID": true, "containers": []}),
            "host namespaces (hostNetwork=true, hostPID=true)",
        ),
        (
            one(json!({"privileged": true})),
            "privileged (container \"c\" must not set securityContext.privileged=true)",
        ),
        (
            one(json!({"capabilities": {"add": ["SYS_ADMIN", "CHOWN"]}})),
            "non-default capabilities (container \"c\" must not include \"SYS_ADMIN\" in \
             securityContext.capabilities.add)",
        ),
        (
            json!({"volumes": [{"name": "a", "hostPath": {}}, {"name": "b", "hostPath": {}}]}),
            "hostPath volumes (volumes \"a\", \"b\")",
        ),
        (
            json!({"containers": [{"name": "c", "ports": [{"hostPort": 80}, {"hostPort": 443}, {"hostPort": 0}]}]}),
            "hostPort (container \"c\" uses hostPorts 443, 80)",
        ),
        (
            json!({"securityContext": {"sysctls": [{"name": "kernel.x"}]}}),
            "forbidden sysctls (kernel.x)",
        ),
        (
            one(json!({"seLinuxOptions": {"type": "x", "role": "r"}})),
            "seLinuxOptions (container \"c\" set forbidden securityContext.seLinuxOptions: type \"x\"; role \
             may not be set)",
        ),
        (
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
            "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
    ] {
        assert_eq!(refused("baseline", spec), text);
    }
}

#[test]
fn restricted_texts() {
    assert_eq!(
        refused("restricted", json!({"containers": [{"name": "nginx"}]})),
        "allowPrivilegeEscalation != false (container \"nginx\" must set \
         securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"nginx\" must set \
         securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"nginx\" must set \
         securityContext.runAsNonRoot=true), seccompProfile (pod or container \"nginx\" must set \
         securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    let good = json!({
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": "c",
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        }],
    });
    assert_eq!(refused("restricted", good.clone()), "");
    let mut volume = good.clone();
    volume["volumes"] = json!([{"name": "v", "nfs": {}}, {"name": "w", "emptyDir": {}}]);
    assert_eq!(
        refused("restricted", volume),
        "restricted volume types (volume \"v\" uses restricted volume type \"nfs\")"
    );
    let mut root = good;
    root["securityContext"]["runAsUser"] = 0.into();
    assert_eq!(
        refused("restricted", root),
        "runAsUser=0 (pod must not set runAsUser=0)"
    );
}

#[test]
fn a_label_that_cannot_be_read_does_not_open_the_namespace() {
    let namespace = namespace(json!({"pod-security.kubernetes.io/enforce": "strict"}));
    let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "c"}]}});
    let done = Case::pod(Operation::Create, pod).run(&PodSecurity, &[namespace]);
    assert!(
        done.message()
            .contains("violates PodSecurity \"restricted:latest\"")
    );
}

#[test]
fn updates_count_only_when_they_matter() {
    let namespace = namespace(json!({"pod-security.kubernetes.io/enforce": "baseline"}));
    let old = json!({
        "metadata": {"name": "web"},
        "spec": {"hostNetwork": true, "containers": [{"name": "c", "image": "a"}]},
    });
    let mut labelled = old.clone();
    labelled["metadata"]["labels"] = json!({"a": "b"});
    let mut image = old.clone();
    image["spec"]["containers"][0]["image"] = "b".into();
    for (new, refused) in [(labelled, false), (image, true)] {
        let mut case = Case::pod(Operation::Update, new);
        case.old = Some(old.clone());
        let done = case.run(&PodSecurity, std::slice::from_ref(&namespace));
        assert_eq!(done.message().is_empty(), !refused);
    }
}

#[test]
fn user_namespaces_relax_proc_mount_in_baseline_only() {
    let spec = json!({"hostUsers": false, "containers": [{"name": "c", "securityContext": {"procMount": "Unmasked"}}]});
    assert_eq!(refused("baseline", spec.clone()), "");
    assert!(refused("restricted", spec).contains("procMount"));
}

#[test]
fn enforce_implies_warn_at_the_same_version() {
    let template = json!({"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_rmem"}]}}});
    let case = Case::new(
        Operation::Create,
        ("batch", "Job", "jobs"),
        json!({"spec": {"template": template}}),
    );
    for (version, count) in [("v1.31", 1), ("v1.32", 0)] {
        let labels =
            json!({format!("{PREFIX}enforce"): "baseline", format!("{PREFIX}enforce-version"): version});
        assert_eq!(
            PodSecurity
                .warnings(&case.attributes(), &case.object, &reader(&[namespace(labels)]))
                .len(),
            count
        );
    }
}

#[test]
fn labelling_a_namespace_checks_the_label_and_its_pods() {
    let relabel = |from: &str, to: &str| {
        let with = |level: &str| namespace(json!({format!("{PREFIX}enforce"): level}));
        Case {
            old: Some(with(from)),
            ..Case::new(Operation::Update, ("", "Namespace", "namespaces"), with(to))
        }
    };
    assert!(
        relabel("baseline", "strict")
            .run(&PodSecurity, &[])
            .message()
            .contains("must be one of")
    );
    assert_eq!(relabel("strict", "strict").run(&PodSecurity, &[]).message(), "");
    let pods = ["b", "a"].map(|name| {
        json!({"kind": "pods", "metadata": {"namespace": "dev", "name": name},
            "spec": {"hostPID": true}})
    });
    let case = relabel("privileged", "baseline");
    let warnings = PodSecurity.warnings(&case.attributes(), &case.object, &reader(&pods));
    assert_eq!(warnings[1..], ["a (and 1 other pod): host namespaces"]);
}

#[test]
fn two_more_sysctls_are_safe_from_1_37() {
    for name in ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
        let spec = json!({"securityContext": {"sysctls": [{"name": name}]}});
        assert!(baseline::sysctls(&spec, 36).is_some());
        assert!(baseline::sysctls(&spec, 37).is_none());
    }
}

#[test]
fn refuses_a_pod_whose_namespace_is_missing() {
    let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": []}});
    let done = Case::pod(Operation::Create, pod).run(&PodSecurity, &[]);
    assert_eq!(
        done.message(),
        "Internal error occurred: failed to lookup namespace \"dev\""
    );
}

#[test]
fn sorts_the_containers_that_probe_other_hosts() {
    let probe = json!({"tcpSocket": {"host": "h"}});
    let containers = ["z", "a"].map(|name| json!({"name": name, "livenessProbe": probe}));
    let text = refused("baseline", json!({"containers": containers}));
    assert!(text.contains(r#"containers "a", "z" use"#), "{text}");
}
