//! Looks through the stored objects for what Keelson cannot serve or take over.

use anyhow::Context;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use serde::Deserialize;
use serde_json::Value;

use super::findings::Findings;
use crate::operations::api;

const PAGE_ITEMS: u32 = 250;
const CALICO_NOTICE: &str = "Calico: kube-proxy will use nftables. With nftablesMode Auto, Felix restarts \
    and follows it; with an older Calico, check your network policies after the first node";
/// The volume sources that the kubelet does not implement.
const UNSUPPORTED_SOURCES: [&str; 18] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];
/// The collections with pod specs, and where their items have them.
const POD_SPECS: [(&str, &str); 6] = [
    ("/api/v1/pods", "/spec"),
    ("/apis/apps/v1/daemonsets", "/spec/template/spec"),
    ("/apis/apps/v1/deployments", "/spec/template/spec"),
    ("/apis/apps/v1/statefulsets", "/spec/template/spec"),
    ("/apis/batch/v1/jobs", "/spec/template/spec"),
    ("/apis/batch/v1/cronjobs", "/spec/jobTemplate/spec/template/spec"),
];
/// The plugins in upstream's Corefile.
const STANDARD_DNS_PLUGINS: [&str; 10] = [
    "cache",
    "errors",
    "forward",
    "health",
    "kubernetes",
    "loadbalance",
    "loop",
    "prometheus",
    "ready",
    "reload",
];

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Calls `visit` with the name and content of each object.
async fn for_each(
    client: &Client,
    path: &str,
    selection: ListParams,
    mut visit: impl FnMut(&str, &Value),
) -> anyhow::Result<()> {
    let mut objects = Objects::new(client, path, selection);
    while let Some((name, object)) = objects.next().await? {
        visit(&name, &object);
    }
    Ok(())
}

/// Lists a collection in pages, and keeps one object parsed at a time, because that takes many times the memory of its text.
pub(crate) struct Objects<'a> {
    client: &'a Client,
    path: &'a str,
    next_page: Option<ListParams>,
    unparsed: std::vec::IntoIter<Unparsed>,
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    metadata: Value,
    items: Option<Vec<Unparsed>>,
}

/// An object's text. serde_json's `RawValue` needs a feature that would give one key a special meaning in every program.
#[derive(Deserialize)]
#[serde(from = "Value")]
struct Unparsed(String);

impl From<Value> for Unparsed {
    fn from(object: Value) -> Self {
        Self(object.to_string())
    }
}

impl<'a> Objects<'a> {
    pub(crate) fn new(client: &'a Client, path: &'a str, selection: ListParams) -> Self {
        Self {
            client,
            path,
            next_page: Some(selection.limit(PAGE_ITEMS)),
            unparsed: Vec::new().into_iter(),
        }
    }

    /// The name and content of the next object.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<(String, Value)>> {
        let context = || format!("list {}", self.path);
        loop {
            if let Some(Unparsed(text)) = self.unparsed.next() {
                let object: Value = serde_json::from_str(&text).with_context(context)?;
                let parts = [
                    self.path.rsplit('/').next(),
                    object["metadata"]["namespace"].as_str(),
                    object["metadata"]["name"].as_str(),
                ];
                let name = Vec::from_iter(parts.into_iter().flatten()).join("/");
                return Ok(Some((name, object)));
            }
            let Some(params) = self.next_page.take() else {
                return Ok(None);
            };
            let listed = self.client.request(Request::new(self.path).list(&params)?).await;
            let page: Page = listed.with_context(context)?;
            let token = page.metadata["continue"]
                .as_str()
                .filter(|token| !token.is_empty());
            self.next_page = token.map(|token| params.continue_token(token));
            self.unparsed = page.items.unwrap_or_default().into_iter();
        }
    }
}

/// The stable built-in collections, and each custom one in one version: if it is served, the stored one.
pub(crate) async fn stored_collections(client: &Client) -> anyhow::Result<Vec<String>> {
    let built_in = built_in_collections(client).await?.into_iter();
    let mut paths = Vec::from_iter(built_in.filter_map(|(path, is_stable)| is_stable.then_some(path)));
    let custom = |spec: &Value| {
        let served = items(&spec["versions"]).filter(|version| version["served"] == true);
        let version = served.max_by_key(|version| version["storage"] == true)?["name"].as_str()?;
        Some(format!(
            "/apis/{}/{version}/{}",
            spec["group"].as_str()?,
            spec["names"]["plural"].as_str()?
        ))
    };
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    for_each(client, definitions, ListParams::default(), |_, one| {
        paths.extend(custom(&one["spec"]))
    })
    .await?;
    Ok(paths)
}

