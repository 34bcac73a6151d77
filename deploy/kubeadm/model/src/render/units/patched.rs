//! Applying `--patches` to a control plane unit, as if it were upstream's static Pod.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::Unit;
use crate::model::configuration::take;
use crate::model::patches::{Patch, apply};

/// Patches a unit. Returns whether every change could be carried over.
pub fn apply_to_unit(patches: &[Patch], unit: &mut Unit) -> anyhow::Result<bool> {
    let name = if unit.name == "kube-store" {
        "etcd"
    } else {
        unit.name
    };
    let pod = |container: Value| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"containers": [container]}})
    };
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
    use crate::model::patches::read;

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
