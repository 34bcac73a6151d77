//! `kubeadm adopt plan`: derives the node's settings and lists what would differ. It changes nothing.

use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Node;
use keelson_base::kubeconfig::Kubeconfig;
use keelson_identity::certificates::Subject;
use kube::{Api, Client};

use super::findings::Findings;
use super::installation::Installation;
use super::{CONTROL_PLANE, ETCD, PHASE, comparison, components, inventory, shared, translate};
use crate::host::store_client::Store;
use crate::host::{certs, proxy_rules, release, services};
use crate::io::files;
use crate::io::output::say;
use crate::model::adoption::{Adoption, LABEL, Shared, Stage};
use crate::model::configuration::{Configuration, validate};
use crate::model::layout::Layout;
use crate::model::patches::Patch;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::model::{encryption, servers};
use crate::operations::{api, cluster};
use crate::phase::preflight;
use crate::render::units;

/// Before 1.31, kubelets hashed containers differently, so that all would restart.
const MINOR_VERSIONS: RangeInclusive<u32> = 31..=keelson_base::version::MINOR;
/// Where Kubespray installs it.
const SHADOWING_KUBEADM: &str = "/usr/local/bin/kubeadm";
const CONNECT_LIMIT: Duration = Duration::from_secs(15);

pub(crate) struct Request {
    pub pod_cidr: Option<String>,
    pub ignored: Vec<String>,
}

/// Prints the plan, and fails on a blocker.
pub(crate) async fn run(request: &Request) -> anyhow::Result<Adoption> {
    let layout = Layout::default();
    ensure!(
        !layout.record().exists(),
        "this machine is already a Keelson node"
    );
    let found = Installation::read(&layout)?;
    let is_control = found.pod("kube-apiserver").is_some();
    let client = api::connect(&layout.conf(if is_control { "admin" } else { "kubelet" }), None).await?;
    let (nodes, name) = (Api::<Node>::all(client.clone()), node_name(&layout)?);
    let node = api::retry(CONNECT_LIMIT, async || Ok(nodes.get(&name).await?))
        .await
        .context("read this machine's Node")?;
    let mut findings = Findings::default();
    let (settings, shared) = derive_settings(&client, &found, &node, request, &mut findings).await?;
    say(
        PHASE,
        format!(
            "{name} is a {}",
            if is_control { "control node" } else { "worker" }
        ),
    );

    check_node(&found, &node, &settings, &mut findings);
    check_installation(&found, &layout, &mut findings)?;
    check_proxy(&settings, &mut findings);
    components::check(&settings, units::ALL, &found.default_file_flags, &mut findings)?;
    let pins_guaranteed_pods = found.kubelet_setting("cpu-manager-policy", "cpuManagerPolicy")
        == Some("static")
        || found.kubelet_setting("memory-manager-policy", "memoryManagerPolicy") == Some("Static");
    inventory::check_node(&client, &name, pins_guaranteed_pods, &mut findings).await?;
    if is_control {
        let local = api::admin_at(&settings, settings.api_address())
            .await?
            .apiserver_version()
            .await;
        check_version(
            "API server",
            &local.context("ask this node's API server")?.git_version,
            &mut findings,
        );
        check_control_node(&settings, &mut findings);
        inventory::check_cluster(&client, &mut findings).await?;
        if shared::nodes(&client, LABEL).await?.is_empty() {
            comparison::check(&client, &settings, &mut findings).await;
        }
    } else {
        let adopted = cluster::listed(&client).await?.unwrap_or_default();
        for other in shared
            .control_nodes
            .iter()
            .filter(|other| !adopted.contains_key(*other))
        {
            findings.block(
                "ControlNodesFirst",
                format!("the control node {other} is not adopted yet"),
            );
        }
    }
    let mut failures = preflight::missing_programs();
    failures.extend(preflight::port_free(servers::ADDRESS.port()));
    failures.extend(crate::phase::system::check(&settings.cluster, None));
    crate::operations::firewall::warn_if_blocked(&settings, &[]);
    findings.report(failures, &request.ignored)?;
    initial_state(&found, settings, shared)
}

/// The name in the kubelet's certificate.
fn node_name(layout: &Layout) -> anyhow::Result<String> {
    let text = certs::embedded_certificate(&layout.conf("kubelet"))?;
    let block = pem::parse(text).context("parse the kubelet's certificate")?;
    let subject = Subject::of_certificate(block.contents()).context("parse the kubelet's certificate")?;
    let name = subject.common_name().strip_prefix("system:node:");
    Ok(name
        .context("the kubelet's certificate names no node")?
        .to_owned())
}

