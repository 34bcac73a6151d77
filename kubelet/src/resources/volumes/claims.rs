//! Resolves a PersistentVolumeClaim to the source of its volume. Pure.

use super::iscsi;
use super::nfs::Export;
use crate::resources::volumes::csi::source::Source;
use crate::rules::pod;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume,
};
use keelson_rules::node_affinity;
use kube::ResourceExt;
use std::collections::HashSet;

/// Why a pod cannot use a claim.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("PVC was not created for this pod")]
    NotOwned,
    #[error("PVC is being deleted")]
    Deleting,
    #[error("PVC is not bound")]
    NotBound,
    #[error("PV {0} is bound to another claim")]
    OtherClaim(String),
    #[error("PV {0}: only csi, nfs, iscsi, hostPath and local volumes are supported by this kubelet")]
    Unsupported(String),
}

/// The claim a volume of a pod names, or has of its own (`ephemeral`).
pub fn name(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod::name(pod), volume.name)),
        _ => None,
    }
}

/// The name of the volume a claim is bound to, if the pod may use it.
pub(crate) fn bound_to<'a>(
    pod: &Pod,
    volume: &Volume,
    claim: &'a PersistentVolumeClaim,
) -> Result<&'a str, Error> {
    let owners = claim.metadata.owner_references.iter().flatten();
    let is_own = owners.into_iter().any(|owner| owner.uid == pod::uid(pod));
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    if volume.ephemeral.is_some() && !is_own {
        return Err(Error::NotOwned);
    }
    // One that pods use is only marked until they are gone.
    let mut finalizers = claim.metadata.finalizers.iter().flatten();
    let is_protected = finalizers.any(|one| one == "kubernetes.io/pvc-protection");
    if claim.metadata.deletion_timestamp.is_some() && !is_protected {
        return Err(Error::Deleting);
    }
    bound
        .filter(|name| !name.is_empty() && phase == Some("Bound"))
        .ok_or(Error::NotBound)
}

/// The source of a persistent volume.
#[derive(Clone, Debug, PartialEq)]
pub enum Backend {
    /// A directory that is there anyway.
    Directory(HostPathVolumeSource),
    /// Something a CSI driver brings.
    Driver(Box<Source>),
    Nfs(Export),
    Iscsi(Box<iscsi::Source>),
}

/// Where the volume of a claim is; `local` ones must be there already.
pub(crate) fn backend(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    read_only: bool,
) -> Result<Backend, Error> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let spec = volume.spec.clone().unwrap_or_default();
    let of = spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref());
    if of.is_none() || of != claim.metadata.uid.as_deref() {
        return Err(Error::OtherClaim(name.into()));
    }
    if let Some(source) = &spec.nfs {
        return Ok(Backend::Nfs(Export::new(
            source,
            spec.mount_options.unwrap_or_default(),
            read_only,
        )));
    }
    if let Some(source) = Source::persistent(volume, claim, read_only) {
        return Ok(Backend::Driver(Box::new(source)));
    }
    if let Some(source) = iscsi::Source::persistent(volume, read_only) {
        return Ok(Backend::Iscsi(Box::new(source)));
    }
    match (spec.host_path, spec.local) {
        (Some(source), _) => Ok(Backend::Directory(source)),
        (None, Some(source)) => Ok(Backend::Directory(HostPathVolumeSource {
            path: source.path,
            type_: Some(
                if is_block(volume) {
                    "BlockDevice"
                } else {
                    "Directory"
                }
                .into(),
            ),
        })),
        _ => Err(Error::Unsupported(name.into())),
    }
}

/// Whether the node satisfies the volume's `nodeAffinity`.
pub(super) fn is_reachable_from(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    let label = |key: &str| node.labels().get(key).map(String::as_str);
    required.is_none_or(|required| node_affinity::selects(required, &node.name_any(), label))
}

/// Whether only one pod may use the volume.
pub(super) fn is_exclusive(volume: &PersistentVolume) -> bool {
    let mut modes = volume.spec.iter().flat_map(|spec| &spec.access_modes).flatten();
    modes.any(|mode| mode == "ReadWriteOncePod")
}

