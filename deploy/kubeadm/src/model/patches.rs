//! `--patches`: files named `TARGET[SUFFIX][+TYPE].{yaml,json}`.
//!
//! A control plane unit is patched as if it were upstream's static Pod. Its command, arguments and environment
//! are taken from the result; other changes are reported as having no effect.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use keelson_schema::{patch, types};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::io::files;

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

impl Patch {
    /// Appends arguments to the command of a control plane component.
    pub(crate) fn adding_arguments(target: &str, arguments: &[String]) -> Self {
        let body = serde_json::json!([{"op": "add", "path": "/spec/containers/0/args", "value": arguments}]);
        Self {
            target: target.to_owned(),
            kind: Kind::Json,
            body,
        }
    }

    /// Appends variables to the environment of a control plane component.
    pub(crate) fn adding_variables(target: &str, variables: &[super::configuration::Arg]) -> Self {
        let add = |variable| serde_json::json!({"op": "add", "path": "/spec/containers/0/env/-", "value": variable});
        Self {
            target: target.to_owned(),
            kind: Kind::Json,
            body: variables.iter().map(add).collect(),
        }
    }

    /// A merge patch of the KubeletConfiguration.
    pub(crate) fn for_kubelet(body: Value) -> Self {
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
pub(crate) fn update(recorded: &mut Vec<Patch>, dir: &Path, replace: bool) -> anyhow::Result<()> {
    let given = read(dir)?;
    recorded.retain(|old| !replace && given.iter().all(|new| new.target != old.target));
    recorded.extend(given);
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
pub(crate) fn flag<'a>(patches: &'a [Patch], target: &str, name: &str) -> Option<&'a str> {
    let own = patches.iter().filter(|patch| patch.target == target);
    let mut arguments = own
        .filter_map(|patch| patch.body[0]["value"].as_array())
        .flatten()
        .rev();
    arguments.find_map(|argument| argument.as_str()?.strip_prefix(&format!("--{name}=")))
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
