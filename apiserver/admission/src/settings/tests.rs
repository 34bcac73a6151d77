//! The configuration file: what it refuses, and its effect on each plugin.

use serde_json::json;

use super::*;
use crate::Operation;
use crate::testing::Case;

const EXAMPLE: &str = include_str!("example.yaml");

fn load(bytes: &[u8]) -> Result<Settings, Error> {
    Settings::load(Path::new("admission.yaml"), |_| Ok(bytes.to_vec()), |_| true)
}

fn example() -> Settings {
    load(EXAMPLE.as_bytes()).unwrap()
}

fn pod(spec: Value) -> Case {
    Case::pod(
        Operation::Create,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )
}

#[test]
fn mistakes_name_the_field() {
    for (right, wrong, expected) in [
        (
            "enforce: baseline",
            "enforce: strict",
            "plugin PodSecurity: defaults.enforce: must be one of",
        ),
        ("enforce: baseline", "enforced: baseline", "defaults.enforced"),
        ("audit: restricted", "enforce: privileged", "only once"),
        ("exemptions", "exceptions", "exceptions"),
        ("v1.30", "v1.030", "defaults.enforce-version"),
        ("qps: 1", "qps: 0", "qps: must be positive"),
        ("pool=shared,", "pool,", "dev: must be"),
        ("allowTTL: 50", "allowTTL: 1801", "allowTTL"),
        ("/etc/kubernetes/webhooks", "webhooks", "absolute"),
        ("kind: AdmissionC", "kind: C", "kind AdmissionConfiguration"),
    ] {
        let error = load(EXAMPLE.replace(right, wrong).as_bytes())
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(expected), "{wrong}: {error}");
    }
    assert!(
        Settings::default()
            .check_complete(|name| name == IMAGE_POLICY_WEBHOOK)
            .is_err()
    );
}

#[test]
fn sections_may_be_files_and_are_read_only_for_enabled_plugins() {
    let main = json!({"apiVersion": API_VERSION, "kind": "AdmissionConfiguration", "plugins": [
        {"name": "PodNodeSelector", "path": "nodes.yaml"}, {"name": "EventRateLimit", "path": "absent.yaml"}]});
    let read = |path: &Path| match path.to_str() {
        Some("/etc/main.yaml") => Ok(main.to_string().into_bytes()),
        Some("/etc/nodes.yaml") => {
            Ok(b"podNodeSelectorPluginConfig: {clusterDefaultNodeSelector: a=b}".to_vec())
        }
        _ => Err(std::io::ErrorKind::NotFound.into()),
    };
    for (file, unused) in [("/etc/main.yaml", 1), ("/etc/nodes.yaml", 0)] {
        let settings = Settings::load(Path::new(file), read, |name| name == "PodNodeSelector").unwrap();
        assert_eq!(
            (settings.pod_node_selector.default.as_str(), settings.unused.len()),
            ("a=b", unused)
        );
    }
}

#[test]
fn pod_security_has_defaults_and_exemptions() {
    let plugin = example().pod_security;
    let host = || pod(json!({"hostPID": true}));
    let namespace = json!({"kind": "namespaces", "metadata": {"name": "dev"}});
    assert!(
        host()
            .run(&plugin, &[namespace])
            .message()
            .contains("\"baseline:v1.30\"")
    );
    let mut exempt = [host(), host(), host()];
    exempt[0].namespace = "kube-system";
    exempt[1].user.name = "installer".to_owned();
    exempt[2].object["spec"]["runtimeClassName"] = "sandbox".into();
    for case in exempt {
        assert_eq!(case.run(&plugin, &[]).message(), "");
    }
}

#[test]
fn node_selectors_and_tolerations_have_defaults_and_allow_lists() {
    let Settings {
        pod_node_selector: selectors,
        pod_toleration_restriction: tolerations,
        ..
    } = example();
    let selected = pod(json!({})).run(&selectors, &[]).object().unwrap();
    assert_eq!(selected["spec"]["nodeSelector"], json!({"pool": "shared"}));
    assert!(
        pod(json!({"nodeSelector": {"disk": "hdd"}}))
            .run(&selectors, &[])
            .message()
            .ends_with("namespace whitelist")
    );
    let tolerant = pod(json!({})).run(&tolerations, &[]).object().unwrap();
    assert_eq!(tolerant["spec"]["tolerations"][0]["key"], "shared");
    assert!(
        pod(json!({"tolerations": [{"key": "b"}]}))
            .run(&tolerations, &[])
            .message()
            .ends_with("cluster whitelist")
    );
}

#[test]
fn limited_resources_need_a_covering_quota() {
    let plugin = example().resource_quota;
    let critical = || pod(json!({"priorityClassName": "critical"}));
    let gpu = pod(json!({"containers": [{"resources": {"requests": {"example.com/gpu": "1"}}}]}));
    assert_eq!(pod(json!({})).effects(&plugin, &[]).1, "");
    assert!(
        gpu.effects(&plugin, &[])
            .1
            .ends_with("insufficient quota to consume: requests.example.com/gpu")
    );
    assert!(
        critical()
            .effects(&plugin, &[])
            .1
            .ends_with("match these scopes: [{PriorityClass In [critical]}]")
    );
    let quota = json!({"kind": "resourcequotas", "metadata": {"namespace": "dev", "name": "q"},
        "spec": {"scopes": ["PriorityClass"]}});
    assert_eq!(critical().effects(&plugin, &[quota]).1, "");
}

#[test]
fn mutated_files_are_loaded_or_refused() {
    let pieces = [
        "null",
        "[]",
        "{}",
        "-1",
        "99999999999999999999",
        "\n---\n",
        "path: x",
        ": ",
        "é",
        "v1.",
        ",",
    ];
    keelson_testkit::mutations::feed(&[EXAMPLE.as_bytes()], &pieces, 300, |bytes| match load(bytes) {
        Ok(settings) => drop(pod(json!({})).effects(&settings.resource_quota, &[])),
        Err(error) => assert!(!error.to_string().is_empty()),
    });
}

#[test]
fn empty_sections_mean_the_defaults() {
    let empty = json!({"apiVersion": API_VERSION, "kind": "WebhookAdmissionConfiguration"});
    let file = json!({"apiVersion": API_VERSION, "kind": "AdmissionConfiguration", "plugins": [
        {"name": "PodSecurity", "path": "empty"},
        {"name": VALIDATING_WEBHOOK, "configuration": empty},
    ]});
    let read = |path: &Path| {
        Ok(if path.ends_with("empty") {
            Vec::new()
        } else {
            file.to_string().into_bytes()
        })
    };
    let settings = Settings::load(Path::new("admission.yaml"), read, |_| true).unwrap();
    assert_eq!(settings.unused, ["PodSecurity"]);
    assert!(settings.webhook_kubeconfigs.is_empty());
}
