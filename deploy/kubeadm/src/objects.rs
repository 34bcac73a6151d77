//! The API objects and component configuration that kubeadm writes, under upstream's names.

use anyhow::Context;
use kube::api::{Api, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use crate::configuration::overlay;
#[doc(hidden)]
pub use crate::rbac::{admins, bootstrap_rules};
use crate::settings::Settings;
use crate::{kubeconfig, yaml};

/// The group of joining machines, which bootstrap tokens carry.
pub const NODE_TOKEN_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";

/// The public ConfigMap that the bootstrap signer signs for each token.
pub fn cluster_info(settings: &Settings, ca_pem: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "cluster-info", "namespace": "kube-public"},
        "data": {"kubeconfig": kubeconfig::cluster_only(&settings.server(), ca_pem)},
    })
}

/// The kubelet's configuration that every machine of the cluster starts from.
pub fn kubelet_configuration(settings: &Settings) -> anyhow::Result<Value> {
    let mut configuration = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": settings.layout.pki_file("ca.crt")},
        },
        "authorization": {"mode": "Webhook"},
        "clusterDNS": [settings.service_address(10)?],
        "clusterDomain": settings.cluster.dns_domain(),
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "podLogsDir": settings.layout.pod_logs(),
        "rotateCertificates": true,
        "staticPodPath": settings.layout.manifests(),
    });
    if settings.layout.is_local() {
        overlay(&mut configuration, &shares_its_disk());
    }
    if let Some(overrides) = &settings.cluster.kubelet {
        overlay(&mut configuration, overrides);
    }
    Ok(configuration)
}

/// The kubelet's configuration file on this node: the cluster's, with the node's overrides and patches.
pub fn node_kubelet_configuration(settings: &Settings) -> anyhow::Result<Value> {
    let mut configuration = kubelet_configuration(settings)?;
    if let Some(overrides) = &settings.node.kubelet {
        overlay(&mut configuration, overrides);
    }
    crate::patches::apply(&settings.node.patches, crate::patches::KUBELET, configuration)
}

/// kube-proxy's configuration file, if the cluster has a KubeProxyConfiguration.
pub fn proxy_configuration(settings: &Settings) -> Option<Value> {
    let mut configuration = json!({"mode": "nftables", "clusterCIDR": settings.cluster.pod_cidr()});
    overlay(
        &mut configuration,
        &crate::configuration::document("KubeProxyConfiguration", settings.cluster.proxy.as_ref()?),
    );
    let kubeconfig = settings.addon_conf(crate::addons::PROXY);
    overlay(
        &mut configuration,
        &json!({"clientConnection": {"kubeconfig": kubeconfig}}),
    );
    Some(configuration)
}

/// A local node shares its disk, so evictions would not free it, and its imported images cannot be pulled again.
fn shares_its_disk() -> Value {
    json!({
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "0%", "imagefs.available": "0%"},
    })
}

/// The `kubelet-config` ConfigMap.
pub fn kubelet_config_map(configuration: &Value) -> Value {
    config_map("kubelet-config", &json!({"kubelet": yaml::render(configuration)}))
}

/// The Service that pods resolve names at; its endpoints are kept by the DNS processes themselves.
pub fn dns_service(settings: &Settings) -> anyhow::Result<Value> {
    Ok(json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kube-dns", "namespace": "kube-system",
            "annotations": {"prometheus.io/port": "9153", "prometheus.io/scrape": "true"},
            "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"},
        },
        "spec": {
            "clusterIP": settings.service_address(10)?,
            "ports": [
                {"name": "dns", "port": 53, "protocol": "UDP"},
                {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
                {"name": "metrics", "port": 9153, "protocol": "TCP"},
            ],
        },
    }))
}

/// A ConfigMap in `kube-system`.
pub fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "kube-system"}, "data": data})
}

/// Calls [`ensure`] for each object in order.
pub async fn ensure_all(client: &kube::Client, objects: &[Value]) -> anyhow::Result<()> {
    for object in objects {
        ensure(client, object).await?;
    }
    Ok(())
}

/// An API handle for the kind and namespace an object names.
pub fn api_of(client: &kube::Client, object: &Value) -> anyhow::Result<Api<DynamicObject>> {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = object["kind"].as_str().context("an object without kind")?;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
    Ok(match object["metadata"]["namespace"].as_str() {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    })
}

/// Creates an object, or merges it into the one that is there.
pub async fn ensure(client: &kube::Client, object: &Value) -> anyhow::Result<()> {
    let name = object["metadata"]["name"]
        .as_str()
        .context("an object without name")?;
    let what = || format!("write {} {name}", object["kind"].as_str().unwrap_or_default());
    let api = api_of(client, object)?;
    let typed: DynamicObject = serde_json::from_value(object.clone()).with_context(what)?;
    let refused = match api.create(&PostParams::default(), &typed).await {
        Ok(_) => return Ok(()),
        Err(kube::Error::Api(status)) if may_exist(status.code) => kube::Error::Api(status),
        Err(error) => return Err(error).with_context(what),
    };
    match api
        .patch(name, &PatchParams::default(), &Patch::Merge(object))
        .await
    {
        Ok(_) => Ok(()),
        // The object does not exist, so report why the create failed.
        Err(kube::Error::Api(status)) if status.code == 404 => Err(refused).with_context(what),
        Err(error) => Err(error).with_context(what),
    }
}

/// An existing Service with a fixed cluster IP is reported as invalid (422), not as a conflict.
fn may_exist(code: u16) -> bool {
    matches!(code, 409 | 422)
}
