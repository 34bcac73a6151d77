//! The API objects and component configuration that kubeadm writes, under upstream's names.

use serde_json::{Value, json};

use super::wildcard;
use crate::certificates::kubeconfig;
use crate::io::yaml;
use crate::model::cluster::Cluster;
use crate::model::configuration::{self, overlay};
use crate::model::later_settings;
use crate::model::settings::Settings;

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
    wildcard::widen_field(settings, &mut configuration, "address", wildcard::ANY);
    crate::model::patches::apply(
        &settings.node.patches,
        crate::model::patches::KUBELET,
        configuration,
    )
}

/// kube-proxy's configuration file, if the cluster has a KubeProxyConfiguration.
pub fn proxy_configuration(settings: &Settings) -> Option<Value> {
    let mut configuration = json!({"mode": "nftables", "clusterCIDR": settings.cluster.pod_cidr()});
    overlay(
        &mut configuration,
        &crate::model::configuration::document("KubeProxyConfiguration", settings.cluster.proxy.as_ref()?),
    );
    let kubeconfig = settings.addon_conf(crate::model::addons::PROXY);
    overlay(
        &mut configuration,
        &json!({"clientConnection": {"kubeconfig": kubeconfig}}),
    );
    wildcard::widen_field(
        settings,
        &mut configuration,
        "healthzBindAddress",
        wildcard::PROXY_HEALTH,
    );
    wildcard::widen_field(settings, &mut configuration, "metricsBindAddress", "");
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
            "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "KubeDNS"},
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
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "kube-system"},
        "data": data})
}

impl Cluster {
    /// The fields of the ClusterConfiguration that have a value even if none was set.
    pub(super) fn resolved(&self, endpoint: &str) -> Value {
        json!({
            "kubernetesVersion": keelson_base::version::KUBERNETES,
            "clusterName": self.name(),
            "controlPlaneEndpoint": endpoint,
            "networking": {
                "dnsDomain": self.dns_domain(), "podSubnet": self.pod_cidr(), "serviceSubnet": self.service_cidr(),
            },
        })
    }

    /// The `kubeadm-config` ConfigMap, with defaults filled in for the tools that read it.
    pub fn config_map(&self, endpoint: &str) -> Value {
        self.config_map_at(endpoint, keelson_base::version::MINOR)
    }

    /// As [`Cluster::config_map`], for a cluster whose oldest node has this minor version.
    #[doc(hidden)]
    pub fn config_map_at(&self, endpoint: &str, minor: u32) -> Value {
        let mut config = configuration::document("ClusterConfiguration", &self.config);
        configuration::overlay(&mut config, &self.resolved(endpoint));
        config["kubernetesVersion"] = crate::model::versions::spelled(minor).into();
        if !self.is_stacked() {
            configuration::take(&mut config, "/etcd/local");
        }
        let keelson = configuration::document("KeelsonConfiguration", &self.keelson);
        let mut data = json!({
            "ClusterConfiguration": yaml::render(&config),
            "KeelsonConfiguration": yaml::render(&later_settings::stored(&keelson)),
        });
        if self.agentless {
            configuration::take(&mut data, "/KeelsonConfiguration");
        }
        if let Some(proxy) = &self.proxy {
            data["KubeProxyConfiguration"] =
                yaml::render(&configuration::document("KubeProxyConfiguration", proxy)).into();
        }
        config_map("kubeadm-config", &data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploaded_configuration_parses_back() {
        let mut cluster = Cluster::default();
        cluster.config.proxy.disabled = true;
        cluster.keelson.network.disabled = true;
        let data = &cluster.config_map("api.example:443")["data"];
        let parse = |key: &str| configuration::parse(data[key].as_str().unwrap()).unwrap();
        assert!(parse("ClusterConfiguration").cluster.proxy.disabled);
        assert_eq!(parse("KeelsonConfiguration").keelson, Some(cluster.keelson));
    }
}
