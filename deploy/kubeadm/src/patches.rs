//! `--patches`: files named `TARGET[SUFFIX][+TYPE].{yaml,json}`.
//!
//! A control plane unit is patched as if it were upstream's static Pod. Its command, arguments and environment
//! are taken from the result; other changes are reported as having no effect.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use keelson_schema::{patch, types};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::configuration::take;
use crate::files;
use crate::units::Unit;

pub const KUBELET: &str = "kubeletconfiguration";
const TARGETS: [&str; 5] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    KUBELET,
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
            crate::phases::warn(format!(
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
        let bodies = crate::configuration::read_documents(&path)?;
        patches.extend(bodies.into_iter().map(|body| Patch {
            target: (*target).to_owned(),
            kind,
            body,
        }));
    }
    Ok(patches)
}

/// Applies the patches for one target.
pub fn apply(patches: &[Patch], target: &str, mut object: Value) -> anyhow::Result<Value> {
    for Patch { kind, body, .. } in patches.iter().filter(|patch| patch.target == target) {
        object = match (kind, types::of("", "v1", "Pod")) {
            (Kind::Json, _) => patch::json_patch(&object, body),
            (Kind::Strategic, Some(pod)) if target != KUBELET => patch::strategic_merge(&object, body, pod),
            _ => patch::merge_patch(&object, body),
        }
        .with_context(|| format!("apply a patch to {target}"))?;
    }
    Ok(object)
}

/// Patches a unit. Returns whether every change could be carried over.
pub fn apply_to_unit(patches: &[Patch], unit: &mut Unit) -> anyhow::Result<bool> {
    let name = if unit.name == "kube-store" {
        "etcd"
    } else {
        unit.name
    };
    let pod = |container: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}});
    let mut patched = apply(
        patches,
        name,
        pod(json!({"name": name, "command": unit.command, "env": unit.environment})),
    )?;
    ensure!(
        patched["spec"]["containers"][0]["name"] == name,
        "a patch for {name} adds or renames a container"
    );
    let mut field =
        |key| take(&mut patched, &format!("/spec/containers/0/{key}")).unwrap_or_else(|| json!([]));
    let (command, args, environment): (Vec<String>, Vec<String>, _) =
        serde_json::from_value(json!([field("command"), field("args"), field("env")]))
            .with_context(|| format!("invalid patch for {name}"))?;
    unit.command.truncate(1);
    unit.command.extend(command.into_iter().skip(1).chain(args));
    unit.environment = environment;
    Ok(patched == pod(json!({"name": name})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_patches_change_flags_and_environment() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write(
            "etcd0+json.yaml",
            "- {op: add, path: /spec/containers/0/command/-, value: --x=1}",
        );
        write(
            "etcd1.yaml",
            "spec: {containers: [{name: etcd, env: [{name: A, value: b}]}]}",
        );
        let mut unit = Unit {
            name: "kube-store",
            command: vec!["/bin/store".into()],
            ..Unit::default()
        };
        assert!(apply_to_unit(&read(dir.path()).unwrap(), &mut unit).unwrap());
        assert_eq!(unit.command, ["/bin/store", "--x=1"]);
        assert_eq!(unit.environment[0].value, "b");
        write("etcd2.yaml", "spec: {priority: 1}");
        assert!(!apply_to_unit(&read(dir.path()).unwrap(), &mut unit).unwrap());
    }
}