async fn derive_settings(
    client: &Client,
    found: &Installation,
    node: &Node,
    request: &Request,
    findings: &mut Findings,
) -> anyhow::Result<(Settings, Shared)> {
    let node = translate::node(found, node)?;
    let published = shared::fetch(client).await?;
    let is_first = published.is_none();
    ensure!(node.control_plane || !is_first, "adopt the control nodes first");
    let mut shared = match published {
        Some(shared) => shared,
        None => shared::from_upstream(client).await?,
    };
    let subnet = &mut shared.cluster.config.networking.pod_subnet;
    *subnet = subnet.take().or(request.pod_cidr.clone());
    ensure!(
        subnet.is_some(),
        "kubeadm-config has no podSubnet: name the pod network's range with --pod-network-cidr"
    );
    ensure!(
        request.pod_cidr.is_none() || request.pod_cidr == *subnet,
        "--pod-network-cidr differs from the cluster's podSubnet"
    );
    let layout = Layout::new(
        None,
        shared
            .cluster
            .config
            .certificates_dir
            .clone()
            .filter(|_| node.control_plane),
    );
    let mut settings = Settings {
        // Never in place: the unpacked tarball may be deleted.
        bin_dir: release::staged_directory(&layout)?,
        manager: ServiceManager::Systemd,
        cluster: shared.cluster.clone(),
        unfinished: None,
        layout,
        node,
    };
    settings
        .node
        .patches
        .extend(translate::kubelet_overrides(found, &settings)?.map(Patch::for_kubelet));
    if settings.node.control_plane {
        translate::control_plane(found, &mut settings, is_first, findings)?;
        settings.cluster.config.control_plane_endpoint = Some(settings.endpoint());
        shared.cluster.clone_from(&settings.cluster);
    }
    let mut derived = Configuration::default();
    derived.cluster.clone_from(&settings.cluster.config);
    validate::validate(&derived)?;
    Ok((settings, shared))
}

fn check_version(component: &str, version: &str, findings: &mut Findings) {
    let minor = version.split('.').nth(1).and_then(|minor| minor.parse().ok());
    if !minor.is_some_and(|minor| MINOR_VERSIONS.contains(&minor)) {
        let (first, last) = MINOR_VERSIONS.into_inner();
        findings.block(
            "KubernetesVersion",
            format!("the {component} is {version}, but only 1.{first} to 1.{last} can be adopted"),
        );
    }
}

fn check_node(found: &Installation, node: &Node, settings: &Settings, findings: &mut Findings) {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let version = info.map_or("", |info| &info.kubelet_version);
    findings.change(format!(
        "Kubernetes {version} becomes {}",
        keelson_base::version::FULL
    ));
    check_version("kubelet", version, findings);
    if !api::is_ready(node) {
        findings.block("NodeReady", "the node is not Ready");
    }
    for (flag, field, usual) in [
        ("pod-manifest-path", "staticPodPath", settings.layout.manifests()),
        ("root-dir", "", settings.layout.kubelet()),
    ] {
        if let Some(other) = found
            .kubelet_setting(flag, field)
            .filter(|path| Path::new(path) != usual)
        {
            findings.block(
                "KubeletPaths",
                format!("the kubelet uses {other} instead of {}", usual.display()),
            );
        }
    }
    for file in &found.drop_ins {
        findings.change(format!(
            "kubelet: {} is disabled; its flags are kept",
            file.display()
        ));
    }
}

fn check_installation(found: &Installation, layout: &Layout, findings: &mut Findings) -> anyhow::Result<()> {
    let drop_in = layout.kubelet_drop_ins().join("local.conf");
    for (file, keys) in found.extra_unit_settings()? {
        let (file, drop_in) = (file.display(), drop_in.display());
        findings.block(
            "KubeletUnit",
            format!("{file} sets {keys}, which would be lost: move that to {drop_in}"),
        );
    }
    if Path::new(SHADOWING_KUBEADM).exists() {
        findings.change(format!(
            "{SHADOWING_KUBEADM} will hide the package's kubeadm: remove it after 'finish'"
        ));
    }
    Ok(())
}

