//! Derives Keelson's settings from upstream's static pods and kubelet. Pure.
//!
//! The manifests count, not `kubeadm-config`, because operators edit them by hand.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use k8s_openapi::api::core::v1::{Container, Node as NodeObject, PodSpec};
use kube::ResourceExt;
use serde_json::{Map, Value};

use super::ETCD;
use super::findings::Findings;
use super::installation::{Installation, container_flags};
use crate::model::configuration::{
    Arg, ClusterConfiguration, Component, Volume, flag_value, parse_flags, with_extra_args,
};
use crate::model::patches::Patch;
use crate::model::settings::{Node, Settings};
use crate::model::store;
use crate::render::{objects, units};

/// Upstream mounts these host paths, which a unit sees anyway.
const STANDARD_VOLUMES: [&str; 12] = [
    "ca-certs",
    "etc-ca-certificates",
    "etc-pki",
    "etc-pki-ca-trust",
    "etc-pki-tls-certs",
    "etcd-certs",
    "etcd-data",
    "flexvolume-dir",
    "k8s-certs",
    "kubeconfig",
    "usr-local-share-ca-certificates",
    "usr-share-ca-certificates",
];
/// They identify etcd's member, and kube-store's is a new one.
const MEMBER_FLAGS: [&str; 5] = [
    "name",
    "data-dir",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
];
/// Keelson's unit sets them itself, or the runtime decides.
const REPLACED_KUBELET_FLAGS: [&str; 6] = [
    "bootstrap-kubeconfig",
    "config",
    "container-runtime-endpoint",
    "hostname-override",
    "kubeconfig",
    "pod-infra-container-image",
];

/// The node's own settings, apart from its KubeletConfiguration.
pub(super) fn node(found: &Installation, object: &NodeObject) -> anyhow::Result<Node> {
    let addresses = keelson_rules::node_addresses::routing_ips(object);
    let first = *addresses
        .first()
        .context("the Node has no InternalIP or ExternalIP")?;
    let mut node = Node {
        name: object.name_any(),
        address: first,
        second_address: addresses.get(1).copied(),
        cri_socket: found
            .kubelet_setting("container-runtime-endpoint", "containerRuntimeEndpoint")
            .unwrap_or("unix:///run/containerd/containerd.sock")
            .to_owned(),
        kubelet_extra_args: found.kubelet_flags.clone(),
        ..Node::default()
    };
    node.kubelet_extra_args.retain(|arg| {
        !REPLACED_KUBELET_FLAGS.contains(&arg.name.as_str()) && !found.default_file_flags.contains(arg)
    });
    if let Some((_, container)) = main_container(found, "kube-apiserver") {
        let flags = container_flags(container);
        node.control_plane = true;
        node.address = flag_value(&flags, "advertise-address")
            .map_or(Ok(first), str::parse)
            .context("invalid --advertise-address")?;
        node.bind_port = flag_value(&flags, "secure-port")
            .map_or(Ok(node.bind_port), str::parse)
            .context("invalid --secure-port")?;
    }
    if node.address != first && flag_value(&found.kubelet_flags, "node-ip").is_none() {
        let own = Vec::from_iter(
            [first]
                .iter()
                .chain(&node.second_address)
                .map(ToString::to_string),
        );
        node.kubelet_extra_args.push(Arg::new("node-ip", own.join(",")));
    }
    Ok(node)
}

/// The fields in which the node's KubeletConfiguration differs from the cluster's.
pub(super) fn kubelet_overrides(found: &Installation, settings: &Settings) -> anyhow::Result<Option<Value>> {
    let mut shared = objects::kubelet_configuration(settings)?;
    if let Some(fields) = shared.as_object_mut() {
        fields.retain(|key, _| !["apiVersion", "kind", "podLogsDir"].contains(&key.as_str()));
    }
    Ok(difference(&shared, &found.kubelet_config))
}

/// The merge patch from `old` to `new`, if they differ.
fn difference(old: &Value, new: &Value) -> Option<Value> {
    match (old, new) {
        _ if old == new => None,
        (Value::Object(a), Value::Object(b)) => {
            let changed = a
                .keys()
                .chain(b.keys())
                .filter_map(|key| Some((key.clone(), difference(&old[key], &new[key])?)));
            Some(Map::from_iter(changed).into())
        }
        _ => Some(new.clone()),
    }
}