/// The path of each collection that is built into the server, and whether its version is stable.
async fn built_in_collections(client: &Client) -> anyhow::Result<Vec<(String, bool)>> {
    let (mut versions, mut collections) = (Vec::new(), Vec::new());
    let built_in = ListParams::default().labels("kube-aggregator.kubernetes.io/automanaged=onstart");
    for_each(
        client,
        "/apis/apiregistration.k8s.io/v1/apiservices",
        built_in,
        |_, service| {
            versions.push(
                ["group", "version"].map(|key| service["spec"][key].as_str().unwrap_or_default().to_owned()),
            );
        },
    )
    .await?;
    for [group, version] in versions {
        let prefix = if group.is_empty() {
            format!("/api/{version}")
        } else {
            format!("/apis/{group}/{version}")
        };
        let discovered: Value = match client
            .request(http::Request::get(&prefix).body(Vec::new())?)
            .await
        {
            // Another API server has registered it.
            Err(kube::Error::Api(status)) if status.code == 404 => continue,
            outcome => outcome.with_context(|| format!("discover {prefix}"))?,
        };
        let stored = items(&discovered["resources"])
            .filter(|resource| items(&resource["verbs"]).any(|verb| verb == "watch"));
        let is_stable = !version.contains("alpha") && !version.contains("beta");
        collections
            .extend(stored.filter_map(|resource| {
                Some((format!("{prefix}/{}", resource["name"].as_str()?), is_stable))
            }));
    }
    Ok(collections)
}

/// Fails if the server cannot decrypt or decode an object of a built-in kind.
pub(super) async fn read_everything(client: &Client) -> anyhow::Result<()> {
    for (path, _) in built_in_collections(client).await? {
        for_each(client, &path, ListParams::default(), |_, _| {}).await?;
    }
    Ok(())
}

/// The checks that need an administrator.
pub(super) async fn check_cluster(client: &Client, findings: &mut Findings) -> anyhow::Result<()> {
    let all = ListParams::default;
    for (path, pointer) in POD_SPECS {
        for_each(client, path, all(), |name, object| {
            check_volumes(name, object.pointer(pointer).unwrap_or(&Value::Null), findings)
        })
        .await?;
    }
    for_each(client, "/api/v1/persistentvolumes", all(), |name, volume| {
        check_source(name, &volume["spec"], findings);
        if volume["spec"]["persistentVolumeReclaimPolicy"] == "Recycle" {
            findings.block("VolumeTypes", format!("{name} would not be recycled"));
        }
    })
    .await?;
    for_each(
        client,
        "/apis/storage.k8s.io/v1/storageclasses",
        all(),
        |name, class| {
            let provisioner = class["provisioner"].as_str().unwrap_or_default();
            if provisioner
                .strip_prefix("kubernetes.io/")
                .is_some_and(|plugin| plugin != "no-provisioner")
            {
                findings.block(
                    "VolumeTypes",
                    format!("{name} uses the in-tree provisioner {provisioner}"),
                );
            }
        },
    )
    .await?;
    for (path, _) in built_in_collections(client)
        .await?
        .iter()
        .filter(|(_, is_stable)| !is_stable)
    {
        findings.change(format!("{path} will not be served"));
        for_each(client, path, all(), |name, _| {
            findings.block("BetaAPIs", format!("{name} exists in {path}"))
        })
        .await?;
    }
    let dns = crate::operations::cluster::config_maps(client)
        .get_opt("coredns")
        .await?;
    if let Some(corefile) = dns.and_then(|found| found.data?.remove("Corefile")) {
        findings.change("CoreDNS keeps running with its Corefile, and kubeadm no longer upgrades it");
        if let added @ [_, ..] = &corefile_additions(&corefile)[..] {
            findings.change(format!(
                "a later move to cluster-dns would lose these parts of the Corefile: {}",
                added.join(", ")
            ));
        }
    }
    Ok(())
}

fn check_volumes(name: &str, spec: &Value, findings: &mut Findings) {
    for volume in items(&spec["volumes"]) {
        check_source(name, volume, findings);
    }
}

fn check_source(name: &str, source: &Value, findings: &mut Findings) {
    for kind in UNSUPPORTED_SOURCES.iter().filter(|kind| source[kind].is_object()) {
        findings.block(
            "VolumeTypes",
            format!("{name} uses {kind}, which is not supported"),
        );
    }
}

/// Further zones, and plugins beyond the standard ones.
fn corefile_additions(corefile: &str) -> Vec<&str> {
    let (mut depth, mut added) = (0_usize, Vec::new());
    for line in corefile.lines().filter_map(|line| line.split('#').next()) {
        added.extend(line.split_whitespace().next().filter(|word| match depth {
            0 => *word != ".:53",
            1 => *word != "}" && !STANDARD_DNS_PLUGINS.contains(word),
            _ => false,
        }));
        depth = (depth + line.matches('{').count()).saturating_sub(line.matches('}').count());
    }
    added
}