fn check_proxy(settings: &Settings, findings: &mut Findings) {
    let Some(config) = &settings.cluster.proxy else {
        return;
    };
    findings.change("kube-proxy becomes a systemd unit, and its pod leaves this node");
    if config["mode"] == "ipvs" {
        findings.change(
            "kube-proxy: open connections through IPVS on this node can end once, and endpoints \
             are then chosen at random",
        );
        for program in proxy_rules::ipvs::PROGRAMS {
            if proxy_rules::ipvs::is_in_use() && crate::io::process::find(program).is_none() {
                findings.block(
                    "ProxyMode",
                    format!("{program} is needed to remove kube-proxy's IPVS state: install it"),
                );
            }
        }
    } else if config["mode"] == "iptables" {
        findings.change("kube-proxy: node ports are no longer served on 127.0.0.1");
    }
    if config["mode"] == "ipvs" || config["mode"] == "iptables" {
        findings.change("kube-proxy: its iptables chains are removed, KUBE-FORWARD included");
        if !proxy_rules::has_iptables() {
            findings.block(
                "FileExisting-iptables",
                "iptables is needed to remove kube-proxy's rules: install it",
            );
        }
    }
}

fn check_control_node(settings: &Settings, findings: &mut Findings) {
    findings.change(format!(
        "{} become systemd units: monitoring that selects their pods must use the node's address",
        CONTROL_PLANE.join(", ")
    ));
    findings.change("etcd and the pod network keep running as they are");
    if !settings.layout.pki_file("ca.key").exists() {
        findings.block(
            "ExternalCA",
            "ca.key is missing, and new certificates must be signed",
        );
    }
    let managed = settings.layout.pki_file(encryption::FILE);
    if encryption::is_managed(&settings.cluster) && managed.exists() {
        findings.block(
            "EncryptionFile",
            format!(
                "{} is unused now, but would be used: move it away",
                managed.display()
            ),
        );
    }
    if let Err(error) = Store::of(settings).voters().and_then(|all| all.require_healthy()) {
        findings.block("EtcdHealth", format!("{error:#}"));
    }
}

fn initial_state(found: &Installation, settings: Settings, shared: Shared) -> anyhow::Result<Adoption> {
    let layout = &settings.layout;
    let manifest = |name: &&str| {
        Some((
            (*name).to_owned(),
            found
                .static_pods
                .get(*name)
                .filter(|_| settings.node.control_plane)?
                .0
                .clone(),
        ))
    };
    let drop_in_masks = Vec::from_iter(
        found
            .drop_ins
            .iter()
            .map(|file| layout.kubelet_drop_ins().join(files::name(file))),
    );
    let mut replaced = drop_in_masks.clone();
    replaced.extend(CONTROL_PLANE.iter().filter_map(manifest).map(|(_, path)| path));
    replaced.extend([
        services::unit_file(layout, "kubelet"),
        layout.kubelet_config(),
        layout.proxy_config(),
        layout.conf(crate::model::addons::PROXY.conf),
    ]);
    replaced.extend(encryption::is_managed(&settings.cluster).then(|| layout.pki_file(encryption::FILE)));
    let mode = |path: &Path| Some(path.metadata().ok()?.permissions().mode() & 0o777);
    Ok(Adoption {
        stage: Stage::Preparing,
        kubelet_server: Kubeconfig::load(&layout.conf("kubelet"))?
            .cluster
            .server
            .trim_end_matches('/')
            .to_owned(),
        manifests: CONTROL_PLANE.iter().chain([&ETCD]).filter_map(manifest).collect(),
        replaced: replaced.iter().map(|path| (path.clone(), mode(path))).collect(),
        drop_in_masks,
        settings,
        shared,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_versions_from_1_31_to_its_own() {
        let blockers = |version| {
            let mut findings = Findings::default();
            check_version("API server", version, &mut findings);
            Vec::from_iter(findings.blockers.into_values().flat_map(|(reasons, _)| reasons))
        };
        for version in ["v1.31.0", "v1.36.2", "v1.37.0", "v1.37.3+vendor.1"] {
            assert_eq!(blockers(version), [""; 0], "{version}");
        }
        for version in ["v1.30.14", "v1.38.0", "unknown"] {
            let expected = format!("the API server is {version}, but only 1.31 to 1.37 can be adopted");
            assert_eq!(blockers(version), [expected]);
        }
    }
}