/// Whether all access modes of the volume allow several nodes at once.
pub(super) fn is_multi_node(volume: &PersistentVolume) -> bool {
    let mut modes = volume.spec.iter().flat_map(|spec| &spec.access_modes).flatten();
    modes.all(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

pub(super) fn mount_options(volume: &PersistentVolume) -> &[String] {
    let options = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.mount_options.as_deref());
    options.unwrap_or_default()
}

/// The group that the volume's annotation gives to the pods that use it.
pub(super) fn group(volume: &PersistentVolume) -> Option<i64> {
    let annotations = volume.metadata.annotations.as_ref()?;
    annotations
        .get("pv.beta.kubernetes.io/gid")?
        .parse::<u32>()
        .ok()
        .map(i64::from)
}

/// Whether the volume is a raw block device.
pub fn is_block(volume: &PersistentVolume) -> bool {
    volume
        .spec
        .as_ref()
        .is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
}

/// Describes the mistake if the pod mounts a block volume or uses a file system as a device.
pub fn mode_mismatch(pod: &Pod, name: &str, is_block: bool) -> Option<String> {
    first_mode_mismatch(pod, [name], is_block)
}

/// [`mode_mismatch`] for the first of several volumes that has one.
pub(super) fn first_mode_mismatch<'a>(
    pod: &Pod,
    names: impl IntoIterator<Item = &'a str>,
    is_block: bool,
) -> Option<String> {
    let workload = pod::workload_containers(pod).map(|c| (&c.volume_mounts, &c.volume_devices));
    let ephemeral = pod::ephemeral_containers(pod)
        .iter()
        .map(|c| (&c.volume_mounts, &c.volume_devices));
    let mut wrong = HashSet::new();
    for (mounts, devices) in workload.chain(ephemeral) {
        match is_block {
            true => wrong.extend(mounts.iter().flatten().map(|mount| mount.name.as_str())),
            false => wrong.extend(devices.iter().flatten().map(|device| device.name.as_str())),
        }
    }
    let name = names.into_iter().find(|name| wrong.contains(name))?;
    let (mode, field) = if is_block {
        ("Block", "volumeMounts")
    } else {
        ("Filesystem", "volumeDevices")
    };
    Some(format!(
        "volume {name} has volumeMode {mode}, but is specified in {field}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn claim(phase: &str, owner: &str) -> PersistentVolumeClaim {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": owner});
        read(json!({
            "metadata": {"name": "c", "uid": "claim", "ownerReferences": [owner]},
            "spec": {"volumeName": "pv"}, "status": {"phase": phase},
        }))
    }

    #[test]
    fn only_a_bound_claim_of_the_pod_is_used() {
        let pod: Pod = read(json!({"metadata": {"name": "p", "uid": "u"}}));
        let named: Volume = read(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}));
        let own: Volume = read(json!({"name": "v", "ephemeral": {}}));
        assert_eq!(
            (name(&pod, &named).unwrap(), name(&pod, &own).unwrap()),
            ("c".into(), "p-v".into())
        );
        for (volume, claim, expected) in [
            (&named, claim("Bound", "x"), Ok("pv")),
            (&named, claim("Pending", "x"), Err("PVC is not bound")),
            (&own, claim("Bound", "u"), Ok("pv")),
            (&own, claim("Bound", "x"), Err("PVC was not created for this pod")),
        ] {
            assert_eq!(
                bound_to(&pod, volume, &claim).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned)
            );
        }
    }

    #[test]
    fn volumes_are_directories_of_the_node_or_a_drivers() {
        let of = |mut spec: Value, uid: &str| {
            spec["claimRef"] = json!({"uid": uid});
            let volume = read(json!({"metadata": {"name": "pv"}, "spec": spec}));
            backend(&claim("Bound", "x"), &volume, true).map(|place| match place {
                Backend::Directory(source) => (source.path, source.type_),
                Backend::Iscsi(source) => (source.lun.name, None),
                Backend::Nfs(export) => (export.address, None),
                Backend::Driver(source) => (source.handle, source.read_only.then(|| "read-only".into())),
            })
        };
        let local = json!({"local": {"path": "/mnt/a"}});
        assert_eq!(
            of(local.clone(), "claim"),
            Ok(("/mnt/a".into(), Some("Directory".into())))
        );
        assert_eq!(
            of(json!({"hostPath": {"path": "/b"}}), "claim"),
            Ok(("/b".into(), None))
        );
        let csi = json!({"csi": {"driver": "d", "volumeHandle": "h"}});
        assert_eq!(of(csi, "claim"), Ok(("h".into(), Some("read-only".into()))));
        assert_eq!(
            of(local, "other").unwrap_err().to_string(),
            "PV pv is bound to another claim"
        );
        let block = json!({"local": {"path": "/dev/sdb"}, "volumeMode": "Block"});
        assert_eq!(
            of(block, "claim"),
            Ok(("/dev/sdb".into(), Some("BlockDevice".into())))
        );
        assert_eq!(
            of(json!({"nfs": {"path": "/", "server": "s"}}), "claim"),
            Ok(("s:/".into(), None))
        );
        assert!(of(json!({"rbd": {}}), "claim").is_err());
    }

    #[test]
    fn protected_claim_stays_usable_while_it_is_being_deleted() {
        let mut claim = claim("Bound", "x");
        claim.metadata.deletion_timestamp = read(json!("2026-01-01T00:00:00Z"));
        assert!(bound_to(&Pod::default(), &Volume::default(), &claim).is_err());
        claim.metadata.finalizers = Some(vec!["kubernetes.io/pvc-protection".into()]);
        assert_eq!(bound_to(&Pod::default(), &Volume::default(), &claim), Ok("pv"));
    }

    #[test]
    fn reads_the_group_annotation() {
        for (text, expected) in [("4000", Some(4000)), ("staff", None), ("-1", None)] {
            let volume =
                serde_json::json!({"metadata": {"annotations": {"pv.beta.kubernetes.io/gid": text}}});
            assert_eq!(group(&serde_json::from_value(volume).unwrap()), expected);
        }
    }
}