fn main_container<'a>(found: &'a Installation, name: &str) -> Option<(&'a PodSpec, &'a Container)> {
    let spec = found.pod(name)?.spec.as_ref()?;
    Some((
        spec,
        spec.containers.iter().find(|container| container.name == name)?,
    ))
}

/// Gives a control node's settings the additions of its manifests. On all but the first, they must be the cluster's.
pub(super) fn control_plane(
    found: &Installation,
    settings: &mut Settings,
    is_first: bool,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let mut plain = settings.clone();
    let published = units::CONTROL_PLANE
        .map(|unit| replace_additions(&mut plain.cluster.config, unit, Component::default()));
    let generated = units::of(&plain)?;
    for (unit, published) in units::CONTROL_PLANE.into_iter().zip(published) {
        let Some(generated) = generated.iter().find(|one| one.name == unit) else {
            continue;
        };
        let name = if unit == "kube-store" { ETCD } else { unit };
        let (spec, container) =
            main_container(found, name).with_context(|| format!("there is no static pod {name}"))?;
        let mut own = additions(
            spec,
            container,
            &parse_flags(generated.command.iter().skip(1)),
            findings,
        );
        let address = settings.node.address.to_string();
        let is_local = |arg: &mut Arg| {
            (arg.name == "bind-address" || arg.name.ends_with("-urls")) && arg.value.contains(&address)
                || store::TLS_FLAGS.contains(&&*arg.name)
        };
        let local = Vec::from_iter(own.extra_args.extract_if(.., is_local));
        settings.node.patches.extend(
            (!local.is_empty()).then(|| Patch::adding_arguments(name, &with_extra_args(Vec::new(), &local))),
        );
        settings
            .node
            .patches
            .extend(take_variables(name, &mut own, &published, findings));
        if name == ETCD {
            check_etcd(spec, container, &own, &plain.store_dir(), findings);
        }
        if is_first {
            replace_additions(&mut settings.cluster.config, unit, own);
        } else if let differing @ [_, ..] = &differences(&own, &published)[..] {
            findings.block(
                "ManifestsDiffer",
                format!(
                    "{name} differs from that of the first adopted node, whose settings would apply, in {}",
                    differing.join(", ")
                ),
            );
        }
    }
    Ok(())
}

/// Every node can read the cluster's settings, so variables that these do not have yet become a patch of this node.
fn take_variables(
    name: &str,
    own: &mut Component,
    published: &Component,
    findings: &mut Findings,
) -> Option<Patch> {
    let local = Vec::from_iter(
        own.extra_envs
            .extract_if(.., |variable| !published.extra_envs.contains(variable)),
    );
    for variable in &local {
        findings.change(format!(
            "{name}: ${} stays on this node; control nodes that join later do not get it",
            variable.name
        ));
    }
    (!local.is_empty()).then(|| Patch::adding_variables(name, &local))
}

/// Returns the previous additions of a unit.
fn replace_additions(config: &mut ClusterConfiguration, unit: &str, mut other: Component) -> Component {
    use std::mem::swap;
    let (api, store) = (&mut config.api_server, &mut config.etcd.local);
    match unit {
        "kube-controller-manager" => swap(&mut config.controller_manager, &mut other),
        "kube-scheduler" => swap(&mut config.scheduler, &mut other),
        "kube-apiserver" => {
            swap(&mut api.extra_args, &mut other.extra_args);
            swap(&mut api.extra_envs, &mut other.extra_envs);
            swap(&mut api.extra_volumes, &mut other.extra_volumes);
        }
        _ => {
            swap(&mut store.extra_args, &mut other.extra_args);
            swap(&mut store.extra_envs, &mut other.extra_envs);
        }
    }
    other
}

/// Names only, because values may be secret.
fn differences(a: &Component, b: &Component) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (a, b) in [(a, b), (b, a)] {
        names.extend(
            a.extra_args
                .iter()
                .filter(|arg| !b.extra_args.contains(arg))
                .map(|arg| format!("--{}", arg.name)),
        );
        names.extend(
            a.extra_envs
                .iter()
                .filter(|arg| !b.extra_envs.contains(arg))
                .map(|arg| format!("${}", arg.name)),
        );
        names.extend(
            a.extra_volumes
                .iter()
                .filter(|one| !b.extra_volumes.contains(one))
                .map(|one| one.mount_path.clone()),
        );
    }
    names.into_iter().collect()
}

