//! Chooses the SELinux label with which a claim is mounted, which spares the runtime from relabelling every file.

use crate::rules::pod;
use k8s_openapi::api::core::v1::{Pod, SELinuxOptions};
use std::collections::BTreeSet;
use std::fs;

const DEFAULT_FILE_CONTEXT: &str = "system_u:object_r:container_file_t:s0";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("the volume is used with more than one SELinux label in the pod: {}", .0.join(" and "))]
    Several(Vec<String>),
    #[error("invalid SELinux label {0:?}")]
    Invalid(String),
}

/// The policy's label for the files of containers.
pub(super) fn file_context() -> String {
    let setting = |path: &str, key: &str| {
        let text = fs::read_to_string(path).ok()?;
        let mut pairs = text.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
        Some(value.trim().trim_matches('"').to_owned())
    };
    setting("/etc/selinux/config", "SELINUXTYPE")
        .and_then(|policy| setting(&format!("/etc/selinux/{policy}/contexts/lxc_contexts"), "file"))
        .unwrap_or_else(|| DEFAULT_FILE_CONTEXT.into())
}

/// The label for these volumes of a pod. It is empty if the pod asks for relabelling, or leaves its level to the runtime.
pub(super) fn of(pod: &Pod, volumes: &[&str], file_context: &str) -> Result<String, Error> {
    let own = pod::spec(pod).security_context.clone().unwrap_or_default();
    if own.se_linux_change_policy.as_deref() == Some("Recursive") {
        return Ok(String::new());
    }
    let (volumes, mut labels) = (BTreeSet::from_iter(volumes.iter().copied()), BTreeSet::new());
    for container in pod::workload_containers(pod) {
        let mut mounts = container.volume_mounts.iter().flatten();
        let options = container
            .security_context
            .as_ref()
            .and_then(|it| it.se_linux_options.as_ref());
        if mounts.any(|mount| volumes.contains(mount.name.as_str())) {
            let options = options.or(own.se_linux_options.as_ref());
            labels.extend(options.and_then(|options| file_label(options, file_context)));
        }
    }
    if labels.len() > 1 {
        return Err(Error::Several(labels.into_iter().collect()));
    }
    let label = labels.pop_first().unwrap_or_default();
    // A quote would let the pod add mount options.
    match label
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_.,:-".contains(c))
    {
        true => Ok(label),
        false => Err(Error::Invalid(label)),
    }
}

/// Files take the user and the level of the process, but not its role and type.
fn file_label(options: &SELinuxOptions, file_context: &str) -> Option<String> {
    let level = options.level.as_deref().filter(|level| !level.is_empty())?;
    let mut fields = file_context.split(':');
    let (default_user, role, kind) = (fields.next()?, fields.next()?, fields.next()?);
    let user = options.user.as_deref().filter(|user| !user.is_empty());
    Some(format!("{}:{role}:{kind}:{level}", user.unwrap_or(default_user)))
}

/// The mount option for a label, if there is one.
pub(super) fn option(label: &str) -> Option<String> {
    (!label.is_empty()).then(|| format!("context=\"{label}\""))
}

/// The label in a list of mount options. One with a comma is quoted.
pub(super) fn in_options(options: &str) -> Option<&str> {
    let rest = options
        .strip_prefix("context=")
        .or_else(|| Some(options.split_once(",context=")?.1))?;
    match rest.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => rest.split(',').next(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn label(own: Value, containers: &[(&str, Value)]) -> Result<String, Error> {
        let containers = containers.iter().map(|(volume, options)| {
            let mounts = json!([{"name": volume, "mountPath": "/v"}]);
            json!({"name": "c", "volumeMounts": mounts, "securityContext": {"seLinuxOptions": options}})
        });
        let spec = json!({"securityContext": own, "containers": Vec::from_iter(containers)});
        let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        of(&pod, &["data"], "u:r:file_t:s0")
    }

    #[test]
    fn label_follows_the_containers_that_mount_the_volume() {
        let level = |level| json!({"level": level, "type": "spc_t"});
        let own = || json!({"seLinuxOptions": level("s0:c1,c2")});
        let recursive = json!({"seLinuxOptions": level("s0"), "seLinuxChangePolicy": "Recursive"});
        for (own, options, expected) in [
            (own(), json!(null), "u:r:file_t:s0:c1,c2"),
            (own(), json!({"user": "x_u", "level": "s1"}), "x_u:r:file_t:s1"),
            (own(), json!({"type": "spc_t"}), ""),
            (json!(null), json!(null), ""),
            (recursive, level("s1"), ""),
        ] {
            let containers = [("data", options), ("other", level("s9"))];
            assert_eq!(label(own, &containers).as_deref(), Ok(expected));
        }
        let several = label(own(), &[("data", json!(null)), ("data", level("s1"))]);
        assert!(matches!(several, Err(Error::Several(_))), "{several:?}");
        let injected = label(own(), &[("data", level("s0\",dev,x=\""))]);
        assert!(matches!(injected, Err(Error::Invalid(_))), "{injected:?}");
    }

    #[test]
    fn reads_the_label_from_mount_options() {
        assert_eq!(
            in_options(&option("u:r:t:s0:c1,c2").unwrap()),
            Some("u:r:t:s0:c1,c2")
        );
        assert_eq!(in_options("rw,context=u:r:t:s0,relatime"), Some("u:r:t:s0"));
        assert_eq!(in_options("rw,rootcontext=u:r:t:s0,seclabel"), None);
    }
}
