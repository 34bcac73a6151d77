//! What the files of configMap, secret, downwardAPI and projected volumes contain. Pure.

use crate::rules::pod;
use crate::rules::runtime::env;
use k8s_openapi::api::core::v1::{ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;

/// Why the files of a volume cannot be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("references non-existent config key: {0}")]
    NoConfigMapKey(String),
    #[error("references non-existent secret key: {0}")]
    NoSecretKey(String),
    #[error("invalid path {0:?}: must be relative and must not contain or start with '..'")]
    InvalidPath(String),
    #[error(transparent)]
    Downward(#[from] env::Error),
}

/// One file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    /// The owning user, if not the volume's.
    pub uid: Option<u32>,
}

/// Files by path relative to the volume.
pub type Payload = BTreeMap<String, File>;

/// Modes and selection that apply to one source.
#[derive(Clone, Copy)]
pub struct Select<'a> {
    pub items: Option<&'a [KeyToPath]>,
    pub default_mode: u32,
    pub optional: bool,
}

pub(crate) fn config_map(map: &ConfigMap, select: Select<'_>) -> Result<Payload, Error> {
    let mut all: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
    all.extend(
        map.data
            .iter()
            .flatten()
            .map(|(k, v)| (k.as_str(), v.as_bytes().to_vec())),
    );
    all.extend(
        map.binary_data
            .iter()
            .flatten()
            .map(|(k, v)| (k.as_str(), v.0.clone())),
    );
    pick(all, select, Error::NoConfigMapKey)
}

pub(crate) fn secret(secret: &Secret, select: Select<'_>) -> Result<Payload, Error> {
    pick(
        secret
            .data
            .iter()
            .flatten()
            .map(|(k, v)| (k.as_str(), v.0.clone()))
            .collect(),
        select,
        Error::NoSecretKey,
    )
}

fn pick(
    all: BTreeMap<&str, Vec<u8>>,
    select: Select<'_>,
    missing: fn(String) -> Error,
) -> Result<Payload, Error> {
    let Some(items) = select.items.filter(|i| !i.is_empty()) else {
        let mode = select.default_mode;
        return Ok(all
            .into_iter()
            .map(|(key, data)| {
                (
                    key.to_owned(),
                    File {
                        data,
                        mode,
                        uid: None,
                    },
                )
            })
            .collect());
    };
    let mut out = Payload::new();
    for item in items {
        match all.get(item.key.as_str()) {
            Some(data) => {
                let mode = item.mode.map_or(select.default_mode, i32::cast_unsigned);
                out.insert(
                    clean(&item.path)?,
                    File {
                        data: data.clone(),
                        mode,
                        uid: None,
                    },
                );
            }
            None if select.optional => {}
            None => return Err(missing(item.key.clone())),
        }
    }
    Ok(out)
}

/// Files of the downward API. `addresses` are the host's and the pod's.
pub(crate) fn downward(
    pod: &Pod,
    items: &[DownwardAPIVolumeFile],
    default_mode: u32,
    addresses: (&[String], &[String]),
    allocatable: &BTreeMap<String, Quantity>,
) -> Result<Payload, Error> {
    let mut out = Payload::new();
    for item in items {
        let text = if let Some(field) = &item.field_ref {
            env::field_value(pod, &field.field_path, addresses.0, addresses.1)?
        } else if let Some(resource) = &item.resource_field_ref {
            let name = resource.container_name.as_deref().unwrap_or_default();
            let member = pod::find(pod, name).ok_or_else(|| env::Error::NoContainer(name.into()))?;
            env::resource_value(pod, &member.container, resource, allocatable)?
        } else {
            continue;
        };
        let mode = item.mode.map_or(default_mode, i32::cast_unsigned);
        out.insert(
            clean(&item.path)?,
            File {
                data: text.into_bytes(),
                mode,
                uid: None,
            },
        );
    }
    Ok(out)
}

/// A path that stays inside the volume; the API server refuses others, this is the second lock.
pub(crate) fn clean(path: &str) -> Result<String, Error> {
    let parts: Vec<&str> = path.split('/').filter(|p| !p.is_empty() && *p != ".").collect();
    if path.starts_with('/') || parts.is_empty() || parts.contains(&"..") || parts[0].starts_with("..") {
        return Err(Error::InvalidPath(path.into()));
    }
    Ok(parts.join("/"))
}

/// The DER certificates of a PEM text, without anything between them.
pub(super) fn decode_certificates(text: &str) -> Option<Vec<Vec<u8>>> {
    let blocks = pem::parse_many(text).ok()?;
    Some(blocks.into_iter().map(pem::Pem::into_contents).collect())
}

pub(super) fn encode_certificates<'a>(certificates: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<u8> {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let encode = |der: &Vec<u8>| pem::encode_config(&pem::Pem::new("CERTIFICATE", der.as_slice()), config);
    certificates
        .into_iter()
        .map(encode)
        .collect::<String>()
        .into_bytes()
}

/// A service account token.
pub fn token(pod: &Pod, token: String, default_mode: u32) -> File {
    private(pod, token.into_bytes(), default_mode)
}

/// A file that is private to the pod's user or `fsGroup` where the spec determines one.
pub(super) fn private(pod: &Pod, data: Vec<u8>, default_mode: u32) -> File {
    let context = pod::spec(pod).security_context.clone().unwrap_or_default();
    let mut users = pod::workload_containers(pod).map(|c| {
        c.security_context
            .as_ref()
            .and_then(|own| own.run_as_user)
            .or(context.run_as_user)
    });
    let shared = users
        .next()
        .flatten()
        .filter(|first| users.all(|user| user == Some(*first)));
    let uid = shared.and_then(|uid| u32::try_from(uid).ok());
    let is_private = uid.is_some() || context.fs_group.is_some();
    File {
        data,
        mode: if is_private { 0o600 } else { default_mode },
        uid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn items_select_and_rename() {
        let map: ConfigMap = serde_json::from_value(json!({"data": {"a": "1", "b": "2"}})).unwrap();
        let all = config_map(
            &map,
            Select {
                items: None,
                default_mode: 0o644,
                optional: false,
            },
        )
        .unwrap();
        assert_eq!(all.keys().collect::<Vec<_>>(), ["a", "b"]);
        let items = [KeyToPath {
            key: "a".into(),
            path: "x/y".into(),
            mode: Some(0o400),
        }];
        let some = config_map(
            &map,
            Select {
                items: Some(&items),
                default_mode: 0o644,
                optional: false,
            },
        )
        .unwrap();
        assert_eq!(
            some["x/y"],
            File {
                uid: None,
                data: b"1".to_vec(),
                mode: 0o400
            }
        );
        let none = [KeyToPath {
            key: "z".into(),
            path: "z".into(),
            mode: None,
        }];
        let err = config_map(
            &map,
            Select {
                items: Some(&none),
                default_mode: 0,
                optional: false,
            },
        )
        .unwrap_err()
        .to_string();
        assert_eq!(err, "references non-existent config key: z");
    }

    #[test]
    fn paths_stay_inside() {
        assert_eq!(clean("a/./b").unwrap(), "a/b");
        for bad in ["/a", "../a", "a/../b", "", "..data/x"] {
            assert!(clean(bad).is_err(), "{bad}");
        }
    }
}