/// What a static pod has beyond a unit with the `generated` flags.
fn additions(spec: &PodSpec, container: &Container, generated: &[Arg], findings: &mut Findings) -> Component {
    let name = &container.name;
    let mut refuse = |what: String| {
        findings.block(
            "StaticPod",
            format!("{name} has {what}, which its unit would lack"),
        )
    };
    for other in spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
        .filter(|other| other.name != *name)
    {
        refuse(format!("the container {}", other.name));
    }
    if spec.host_aliases.is_some() {
        refuse("hostAliases".to_owned());
    }
    let mut own = Component::default();
    for variable in container.env.iter().flatten() {
        match &variable.value_from {
            Some(_) => refuse(format!("the computed variable {}", variable.name)),
            None => own.extra_envs.push(Arg::new(
                variable.name.clone(),
                variable.value.clone().unwrap_or_default(),
            )),
        }
    }
    // A standard mount is needed if another directory is mounted over its parent.
    let is_visible = |inner: &Volume| {
        volumes(spec, container)
            .filter_map(|(_, volume)| volume)
            .all(|outer| {
                outer.host_path == outer.mount_path
                    || !Path::new(&inner.mount_path).starts_with(&outer.mount_path)
            })
    };
    for (volume_name, volume) in volumes(spec, container) {
        match volume {
            Some(volume) if STANDARD_VOLUMES.contains(&volume_name) && is_visible(&volume) => {}
            Some(volume) => own.extra_volumes.push(volume),
            None => refuse(format!("the volume {volume_name}")),
        }
    }
    let flags = container_flags(container);
    for arg in flags.iter().filter(|arg| arg.value.contains("$(")) {
        refuse(format!("a variable in --{}", arg.name));
    }
    if container
        .resources
        .as_ref()
        .is_some_and(|resources| resources.limits.is_some())
    {
        findings.change(format!(
            "{name}: its resource limits are dropped; set them in a systemd drop-in"
        ));
    }
    own.extra_args = extra_flags(name, &flags, generated, findings);
    own
}

fn extra_flags(component: &str, flags: &[Arg], generated: &[Arg], findings: &mut Findings) -> Vec<Arg> {
    let values =
        |list: &[Arg], name: &str| Vec::from_iter(list.iter().filter(|arg| arg.name == name).cloned());
    // The operator's file stays the operator's, even at the path of the one that kubeadm would manage.
    let is_encryption = |arg: &Arg| arg.name.starts_with("encryption-provider-config");
    let mut extra = flags.to_vec();
    extra.retain(|arg| is_encryption(arg) || values(flags, &arg.name) != values(generated, &arg.name));
    extra.retain(|arg| component != ETCD || !MEMBER_FLAGS.contains(&arg.name.as_str()));
    for arg in generated
        .iter()
        .filter(|arg| !is_encryption(arg) && flag_value(flags, &arg.name).is_none())
    {
        match arg.name.as_str() {
            "allocate-node-cidrs" | "allow-privileged" | "enable-bootstrap-token-auth" => extra.push(Arg {
                value: "false".to_owned(),
                ..arg.clone()
            }),
            name => findings.change(format!("{component}: gains --{name}={}", arg.value)),
        }
    }
    extra
}

/// Each mount by name, with its host path if it has one.
fn volumes<'a>(
    spec: &'a PodSpec,
    container: &'a Container,
) -> impl Iterator<Item = (&'a str, Option<Volume>)> {
    container.volume_mounts.iter().flatten().map(|mount| {
        let source = spec
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == mount.name);
        let host = source
            .and_then(|volume| volume.host_path.as_ref())
            .filter(|_| mount.sub_path.is_none());
        let volume = host.map(|host| Volume {
            name: mount.name.clone(),
            host_path: host.path.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: mount.read_only.unwrap_or(false),
            path_type: host.type_.clone().filter(|kind| !kind.is_empty()),
        });
        (mount.name.as_str(), volume)
    })
}

