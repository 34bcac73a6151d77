//! Describes an iSCSI volume from its pod or PersistentVolume. Pure.

use super::Error;
use crate::resources::volumes::claims;
use crate::resources::volumes::filesystem::Filesystem;
use k8s_openapi::api::core::v1::{
    ISCSIPersistentVolumeSource, ISCSIVolumeSource, PersistentVolume, SecretReference,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::HashSet;

const DEFAULT_PORT: u16 = 3260;

/// A logical unit and how to reach it. It is checkpointed, and holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lun {
    /// The name in the node's status.
    pub name: String,
    /// `host:port`.
    pub portals: Vec<String>,
    pub iqn: String,
    pub number: i32,
    pub interface: String,
    pub initiator: Option<String>,
}

impl Lun {
    /// The open-iscsi interface to log in with. A custom initiator name needs a copy of the configured one.
    pub(super) fn login_interface(&self) -> String {
        match &self.initiator {
            Some(name) => format!(
                "kubelet-{}",
                short_hash(&format!("{} {name} {}", self.interface, self.iqn))
            ),
            None => self.interface.clone(),
        }
    }

    /// open-iscsi uses these values as file names and as lines of its records.
    pub(super) fn validate(&self) -> Result<(), Error> {
        let mut values = self
            .portals
            .iter()
            .chain(&self.initiator)
            .chain([&self.iqn, &self.interface]);
        match values.find(|value| value.contains(|c: char| c == '/' || c.is_control() || c.is_whitespace())) {
            Some(value) => Err(Error::InvalidName(value.clone())),
            None => Ok(()),
        }
    }
}

pub(super) fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

/// A volume as one pod uses it.
#[derive(Clone, Debug, PartialEq)]
pub struct Source {
    pub lun: Lun,
    pub discovery_chap: bool,
    pub session_chap: bool,
    /// Without a namespace it is in the pod's.
    pub secret: Option<SecretReference>,
    /// `None` for a raw block volume.
    pub filesystem: Option<Filesystem>,
}

impl Source {
    /// `None` if the volume has another type.
    pub fn persistent(volume: &PersistentVolume, read_only: bool) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let mut source = Self::new(spec.iscsi.clone()?);
        source.filesystem.take_if(|_| claims::is_block(volume));
        if let Some(filesystem) = &mut source.filesystem {
            filesystem.options = spec.mount_options.clone().unwrap_or_default();
            filesystem.read_only |= read_only;
        }
        Some(source)
    }

    pub fn inline(source: ISCSIVolumeSource) -> Self {
        Self::new(ISCSIPersistentVolumeSource {
            chap_auth_discovery: source.chap_auth_discovery,
            chap_auth_session: source.chap_auth_session,
            fs_type: source.fs_type,
            initiator_name: source.initiator_name,
            iqn: source.iqn,
            iscsi_interface: source.iscsi_interface,
            lun: source.lun,
            portals: source.portals,
            read_only: source.read_only,
            secret_ref: source.secret_ref.map(|secret| SecretReference {
                name: Some(secret.name),
                namespace: None,
            }),
            target_portal: source.target_portal,
        })
    }

    fn new(source: ISCSIPersistentVolumeSource) -> Self {
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let all = std::iter::once(&source.target_portal).chain(source.portals.iter().flatten());
        let (mut portals, mut seen) = (
            Vec::from_iter(all.map(|portal| with_port(portal))),
            HashSet::new(),
        );
        portals.retain(|portal| seen.insert(portal.clone()));
        let [discovery_chap, session_chap] =
            [source.chap_auth_discovery, source.chap_auth_session].map(Option::unwrap_or_default);
        Source {
            lun: Lun {
                name: keelson_rules::iscsi::volume_name(&source.target_portal, &source.iqn, source.lun),
                portals,
                iqn: source.iqn,
                number: source.lun,
                interface: given(source.iscsi_interface).unwrap_or_else(|| "default".into()),
                initiator: given(source.initiator_name),
            },
            discovery_chap,
            session_chap,
            secret: source.secret_ref.filter(|_| discovery_chap || session_chap),
            filesystem: Some(Filesystem {
                kind: given(source.fs_type),
                options: Vec::new(),
                read_only: source.read_only == Some(true),
            }),
        }
    }
}

fn with_port(portal: &str) -> String {
    match portal.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{DEFAULT_PORT}"),
        Err(_) if portal.ends_with(']') || !portal.contains(':') => format!("{portal}:{DEFAULT_PORT}"),
        Err(_) => portal.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn portals_get_the_default_port_but_the_name_does_not() {
        let source = json!({"targetPortal": "san", "portals": ["san:3260", "fd00::1", "[fd00::2]:9"], "iqn": "iqn.x",
            "lun": 2});
        let lun = Source::inline(from_value(source).unwrap()).lun;
        assert_eq!(lun.portals, ["san:3260", "[fd00::1]:3260", "[fd00::2]:9"]);
        assert_eq!(lun.name, "kubernetes.io/iscsi/san:iqn.x:2");
        lun.validate().unwrap();
    }

    #[test]
    fn rejects_names_that_would_corrupt_the_initiator_database() {
        for field in ["targetPortal", "iqn", "iscsiInterface", "initiatorName"] {
            for value in ["../x", "a\nb"] {
                let source = Source::inline(from_value(json!({field: value})).unwrap());
                assert!(source.lun.validate().is_err(), "{field}: {value}");
            }
        }
    }
}
