//! Builds the parameters of CSI requests from a pod, its claim and its volume. Pure.

use super::Error;
use super::driver::Capabilities;
use super::growth::Growth;
use super::names;
use crate::resources::volumes::mount_label;
use crate::rules::pod;
use k8s_openapi::api::core::v1::{
    CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod, SecretReference,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use keelson_proto::csi::v1::VolumeCapability;
use keelson_proto::csi::v1::volume_capability::access_mode::Mode;
use keelson_proto::csi::v1::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use std::collections::HashMap;

/// A volume of a driver, as one pod uses it.
#[derive(Clone, Debug, PartialEq)]
pub struct Source {
    pub driver: String,
    pub handle: String,
    /// Of the persistent volume, or of an inline one in its pod.
    pub name: String,
    /// Lives as long as its pod, which alone knows it.
    pub is_inline: bool,
    pub read_only: bool,
    pub stage_secret: Option<SecretReference>,
    pub publish_secret: Option<SecretReference>,
    pub expand_secret: Option<SecretReference>,
    /// A pending file system expansion.
    pub growth: Option<Growth>,
    /// The SELinux label to mount it with; empty for none.
    pub(crate) label: String,
    is_block: bool,
    fs_type: String,
    access_modes: Vec<String>,
    mount_options: Vec<String>,
    attributes: HashMap<String, String>,
}

impl Source {
    /// The persistent volume of a claim, if it is a driver's.
    pub fn persistent(
        volume: &PersistentVolume,
        claim: &PersistentVolumeClaim,
        read_only: bool,
    ) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.as_ref()?;
        Some(Source {
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            name: volume.metadata.name.clone()?,
            is_inline: false,
            is_block: crate::resources::volumes::claims::is_block(volume),
            read_only,
            stage_secret: source.node_stage_secret_ref.clone(),
            publish_secret: source.node_publish_secret_ref.clone(),
            expand_secret: source.node_expand_secret_ref.clone(),
            growth: Growth::new(volume, claim).filter(|_| !read_only),
            label: String::new(),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            attributes: source.volume_attributes.clone().into_iter().flatten().collect(),
        })
    }

    /// A volume that the pod itself describes.
    pub fn inline(pod: &Pod, name: &str, source: &CSIVolumeSource) -> Self {
        let secret = source.node_publish_secret_ref.as_ref();
        Source {
            driver: source.driver.clone(),
            handle: names::inline_handle(pod::uid(pod), name),
            name: name.to_owned(),
            is_inline: true,
            is_block: false,
            read_only: source.read_only == Some(true),
            stage_secret: None,
            publish_secret: secret.map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: pod.metadata.namespace.clone(),
            }),
            expand_secret: None,
            growth: None,
            label: String::new(),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: vec![],
            mount_options: vec![],
            attributes: source.volume_attributes.clone().into_iter().flatten().collect(),
        }
    }

    /// `Persistent` or `Ephemeral`.
    pub fn lifecycle(&self) -> &'static str {
        match self.is_inline {
            true => "Ephemeral",
            false => "Persistent",
        }
    }

    /// Checks `volumeLifecycleModes`. A driver without a CSIDriver object supports only persistent volumes.
    pub(crate) fn validate_lifecycle(&self, driver: Option<&CSIDriver>) -> Result<(), Error> {
        let (mode, name) = (self.lifecycle(), &self.driver);
        let Some(driver) = driver else {
            return match self.is_inline {
                false => Ok(()),
                true => Err(Error::NoDriverObject {
                    mode,
                    driver: name.clone(),
                }),
            };
        };
        let modes = driver.spec.volume_lifecycle_modes.as_deref().unwrap_or_default();
        match modes.iter().any(|one| one == mode) {
            true => Ok(()),
            false => Err(Error::Lifecycle {
                mode,
                driver: name.clone(),
                supported: modes.to_vec(),
            }),
        }
    }

    /// How the volume is to be used. The group is for drivers that give volumes to groups themselves.
    pub fn capability(&self, can: Capabilities, group: Option<u32>) -> VolumeCapability {
        let options = self.mount_options.iter().cloned();
        let mount = MountVolume {
            fs_type: self.fs_type.clone(),
            mount_flags: options.chain(mount_label::option(&self.label)).collect(),
            volume_mount_group: match group.filter(|_| can.mount_group) {
                Some(group) => group.to_string(),
                None => String::new(),
            },
        };
        let mode = match (
            self.access_modes.first().map(String::as_str),
            can.single_node_multi_writer,
        ) {
            (None | Some("ReadWriteOnce"), true) => Mode::SingleNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (None | Some("ReadWriteOnce" | "ReadWriteOncePod"), false) => Mode::SingleNodeWriter,
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            _ => Mode::Unknown,
        };
        VolumeCapability {
            access_type: Some(match self.is_block {
                true => AccessType::Block(BlockVolume {}),
                false => AccessType::Mount(mount),
            }),
            access_mode: Some(AccessMode { mode: mode.into() }),
        }
    }

    /// Whether the files are the kubelet's to give to the pod's group.
    pub fn takes_group(&self, driver: &CSIDriverSpec, can: Capabilities) -> bool {
        let modes = ["ReadWriteOnce", "ReadWriteOncePod"];
        let is_exclusive = self
            .access_modes
            .iter()
            .any(|mode| modes.contains(&mode.as_str()));
        match driver.fs_group_policy.as_deref() {
            _ if self.read_only || self.is_block || can.mount_group => false,
            Some("None") => false,
            Some("File") => true,
            _ => !self.fs_type.is_empty() && (is_exclusive || self.is_inline),
        }
    }

    /// The volume context for staging.
    pub fn attributes(&self) -> HashMap<String, String> {
        self.attributes.clone()
    }

    /// The same for one pod, with what `podInfoOnMount` asks for.
    pub fn attributes_for(&self, pod: &Pod, driver: &CSIDriverSpec) -> HashMap<String, String> {
        let mut attributes = self.attributes.clone();
        if driver.pod_info_on_mount == Some(true) {
            let account = pod::spec(pod).service_account_name.as_deref();
            attributes.extend(
                [
                    ("pod.name", pod::name(pod)),
                    ("pod.namespace", pod::namespace(pod)),
                    ("pod.uid", pod::uid(pod)),
                    ("serviceAccount.name", account.unwrap_or_default()),
                    ("ephemeral", if self.is_inline { "true" } else { "false" }),
                ]
                .map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())),
            );
        }
        attributes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn persistent(modes: Value, fs_type: &str) -> Source {
        let csi =
            json!({"driver": "d", "volumeHandle": "h", "fsType": fs_type, "volumeAttributes": {"a": "1"}});
        let spec = json!({"accessModes": modes, "mountOptions": ["noatime"], "csi": csi});
        let volume = read(json!({"metadata": {"name": "pv"}, "spec": spec}));
        Source::persistent(&volume, &PersistentVolumeClaim::default(), false).unwrap()
    }

    fn inline() -> (Pod, Source) {
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u"});
        let pod: Pod =
            read(json!({"metadata": metadata, "spec": {"containers": [], "serviceAccountName": "sa"}}));
        let source = json!({"driver": "d", "readOnly": true, "nodePublishSecretRef": {"name": "s"}});
        let source = Source::inline(&pod, "v", &read(source));
        (pod, source)
    }

    #[test]
    fn access_modes_are_the_drivers_words() {
        let many = Capabilities {
            single_node_multi_writer: true,
            ..Capabilities::default()
        };
        for (mode, plain, precise) in [
            (
                "ReadWriteOnce",
                Mode::SingleNodeWriter,
                Mode::SingleNodeMultiWriter,
            ),
            (
                "ReadWriteOncePod",
                Mode::SingleNodeWriter,
                Mode::SingleNodeSingleWriter,
            ),
            (
                "ReadOnlyMany",
                Mode::MultiNodeReaderOnly,
                Mode::MultiNodeReaderOnly,
            ),
            (
                "ReadWriteMany",
                Mode::MultiNodeMultiWriter,
                Mode::MultiNodeMultiWriter,
            ),
        ] {
            let source = persistent(json!([mode]), "");
            let asked = |can| source.capability(can, None).access_mode.unwrap().mode();
            assert_eq!(
                (asked(Capabilities::default()), asked(many)),
                (plain, precise),
                "{mode}"
            );
        }
    }

    #[test]
    fn the_group_is_given_by_the_drivers_policy() {
        let policy = |policy: &str| CSIDriverSpec {
            fs_group_policy: Some(policy.to_owned()),
            ..CSIDriverSpec::default()
        };
        let plain = Capabilities::default();
        let (typed, bare) = (
            persistent(json!(["ReadWriteOnce"]), "ext4"),
            persistent(json!(["ReadWriteOnce"]), ""),
        );
        let shared = persistent(json!(["ReadWriteMany"]), "ext4");
        for (source, name, expected) in [
            (&typed, "ReadWriteOnceWithFSType", true),
            (&bare, "ReadWriteOnceWithFSType", false),
            (&shared, "ReadWriteOnceWithFSType", false),
            (&shared, "File", true),
            (&typed, "None", false),
        ] {
            assert_eq!(source.takes_group(&policy(name), plain), expected, "{name}");
        }
        let itself = Capabilities {
            mount_group: true,
            ..plain
        };
        assert!(!typed.takes_group(&policy("File"), itself));
        let Some(AccessType::Mount(mount)) = typed.capability(itself, Some(7)).access_type else {
            panic!("not a mount")
        };
        assert_eq!(
            (&*mount.volume_mount_group, &*mount.mount_flags),
            ("7", &["noatime".to_owned()][..])
        );
    }

    #[test]
    fn inline_volumes_need_a_driver_that_has_them() {
        let (pod, source) = inline();
        let driver = |modes: Value| -> CSIDriver {
            read(json!({"metadata": {"name": "d"}, "spec": {"volumeLifecycleModes": modes}}))
        };
        let refused = source.validate_lifecycle(None).unwrap_err().to_string();
        assert_eq!(
            refused,
            "volume mode \"Ephemeral\" not supported by driver d (no CSIDriver object)"
        );
        let refused = source
            .validate_lifecycle(Some(&driver(json!(["Persistent"]))))
            .unwrap_err()
            .to_string();
        assert!(refused.ends_with("(only supports [\"Persistent\"])"), "{refused}");
        assert!(
            source
                .validate_lifecycle(Some(&driver(json!(["Ephemeral"]))))
                .is_ok()
        );
        assert!(persistent(json!([]), "").validate_lifecycle(None).is_ok());
        assert_eq!(source.publish_secret.unwrap().namespace, pod.metadata.namespace);
    }

    #[test]
    fn drivers_hear_of_the_pod_if_they_ask() {
        let (pod, source) = inline();
        assert!(source.attributes_for(&pod, &CSIDriverSpec::default()).is_empty());
        let asks = CSIDriverSpec {
            pod_info_on_mount: Some(true),
            ..CSIDriverSpec::default()
        };
        let attributes = source.attributes_for(&pod, &asks);
        assert_eq!(attributes["csi.storage.k8s.io/ephemeral"], "true");
        assert_eq!(attributes["csi.storage.k8s.io/serviceAccount.name"], "sa");
        assert_eq!(persistent(json!([]), "").attributes_for(&pod, &asks).len(), 6);
    }

    #[test]
    fn inline_volumes_with_a_file_system_type_take_the_group() {
        for (fs_type, expected) in [("ext4", true), ("", false)] {
            let source = Source::inline(
                &Pod::default(),
                "v",
                &read(json!({"driver": "d", "fsType": fs_type})),
            );
            assert_eq!(
                source.takes_group(&CSIDriverSpec::default(), Capabilities::default()),
                expected
            );
        }
    }
}
