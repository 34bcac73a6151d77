//! Applies files, and every example in the manual, to a cluster that has other settings.

use std::path::Path;

use serde_json::json;

use super::*;
use crate::io::{files, yaml};
use crate::model::backup_target::Target;
use crate::model::configuration::{self, document};
use crate::model::registries::Registries;

const STORED: &str = "
ClusterConfiguration:
  clusterName: shop
  controlPlaneEndpoint: 192.0.2.100:6443
  networking: {podSubnet: 10.9.0.0/16}
  apiServer:
    certSANs: [api.example]
    extraArgs: [{name: own, value: a}, {name: audit-log-maxbackup, value: '3'}, {name: audit-policy-file, value: /own}]
  controllerManager: {extraArgs: [{name: own, value: b}]}
  scheduler: {extraEnvs: [{name: OWN, value: c}]}
  proxy: {disabled: true}
KeelsonConfiguration:
  virtualIP: 192.0.2.100
  network: {disabled: true}
  proxy: {extraArgs: [{name: own, value: d}]}
  backup: {disabled: true, keep: 3}
  addons: {local-storage: {extraArgs: [{name: own, value: e}]}, ingress: {enabled: false}}
KubeletConfiguration: {maxPods: 7, evictionHard: {nodefs.available: 1%}}
KubeProxyConfiguration: {conntrack: {min: 5}}
";

/// A file from documents by kind.
fn file(text: &str) -> Configuration {
    let with_header = |(kind, mut fields): (String, Value)| {
        configuration::overlay(&mut fields, &document(&kind, &json!({})));
        fields
    };
    let documents: BTreeMap<String, Value> = yaml::parse(text).unwrap();
    configuration::from_documents(documents.into_iter().map(with_header).collect()).unwrap()
}

fn stored() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.update(&file(STORED));
    cluster
}

fn by_kind(cluster: &Cluster) -> Value {
    json!({
        "ClusterConfiguration": cluster.config, "KeelsonConfiguration": cluster.keelson,
        "KubeletConfiguration": cluster.kubelet, "KubeProxyConfiguration": cluster.proxy,
    })
}

fn assert_rest_is_kept(old: &Value, new: &Value, named: &Value, path: &str) {
    match (old, named) {
        (Value::Object(fields), Value::Object(named)) => {
            for (key, old) in fields {
                match named.get(key) {
                    Some(named) => assert_rest_is_kept(old, &new[key], named, &format!("{path}.{key}")),
                    None => assert_eq!(new[key], *old, "{path}.{key}"),
                }
            }
        }
        (Value::Array(entries), Value::Array(named)) if !named.is_empty() => {
            for entry in entries
                .iter()
                .filter(|entry| named.iter().all(|one| one["name"] != entry["name"]))
            {
                assert!(new.as_array().unwrap().contains(entry), "{path} lost {entry}");
            }
        }
        _ => {}
    }
}

/// The YAML documents in the pages below a directory.
fn examples(path: &Path) -> Vec<Value> {
    if path.extension().is_none_or(|end| end != "md") {
        return files::entries(path)
            .iter()
            .flat_map(|path| examples(path))
            .collect();
    }
    let page = files::read(path).unwrap();
    let blocks = page
        .split("```yaml\n")
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap());
    let blocks = blocks.filter(|block| block.contains("apiVersion: kube"));
    let block = |text: &str| keelson_machinery::yaml::documents(text.as_bytes()).unwrap();
    blocks.flat_map(block).collect()
}

fn apply_registries(example: &Value) -> [Value; 2] {
    let (dir, node) = crate::testing::control_node();
    std::fs::copy(node.layout.pki_file("ca.crt"), dir.path().join("mirror-ca.crt")).unwrap();
    std::fs::write(dir.path().join("mirror-password"), "p").unwrap();
    std::fs::write(dir.path().join("file"), example.to_string()).unwrap();
    let old = "registries: {docker.io: {username: u, password: p}, own.example: {plainHTTP: true}}";
    let old = crate::testing::parse_registries(old).unwrap();
    [
        json!(old),
        json!(Registries::read_onto(&dir.path().join("file"), Some(&old)).unwrap()),
    ]
}

fn apply_target(example: &Value) -> [Value; 2] {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&path, example.to_string().replace("\"age1...\"", "")).unwrap();
    let old: Target = yaml::parse("{region: own, keep: 90, virtualHostedStyle: true}").unwrap();
    [json!(old), json!(Target::read_onto(&path, Some(&old)).unwrap())]
}

#[test]
fn examples_in_the_manual_change_only_what_they_name() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut all = ["docs", "README.md"]
        .map(|name| examples(&root.join(name)))
        .concat();
    all.extend(configuration::read_documents(&root.join("deploy/monitoring/kubeadm.yaml")).unwrap());
    all.retain(|example| example["kind"] != "KubeSchedulerConfiguration");
    assert!(all.len() >= 12, "only {} examples were found", all.len());
    for example in all {
        let kind = example["kind"].as_str().unwrap();
        let [old, new] = match kind {
            "RegistryConfiguration" => apply_registries(&example).map(|value| json!({kind: value})),
            "BackupTarget" => apply_target(&example).map(|value| json!({kind: value})),
            _ => {
                let file = configuration::from_documents(vec![example.clone()]).unwrap();
                let mut old = stored();
                // The examples for Keelson's pod network need it, or turn it off.
                old.keelson.network.disabled = example["network"].is_null();
                [&old, &old.with(&file).unwrap()].map(by_kind)
            }
        };
        assert_ne!(old, new, "{example}");
        // The shorthand stands for fields of other names.
        if example["openMetricsPorts"].is_null() {
            assert_rest_is_kept(&old, &new, &json!({kind: example}), "");
        }
    }
}

#[test]
fn empty_documents_sections_and_texts_change_nothing() {
    let empty = file(
        "{ClusterConfiguration: {clusterName: '', apiServer: null, dns: {}}, KeelsonConfiguration: {}, \
         KubeletConfiguration: {}, KubeProxyConfiguration: {conntrack: null}}",
    );
    assert_eq!(json!(stored().with(&empty).unwrap()), json!(stored()));
}

#[test]
fn replaces_whole_documents_on_request() {
    let new = stored()
        .with(&file("KubeletConfiguration: {maxPods: 9}").replacing(true))
        .unwrap();
    assert_eq!(
        (new.kubelet, new.keelson),
        (Some(json!({"maxPods": 9})), stored().keelson)
    );
}

#[test]
fn endpoint_is_never_left_at_a_former_virtual_ip() {
    let endpoint = |file| {
        stored()
            .with(&file)
            .map(|new| new.config.control_plane_endpoint.unwrap())
    };
    assert_eq!(
        endpoint(file("KeelsonConfiguration: {virtualIP: 192.0.2.9}")).unwrap(),
        "192.0.2.9:6443"
    );
    assert!(endpoint(file("KeelsonConfiguration: {virtualIP: null}")).is_err());
    assert!(endpoint(file("KeelsonConfiguration: {}").replacing(true)).is_err());
    let both =
        "{KeelsonConfiguration: {virtualIP: null}, ClusterConfiguration: {controlPlaneEndpoint: a.example}}";
    assert_eq!(endpoint(file(both)).unwrap(), "a.example");
}

#[test]
fn documents_lost_from_the_config_maps_come_from_the_node() {
    let mut fetched = Cluster {
        agentless: true,
        ..Cluster::default()
    };
    fetched.fill_missing_documents(&stored());
    assert_eq!(json!(fetched), json!(stored()));
}
