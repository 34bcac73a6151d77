//! Nodes set up by Keelson 0.1, which recorded no settings and let add-ons share the kubelet's identity.

use std::path::Path;

use anyhow::Context;
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Node as NodeObject;
use k8s_openapi::api::rbac::v1::RoleBinding;
use keelson_client::watch_object;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use serde_json::{Map, Value};

use crate::certificates::pki;
use crate::host::certs;
use crate::host::services::unit_file;
use crate::io::{files, yaml};
use crate::model::addons;
use crate::model::cluster::Cluster;
use crate::model::configuration::{Arg, flag_value};
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Node, Settings};
use crate::operations::api;
use crate::operations::status::Report;
use crate::render::{objects, rbac, units};

/// The command line in a unit file, which 0.1 never quoted. Empty if there is no such unit.
struct CommandLine(Vec<String>);

impl CommandLine {
    fn of(layout: &Layout, unit: &str) -> Self {
        let text = files::read(&unit_file(layout, unit))
            .unwrap_or_default()
            .replace("\\\n", " ");
        let line = text.lines().find_map(|line| line.strip_prefix("ExecStart="));
        Self(
            line.unwrap_or_default()
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
        )
    }

    fn arguments(&self) -> Vec<Arg> {
        let mut arguments = Vec::new();
        for (index, word) in self.0.iter().enumerate() {
            let Some(flag) = word.strip_prefix("--") else {
                continue;
            };
            let next = self.0.get(index + 1).filter(|next| !next.starts_with(['-', '$']));
            let (name, value) = flag
                .split_once('=')
                .unwrap_or((flag, next.map_or("true", String::as_str)));
            arguments.push(Arg::new(name, value));
        }
        arguments
    }

    fn value(&self, name: &str) -> Option<String> {
        flag_value(&self.arguments(), name).map(str::to_owned)
    }
}

/// Reconstructs a node's settings from its unit files. Flags that differ from the defaults become `extraArgs`.
pub fn adopt(layout: &Layout) -> anyhow::Result<Option<Settings>> {
    let [kubelet, api, dns] =
        ["kubelet", "kube-apiserver", "cluster-dns"].map(|unit| CommandLine::of(layout, unit));
    let (Some(program), Some(name)) = (kubelet.0.first(), kubelet.value("hostname-override")) else {
        return Ok(None);
    };
    let address = api
        .value("advertise-address")
        .or_else(|| dns.value("node-ip"))
        .or_else(|| kubelet.value("node-ip"));
    let node = Node {
        name,
        address: address
            .unwrap_or_default()
            .parse()
            .context("the unit files do not name this node's address")?,
        bind_port: api.value("secure-port").map_or(Ok(6443), |port| port.parse())?,
        control_plane: !api.0.is_empty(),
        cri_socket: kubelet.value("container-runtime-endpoint").unwrap_or_default(),
        ..Node::default()
    };
    let config: Value = yaml::parse(&files::read(&layout.kubelet_config())?)?;
    let cluster = adopt_cluster(layout, &config)?;
    let ca = config["authentication"]["x509"]["clientCAFile"]
        .as_str()
        .and_then(|file| file.strip_suffix("/ca.crt"));
    let mut settings = Settings {
        layout: Layout::new(layout.state_dir().map(Path::to_owned), ca.map(Into::into)),
        bin_dir: Path::new(program)
            .parent()
            .map(Path::to_owned)
            .unwrap_or_default(),
        manager: if layout.is_local() {
            ServiceManager::Supervisor
        } else {
            ServiceManager::detect()
        },
        node,
        cluster,
        unfinished: None,
    };
    settings.inspect_host();
    adopt_extra_args(&mut settings)?;
    if settings.node.control_plane {
        let defaults: Vec<String> = pki::leaves(&settings)?
            .into_iter()
            .flat_map(|leaf| leaf.sans)
            .collect();
        let mut names = certs::names_of(&settings.layout, "apiserver")?;
        names.retain(|name| !defaults.contains(name));
        settings.cluster.config.api_server.cert_sans = names;
    }
    Ok(Some(settings))
}

fn adopt_cluster(layout: &Layout, config: &Value) -> anyhow::Result<Cluster> {
    let [api, manager] =
        ["kube-apiserver", "kube-controller-manager"].map(|unit| CommandLine::of(layout, unit));
    let [proxy, network, dns] = addons::ALL.map(|addon| CommandLine::of(layout, addon.unit));
    let mut cluster = Cluster {
        agentless: true,
        ..Cluster::default()
    };
    cluster.config.networking.service_subnet = api.value("service-cluster-ip-range");
    cluster.config.networking.pod_subnet = manager
        .value("cluster-cidr")
        .or_else(|| proxy.value("cluster-cidr"));
    cluster.config.networking.dns_domain = dns
        .value("cluster-domain")
        .or_else(|| config["clusterDomain"].as_str().map(str::to_owned));
    let server = keelson_base::kubeconfig::Kubeconfig::load(&layout.conf("kubelet"))?
        .cluster
        .server;
    cluster.config.control_plane_endpoint = Some(
        server
            .trim_start_matches("https://")
            .trim_end_matches('/')
            .to_owned(),
    );
    cluster.config.proxy.disabled = proxy.0.is_empty();
    cluster.config.dns.disabled = dns.0.is_empty();
    cluster.keelson.network.disabled = network.0.is_empty();
    Ok(cluster)
}

