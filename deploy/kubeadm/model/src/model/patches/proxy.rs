//! Translates a patched copy of upstream's kube-proxy DaemonSet into flags for the unit.

use serde_json::{Value, json};

use crate::model::configuration::{Arg, merge_flags, split_flags, take};

pub(super) const TARGET: &str = "kubeproxydaemonset";
const NAME: &str = "kube-proxy";
const COMMAND: [&str; 3] = [
    "/usr/local/bin/kube-proxy",
    "--config=/var/lib/kube-proxy/config.conf",
    "--hostname-override=$(NODE_NAME)",
];

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Error {
    #[error("a patch for {TARGET} removes or renames the container {NAME}")]
    NoContainer,
    #[error("a patch for {TARGET} has a command or args that are not a list of strings")]
    NotStrings,
    #[error("a patch for {TARGET} has the argument {0:?}, which is not a flag")]
    NotAFlag(String),
    #[error(
        "a patch for {TARGET} uses a variable in --{0}, but kube-proxy runs in no pod: give the value itself"
    )]
    Variable(String),
}

/// The object that users write their patches for.
pub(super) fn daemon_set() -> Value {
    let labels = json!({"k8s-app": NAME});
    let container = json!({
        "name": NAME, "image": NAME, "imagePullPolicy": "IfNotPresent", "command": COMMAND,
        "resources": {}, "securityContext": {"privileged": true},
        "env": [{"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "volumeMounts": [
            {"name": NAME, "mountPath": "/var/lib/kube-proxy"},
            {"name": "xtables-lock", "mountPath": "/run/xtables.lock"},
            {"name": "lib-modules", "mountPath": "/lib/modules", "readOnly": true},
        ],
    });
    let pod = json!({
        "containers": [container], "hostNetwork": true, "nodeSelector": {"kubernetes.io/os": "linux"},
        "priorityClassName": "system-node-critical", "serviceAccountName": NAME,
        "tolerations": [{"operator": "Exists"}],
        "volumes": [
            {"name": NAME, "configMap": {"name": NAME}},
            {"name": "xtables-lock", "hostPath": {"path": "/run/xtables.lock", "type": "FileOrCreate"}},
            {"name": "lib-modules", "hostPath": {"path": "/lib/modules"}},
        ],
    });
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": NAME, "namespace": "kube-system", "labels": labels},
        "spec": {
            "selector": {"matchLabels": labels}, "updateStrategy": {"type": "RollingUpdate"},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    })
}

/// Merges the added flags into `extra` by name. Returns whether they were the only change.
pub(super) fn take_flags(mut patched: Value, extra: &mut Vec<Arg>) -> Result<bool, Error> {
    let containers = patched
        .pointer_mut("/spec/template/spec/containers")
        .and_then(Value::as_array_mut);
    let container = containers
        .into_iter()
        .flatten()
        .find(|container| container["name"] == NAME)
        .ok_or(Error::NoContainer)?;
    let lists = ["/command", "/args"].map(|field| take(container, field).unwrap_or_else(|| json!([])));
    let lists: [Vec<String>; 2] = serde_json::from_value(json!(lists)).map_err(|_| Error::NotStrings)?;
    container["command"] = json!(COMMAND);
    let words = lists[0].iter().skip(1).chain(&lists[1]).map(String::as_str);
    let (kept, added): (Vec<_>, Vec<_>) = words.partition(|word| COMMAND[1..].contains(word));
    let added = split_flags(added).into_iter().map(checked);
    merge_flags(extra, added.collect::<Result<_, _>>()?);
    let keeps_command = lists[0].first().is_some_and(|program| program == COMMAND[0]) && kept == COMMAND[1..];
    Ok(keeps_command && patched == daemon_set())
}

fn checked((word, flag): (&str, Arg)) -> Result<Arg, Error> {
    if !word.starts_with('-') || flag.name.is_empty() {
        Err(Error::NotAFlag(word.to_owned()))
    } else if flag.value.contains("$(") {
        Err(Error::Variable(flag.name))
    } else {
        Ok(flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_or_refuses_what_the_unit_cannot_do() {
        for (field, value, expected) in [
            ("args", json!(["-v=2"]), Ok(true)),
            ("image", json!("other"), Ok(false)),
            ("command", json!(COMMAND[..2]), Ok(false)),
            ("name", json!("other"), Err(Error::NoContainer)),
            ("args", json!("--v=2"), Err(Error::NotStrings)),
            ("args", json!(["--v", "2"]), Ok(true)),
            ("args", json!(["--v=2", "3"]), Err(Error::NotAFlag("3".into()))),
            ("args", json!(["--"]), Err(Error::NotAFlag("--".into()))),
            (
                "args",
                json!(["--bind-address=$(IP)"]),
                Err(Error::Variable("bind-address".into())),
            ),
        ] {
            let mut patched = daemon_set();
            patched["spec"]["template"]["spec"]["containers"][0][field] = value.clone();
            assert_eq!(take_flags(patched, &mut Vec::new()), expected, "{field}: {value}");
        }
    }
}