fn check_etcd(
    spec: &PodSpec,
    container: &Container,
    own: &Component,
    store_dir: &Path,
    findings: &mut Findings,
) {
    let flags = container_flags(container);
    let is_mounted = volumes(spec, container)
        .filter_map(|(_, volume)| volume)
        .any(|volume| Path::new(&volume.host_path) == store_dir);
    let is_standard = flag_value(&flags, "data-dir").map(Path::new) == Some(store_dir)
        && flag_value(&flags, "wal-dir").is_none();
    if !is_mounted || !is_standard || !own.extra_volumes.is_empty() {
        findings.block(
            "EtcdDirectory",
            format!(
                "etcd uses other directories than {}, which etcd.local.dataDir in kubeadm-config names",
                store_dir.display()
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn extra(flags: &[&str], generated: &[&str]) -> (Vec<String>, Vec<String>) {
        let mut findings = Findings::default();
        let extra = extra_flags(
            "kube-apiserver",
            &parse_flags(flags),
            &parse_flags(generated),
            &mut findings,
        );
        (with_extra_args(Vec::new(), &extra), findings.changes)
    }

    #[test]
    fn keeps_every_value_of_a_repeated_flag_in_order() {
        let (extra, _) = extra(
            &["--issuer=new", "--issuer=usual", "--port=1"],
            &["--issuer=usual", "--port=1"],
        );
        assert_eq!(extra, ["--issuer=new", "--issuer=usual"]);
    }

    #[test]
    fn leaves_the_encryption_file_to_the_operator() {
        let flags = ["--encryption-provider-config=/etc/kubernetes/pki/encryption.yaml"];
        assert_eq!(extra(&flags, &flags).0, flags);
    }

    #[test]
    fn keeps_removed_switches_off_and_reports_other_new_flags() {
        let (extra, changes) = extra(&[], &["--allow-privileged=true", "--port=1"]);
        assert_eq!(extra, ["--allow-privileged=false"]);
        assert_eq!(changes, ["kube-apiserver: gains --port=1"]);
    }

    #[test]
    fn blocks_on_what_a_unit_cannot_have() {
        let spec: PodSpec = serde_json::from_value(json!({
            "containers": [{
                "name": "kube-apiserver", "command": ["kube-apiserver", "--a=$(IP)"],
                "env": [{"name": "IP", "valueFrom": {}}, {"name": "A", "value": "b"}],
                "volumeMounts": [{"name": "socket", "mountPath": "/s"}, {"name": "audit", "mountPath": "/a"}],
            }, {"name": "kms"}],
            "volumes": [{"name": "socket", "emptyDir": {}}, {"name": "audit", "hostPath": {"path": "/var/a"}}],
        }))
        .unwrap();
        let mut findings = Findings::default();
        let own = additions(&spec, &spec.containers[0], &[], &mut findings);
        assert_eq!(findings.blockers["StaticPod"].1, 4, "{findings:?}");
        assert_eq!(differences(&own, &Component::default()), ["$A", "--a", "/a"]);
    }

    #[test]
    fn keeps_environment_values_out_of_the_cluster_settings() {
        let pod = |name: &str| {
            let container =
                json!({"name": name, "env": [{"name": "HTTPS_PROXY", "value": "http://a:hunter2@proxy"}]});
            let pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap();
            (name.to_owned(), (name.into(), pod))
        };
        let found = Installation {
            kubelet_flags: Vec::new(),
            default_file_flags: Vec::new(),
            kubelet_config: json!({}),
            drop_ins: Vec::new(),
            static_pods: [
                ETCD,
                "kube-apiserver",
                "kube-controller-manager",
                "kube-scheduler",
            ]
            .map(pod)
            .into(),
        };
        let (mut settings, mut findings) = (crate::testing::sample(), Findings::default());
        control_plane(&found, &mut settings, true, &mut findings).unwrap();
        assert!(!format!("{} {findings:?}", json!(settings.cluster)).contains("hunter2"));
        let rendered: String = units::of(&settings).unwrap().iter().map(units::render).collect();
        assert_eq!(rendered.matches("hunter2").count(), 4);
    }

    #[test]
    fn difference_removes_fields_that_the_node_lacks() {
        let (shared, own) = (
            json!({"a": 1, "b": {"c": 2, "d": 3}}),
            json!({"a": 1, "b": {"c": 2}, "e": 4}),
        );
        assert_eq!(difference(&shared, &own), Some(json!({"b": {"d": null}, "e": 4})));
        assert_eq!(difference(&own, &own), None);
    }
}