fn adopt_extra_args(settings: &mut Settings) -> anyhow::Result<()> {
    for unit in units::of(settings)? {
        let (defaults, found) = (
            CommandLine(unit.command).arguments(),
            CommandLine::of(&settings.layout, unit.name).arguments(),
        );
        let differs = |name: &str| {
            found
                .iter()
                .any(|arg| arg.name == name && !defaults.contains(arg))
        };
        let Cluster { config, keelson, .. } = &mut settings.cluster;
        let extra = match unit.name {
            "kube-store" => &mut config.etcd.local.extra_args,
            "kube-apiserver" => &mut config.api_server.extra_args,
            "kube-controller-manager" => &mut config.controller_manager.extra_args,
            "kube-scheduler" => &mut config.scheduler.extra_args,
            "kubelet" => &mut settings.node.kubelet_extra_args,
            "keelson-network" => &mut keelson.network.extra_args,
            "cluster-dns" => &mut keelson.dns.extra_args,
            "kube-proxy" => &mut keelson.proxy.extra_args,
            _ => continue,
        };
        *extra = found.iter().filter(|arg| differs(&arg.name)).cloned().collect();
    }
    Ok(())
}

/// Carries over what 0.1 kept only on the node: component flags, and the kubelet's own settings and cgroup driver.
pub fn keep_local_settings(old: &Settings, new: &mut Settings) -> anyhow::Result<()> {
    if new.cluster.agentless {
        new.cluster = Cluster {
            kubelet: new.cluster.kubelet.take(),
            ..old.cluster.clone()
        };
    }
    let shared = objects::kubelet_configuration(new)?;
    let mut own: Map<String, Value> = yaml::parse(&files::read(&old.layout.kubelet_config())?)?;
    own.retain(|key, value| shared[key] != *value);
    new.node.kubelet = Some(own.into());
    Ok(())
}

/// Whether kubelets have the add-ons' rights. It reads the binding that [`revoke_when_unused`] changes last.
pub async fn rights_are_shared(client: &Client) -> anyhow::Result<bool> {
    let binding = Api::<RoleBinding>::namespaced(client.clone(), "kube-system")
        .get_opt(addons::DNS.group)
        .await?;
    Ok(binding
        .and_then(|binding| binding.subjects)
        .unwrap_or_default()
        .iter()
        .any(|subject| subject.name == "system:nodes"))
}

/// Another node that has no agent yet.
async fn node_without_agent(client: &Client, settings: &Settings) -> anyhow::Result<Option<String>> {
    let nodes = Api::<NodeObject>::all(client.clone())
        .list(&ListParams::default())
        .await?;
    Ok(nodes
        .iter()
        .filter(|node| Report::of(node).is_none())
        .map(ResourceExt::name_any)
        .find(|name| *name != settings.node.name))
}

/// Waits until every node is upgraded, then takes the add-ons' rights from kubelets. Returns only on error.
pub async fn revoke_when_unused(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    revoke_shared(client, settings).await?;
    std::future::pending().await
}

/// As [`revoke_when_unused`], but returns once kubelets lack those rights.
pub(crate) async fn revoke_shared(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    if rights_are_shared(client).await? {
        while let Some(name) = node_without_agent(client, settings).await? {
            let mut versions = watch_object(Api::<NodeObject>::all(client.clone()), &name);
            while versions
                .try_next()
                .await?
                .flatten()
                .is_some_and(|node| Report::of(&node).is_none())
            {}
        }
        for addon in addons::ALL {
            api::maintain(client, &rbac::addon_rules(addon, false)).await?;
        }
        tracing::info!("all nodes are upgraded; revoked the add-ons' rights from kubelets");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopts_a_worker_with_its_flags_and_cgroup_driver() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        assert!(adopt(&layout).unwrap().is_none());
        let unit = "ExecStart=/old/kubelet \\\n --hostname-override=w \\\n --node-ip=192.0.2.9 \
            --node-labels=a=b $EXTRA\n";
        files::write_public(&unit_file(&layout, "kubelet"), unit).unwrap();
        files::write_public(
            &layout.kubelet_config(),
            "cgroupDriver: cgroupfs\nhealthzPort: 10248",
        )
        .unwrap();
        files::write_public(
            &layout.conf("kubelet"),
            &crate::certificates::kubeconfig::cluster_only("https://api.example:443", ""),
        )
        .unwrap();
        let old = adopt(&layout).unwrap().unwrap();
        assert_eq!(old.endpoint(), "api.example:443");
        assert_eq!(old.node.kubelet_extra_args, [Arg::new("node-labels", "a=b")]);
        let mut new = old.clone();
        keep_local_settings(&old, &mut new).unwrap();
        assert_eq!(
            new.node.kubelet,
            Some(serde_json::json!({"cgroupDriver": "cgroupfs"}))
        );
    }
}