/// Finds the node's pods for which the two kubelets keep different state. A kubelet's rights suffice.
pub(super) async fn check_node(
    client: &Client,
    node: &str,
    pins_guaranteed_pods: bool,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let running = ListParams::default().fields(&format!(
        "spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed"
    ));
    let mut pods = Vec::new();
    for_each(client, "/api/v1/pods", running, |name, pod| {
        pods.push((name.to_owned(), pod.clone()))
    })
    .await?;
    for (name, pod) in &pods {
        check_network_agent(pod, findings);
        let mut held = held_resources(pod, pins_guaranteed_pods);
        for volume in items(&pod["spec"]["volumes"]) {
            if volume["iscsi"].is_object()
                || bound_volume(client, pod, volume).await?["spec"]["iscsi"].is_object()
            {
                held.push("an iSCSI volume");
            }
        }
        if !held.is_empty() {
            findings.block(
                "DrainNeeded",
                format!("{name} has {}: drain this node first", held.join(" and ")),
            );
        }
    }
    Ok(())
}

fn check_network_agent(pod: &Value, findings: &mut Findings) {
    if pod["metadata"]["labels"]["k8s-app"] == "calico-node" {
        findings.change(CALICO_NOTICE);
    }
}

/// The PersistentVolume behind a pod's volume, or null.
async fn bound_volume(client: &Client, pod: &Value, volume: &Value) -> anyhow::Result<Value> {
    let get =
        async |path: String| anyhow::Ok(serde_json::from_str::<Value>(&api::get(client, &path).await?)?);
    let (Some(namespace), Some(claim)) = (
        pod["metadata"]["namespace"].as_str(),
        volume["persistentVolumeClaim"]["claimName"].as_str(),
    ) else {
        return Ok(Value::Null);
    };
    match get(format!(
        "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"
    ))
    .await?["spec"]["volumeName"]
        .as_str()
    {
        Some(name) => get(format!("/api/v1/persistentvolumes/{name}")).await,
        None => Ok(Value::Null),
    }
}

fn held_resources(pod: &Value, pins_guaranteed_pods: bool) -> Vec<&'static str> {
    let spec = &pod["spec"];
    let containers = || items(&spec["containers"]).chain(items(&spec["initContainers"]));
    let mut limits = containers()
        .filter_map(|container| container["resources"]["limits"].as_object())
        .flatten();
    let checks = [
        (
            "devices",
            spec["resourceClaims"].is_array() || limits.any(|(name, _)| name.contains('/')),
        ),
        (
            "a raw block volume",
            containers().any(|container| container["volumeDevices"].is_array()),
        ),
        ("a user namespace", spec["hostUsers"] == false),
        (
            "guaranteed CPUs or memory",
            pins_guaranteed_pods && pod["status"]["qosClass"] == "Guaranteed",
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(what, applies)| applies.then_some(what))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The kubelet's tests generate that table.
    #[test]
    fn unsupported_sources_match_the_kubelets_table() {
        let rows = include_str!("../../../../../docs/reference/node.md")
            .lines()
            .filter(|row| row.starts_with("| Volume") && row.contains("Not supported"));
        assert_eq!(
            Vec::from_iter(rows.flat_map(|row| row.split('`').skip(1).step_by(2))),
            UNSUPPORTED_SOURCES
        );
    }

    #[test]
    fn lists_zones_and_plugins_added_to_a_corefile() {
        let corefile = ".:53 {\n errors\n # log {\n hosts {\n  10.0.0.1 a\n }\n cache 30\n}\n\
            corp:53 {\n forward . 10.0.0.2\n}\n}";
        assert_eq!(corefile_additions(corefile)[..2], ["hosts", "corp:53"]);
    }

    #[test]
    fn announces_that_calico_changes_its_data_plane() {
        for (app, notices) in [("calico-node", 1), ("flannel", 0)] {
            let mut findings = Findings::default();
            check_network_agent(&json!({"metadata": {"labels": {"k8s-app": app}}}), &mut findings);
            assert_eq!(
                findings
                    .changes
                    .iter()
                    .filter(|text| text.contains("Felix restarts"))
                    .count(),
                notices
            );
            assert!(findings.blockers.is_empty());
        }
    }

    #[test]
    fn finds_pods_with_state_that_is_not_taken_over() {
        let pod = |limits| {
            json!({"spec": {"containers": [{"resources": {"limits": limits}}]},
                "status": {"qosClass": "Guaranteed"}})
        };
        assert!(held_resources(&pod(json!({"cpu": "1"})), false).is_empty());
        assert_eq!(
            held_resources(&pod(json!({"example.test/gpu": "1"})), true),
            ["devices", "guaranteed CPUs or memory"]
        );
    }
}
