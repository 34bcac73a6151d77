//! `--patches`: files named `TARGET[SUFFIX][+TYPE].{yaml,json}`.
//!
//! A control plane unit is patched as if it were upstream's static Pod. Its command, arguments and environment
//! are taken from the result; other changes are reported as having no effect. kube-proxy's patches are for the
//! whole cluster, so they become its settings and are not recorded.

mod proxy;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use keelson_schema::{patch, types};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::Cluster;
use crate::io::files;

pub const KUBELET: &str = "kubeletconfiguration";
const TARGETS: [&str; 6] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    KUBELET,
    proxy::TARGET,
];

/// One patch document.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Patch {
    target: String,
    kind: Kind,
    body: Value,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Kind {
    Strategic,
    Merge,
    Json,
}

impl Patch {
    /// Appends arguments to the command of a control plane component.
    #[doc(hidden)]
    pub fn adding_arguments(target: &str, arguments: &[String]) -> Self {
        let body = serde_json::json!([{"op": "add", "path": "/spec/containers/0/args", "value": arguments}]);
        Self {
            target: target.to_owned(),
            kind: Kind::Json,
            body,
        }
    }

    /// Appends variables to the environment of a control plane component.
    #[doc(hidden)]
    pub fn adding_variables(target: &str, variables: &[super::configuration::Arg]) -> Self {
        let add = |variable| serde_json::json!({"op": "add", "path": "/spec/containers/0/env/-", "value": variable});
        Self {
            target: target.to_owned(),
            kind: Kind::Json,
            body: variables.iter().map(add).collect(),
        }
    }

    /// A merge patch of the KubeletConfiguration.
    #[doc(hidden)]
    pub fn for_kubelet(body: Value) -> Self {
        Self {
            target: KUBELET.to_owned(),
            kind: Kind::Merge,
            body,
        }
    }
}

/// Reads a directory's patches in name order.
pub fn read(dir: &Path) -> anyhow::Result<Vec<Patch>> {
    ensure!(
        dir.is_dir(),
        "the patch directory {} does not exist",
        dir.display()
    );
    let mut patches = Vec::new();
    for path in files::entries(dir) {
        let name = files::name(&path);
        let target = TARGETS.iter().find(|target| name.starts_with(**target));
        let (Some(target), Some((stem, "yaml" | "json"))) = (target, name.rsplit_once('.')) else {
            crate::io::output::warn(format!(
                "ignoring patch {name}: expected a .yaml or .json file for one of {TARGETS:?}"
            ));
            continue;
        };
        let kind = match stem.rsplit_once('+').map(|(_, kind)| kind) {
            None | Some("strategic") => Kind::Strategic,
            Some("merge") => Kind::Merge,
            Some("json") => Kind::Json,
            Some(other) => bail!("{name}: unknown patch type {other:?}"),
        };
        let bodies = crate::model::configuration::read_documents(&path)?;
        patches.extend(bodies.into_iter().map(|body| Patch {
            target: (*target).to_owned(),
            kind,
            body,
        }));
    }
    Ok(patches)
}

/// Takes a directory's patches. Unless `replace` is set, a target without any keeps its recorded ones.
/// `cluster` is `None` for a command that changes only this node.
pub fn update(
    recorded: &mut Vec<Patch>,
    cluster: Option<&mut Cluster>,
    dir: &Path,
    replace: bool,
) -> anyhow::Result<()> {
    let (for_proxy, given): (Vec<_>, Vec<_>) = read(dir)?
        .into_iter()
        .partition(|patch| patch.target == proxy::TARGET);
    if !for_proxy.is_empty() {
        update_proxy(cluster, &for_proxy)?;
    }
    recorded.retain(|old| !replace && given.iter().all(|new| new.target != old.target));
    recorded.extend(given);
    Ok(())
}

fn update_proxy(cluster: Option<&mut Cluster>, patches: &[Patch]) -> anyhow::Result<()> {
    let warn = |text| crate::io::output::warn(format!("patches for {} {text}", proxy::TARGET));
    let Some(cluster) = cluster else {
        warn("take effect only in 'kubeadm init' and 'kubeadm upgrade apply'");
        return Ok(());
    };
    let patched = apply(patches, proxy::TARGET, proxy::daemon_set())?;
    if !proxy::take_flags(patched, &mut cluster.keelson.proxy.extra_args)? {
        warn("only add flags; their other changes have no effect on the systemd unit");
    }
    Ok(())
}

/// The patches' documents by target.
pub(crate) fn by_target(patches: &[Patch]) -> Value {
    let of = |target| {
        patches
            .iter()
            .filter(move |patch| patch.target == target)
            .map(|patch| patch.body.clone())
    };
    Value::from_iter(TARGETS.map(|target| (target, Value::from_iter(of(target)))))
}

/// The value that patches in the form of [`Patch::adding_arguments`] give a flag.
pub fn flag<'a>(patches: &'a [Patch], target: &str, name: &str) -> Option<&'a str> {
    let own = patches.iter().filter(|patch| patch.target == target);
    let mut arguments = own
        .filter_map(|patch| patch.body[0]["value"].as_array())
        .flatten()
        .rev();
    arguments.find_map(|argument| argument.as_str()?.strip_prefix(&format!("--{name}=")))
}

/// Applies the patches for one target.
pub fn apply(patches: &[Patch], target: &str, mut object: Value) -> anyhow::Result<Value> {
    let schema = match target {
        KUBELET => None,
        proxy::TARGET => types::of("apps", "v1", "DaemonSet"),
        _ => types::of("", "v1", "Pod"),
    };
    for Patch { kind, body, .. } in patches.iter().filter(|patch| patch.target == target) {
        object = match (kind, schema) {
            (Kind::Json, _) => patch::json_patch(&object, body),
            (Kind::Strategic, Some(schema)) => patch::strategic_merge(&object, body, schema),
            _ => patch::merge_patch(&object, body),
        }
        .with_context(|| format!("apply a patch to {target}"))?;
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::with_extra_args;

    #[test]
    fn proxy_patches_become_flags_of_the_whole_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write(
            "kubeproxydaemonset0.yaml",
            "spec: {template: {spec: {containers: [{name: kube-proxy, args: [--v=4]}]}}}",
        );
        write(
            "kubeproxydaemonset1+json.yaml",
            "- {op: add, path: /spec/template/spec/containers/0/command/-, value: --masquerade-all}",
        );
        let (mut recorded, mut cluster) = (Vec::new(), Cluster::default());
        for _ in 0..2 {
            update(&mut recorded, Some(&mut cluster), dir.path(), false).unwrap();
            let flags = with_extra_args(Vec::new(), &cluster.keelson.proxy.extra_args);
            assert_eq!(flags, ["--masquerade-all=true", "--v=4"]);
        }
        update(&mut recorded, None, dir.path(), false).unwrap();
        assert!(recorded.is_empty());
    }
}
