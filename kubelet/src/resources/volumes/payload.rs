//! What the files of configMap, secret, downwardAPI and projected volumes contain. Pure.
//!
//! Files share the bytes of their source, and each is charged to a budget for the space that it will take.

use crate::rules::budget::{Budget, TooLarge};
use crate::rules::pod;
use crate::rules::runtime::env;
use crate::settings::pools;
use bytes::Bytes;
use k8s_openapi::api::core::v1::{ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

const PAGE_BYTES: usize = 4096;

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
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

/// One file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub data: Bytes,
    pub mode: u32,
    /// The owning user, if not the volume's.
    pub uid: Option<u32>,
}

/// Files by path relative to the volume.
pub(crate) type Payload = BTreeMap<String, File>;

/// Modes and selection that apply to one source.
#[derive(Clone, Copy)]
pub struct Select<'a> {
    pub items: Option<&'a [KeyToPath]>,
    pub default_mode: u32,
    pub optional: bool,
}

/// The bytes that a file of `length` counts: whole pages, and an amount for its directories that grows as the work to
/// create them.
pub(super) fn cost(path: &str, length: usize) -> usize {
    let depth = path.matches('/').count();
    length.max(1).next_multiple_of(PAGE_BYTES) + 16 * depth * (depth + 63)
}

/// What the volumes of one pod may count together.
pub(super) fn budget() -> Budget {
    Budget::new("the files of the pod's volumes", pools::VOLUME_BYTES.pod)
}

/// Adds a file, which replaces an earlier one of that path.
pub(super) fn add(payload: &mut Payload, path: &str, file: File, budget: &Budget) -> Result<(), Error> {
    budget.charge(cost(path, file.data.len()))?;
    payload.insert(clean(path)?, file);
    Ok(())
}

/// A ConfigMap or a Secret.
pub(crate) trait Keyed: Send + Sync + 'static {
    const NO_KEY: fn(String) -> Error;
    fn keys(&self) -> impl Iterator<Item = &String>;
    fn value(&self, key: &str) -> Option<&[u8]>;
}

impl Keyed for ConfigMap {
    const NO_KEY: fn(String) -> Error = Error::NoConfigMapKey;

    fn keys(&self) -> impl Iterator<Item = &String> {
        let binary = self.binary_data.iter().flat_map(BTreeMap::keys);
        self.data.iter().flat_map(BTreeMap::keys).chain(binary)
    }

    fn value(&self, key: &str) -> Option<&[u8]> {
        match self.binary_data.as_ref().and_then(|all| all.get(key)) {
            Some(binary) => Some(&binary.0),
            None => Some(self.data.as_ref()?.get(key)?.as_bytes()),
        }
    }
}

impl Keyed for Secret {
    const NO_KEY: fn(String) -> Error = Error::NoSecretKey;

    fn keys(&self) -> impl Iterator<Item = &String> {
        self.data.iter().flat_map(BTreeMap::keys)
    }

    fn value(&self, key: &str) -> Option<&[u8]> {
        Some(&self.data.as_ref()?.get(key)?.0)
    }
}

/// Lends the value of one key to `Bytes`.
struct Value<K>(Arc<K>, String);

impl<K: Keyed> AsRef<[u8]> for Value<K> {
    fn as_ref(&self) -> &[u8] {
        self.0.value(&self.1).unwrap_or_default()
    }
}

/// The selected keys of a ConfigMap or a Secret.
pub(crate) fn of_object<K: Keyed>(
    object: &Arc<K>,
    select: Select<'_>,
    budget: &Budget,
) -> Result<Payload, Error> {
    let file = |key: &str, mode: Option<i32>| File {
        data: Bytes::from_owner(Value(object.clone(), key.to_owned())),
        mode: mode.map_or(select.default_mode, i32::cast_unsigned),
        uid: None,
    };
    let (mut out, items) = (Payload::new(), select.items.unwrap_or_default());
    if items.is_empty() {
        object
            .keys()
            .try_for_each(|key| add(&mut out, key, file(key, None), budget))?;
    }
    for item in items {
        match object.value(&item.key) {
            Some(_) => add(&mut out, &item.path, file(&item.key, item.mode), budget)?,
            None if select.optional => {}
            None => return Err((K::NO_KEY)(item.key.clone())),
        }
    }
    Ok(out)
}

/// Contents that were computed for one file of a pod and serve its others too, by a text that names their source.
pub(crate) type Computed = HashMap<String, Bytes>;

/// Files of the downward API. `addresses` are the host's and the pod's.
pub(crate) fn downward(
    containers: &env::Containers<'_>,
    items: &[DownwardAPIVolumeFile],
    default_mode: u32,
    addresses: (&[String], &[String]),
    allocatable: &BTreeMap<String, Quantity>,
    computed: &mut Computed,
    budget: &Budget,
) -> Result<Payload, Error> {
    let mut out = Payload::new();
    for item in items {
        let data = if let Some(field) = &item.field_ref {
            let path = &field.field_path;
            if !computed.contains_key(path) {
                computed.insert(
                    path.clone(),
                    env::field_value(containers.pod, path, addresses.0, addresses.1)?.into(),
                );
            }
            computed[path].clone()
        } else if let Some(resource) = &item.resource_field_ref {
            let name = resource.container_name.as_deref().unwrap_or_default();
            env::resource_value(containers, containers.get(name)?, resource, allocatable)?.into()
        } else {
            continue;
        };
        let mode = item.mode.map_or(default_mode, i32::cast_unsigned);
        add(
            &mut out,
            &item.path,
            File {
                data,
                mode,
                uid: None,
            },
            budget,
        )?;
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

/// Makes tokens, keys and trust bundles private to the pod's user or `fsGroup`, where the spec determines one.
pub(crate) struct Privacy {
    uid: Option<u32>,
    has_group: bool,
}

impl Privacy {
    pub(crate) fn of(pod: &Pod) -> Self {
        let context = pod::spec(pod).security_context.as_ref();
        let mut users = pod::workload_containers(pod).map(|c| {
            let own = c.security_context.as_ref().and_then(|own| own.run_as_user);
            own.or(context.and_then(|context| context.run_as_user))
        });
        let shared = users
            .next()
            .flatten()
            .filter(|first| users.all(|user| user == Some(*first)));
        Self {
            uid: shared.and_then(|uid| u32::try_from(uid).ok()),
            has_group: context.is_some_and(|context| context.fs_group.is_some()),
        }
    }

    pub(crate) fn file(&self, data: Bytes, default_mode: u32) -> File {
        let is_private = self.uid.is_some() || self.has_group;
        File {
            data,
            mode: if is_private { 0o600 } else { default_mode },
            uid: self.uid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn config_map(map: &ConfigMap, select: Select<'_>) -> Result<Payload, Error> {
        of_object(&Arc::new(map.clone()), select, &Budget::new("the files", 1 << 20))
    }

    #[test]
    fn items_share_one_value_and_are_charged_for_each_copy() {
        let map: Arc<ConfigMap> =
            Arc::new(serde_json::from_value(json!({"data": {"k": "x".repeat(5000)}})).unwrap());
        let item = |at: usize| KeyToPath {
            key: "k".into(),
            path: at.to_string(),
            ..KeyToPath::default()
        };
        let items = Vec::from_iter((0..10).map(item));
        let select = Select {
            items: Some(&items),
            default_mode: 0o644,
            optional: false,
        };
        let within = |limit| of_object(&map, select, &Budget::new("the files", limit));
        let source = map.value("k").unwrap().as_ptr();
        let files = within(81_920).unwrap();
        assert_eq!(
            files.values().filter(|file| file.data.as_ptr() == source).count(),
            10
        );
        assert_eq!(
            within(81_919).unwrap_err().to_string(),
            "the files would exceed the limit of 81919 bytes"
        );
    }

    #[test]
    fn downward_items_share_one_value() {
        let pod = serde_json::from_value(json!({"metadata": {"annotations": {"a": "b"}}})).unwrap();
        let items =
            ["x", "y"].map(|path| json!({"path": path, "fieldRef": {"fieldPath": "metadata.annotations"}}));
        let items: Vec<_> = serde_json::from_value(json!(items)).unwrap();
        let (budget, mut computed) = (Budget::new("the files", 8192), Computed::new());
        let files = downward(
            &env::Containers::of(&pod),
            &items,
            0,
            (&[], &[]),
            &BTreeMap::new(),
            &mut computed,
            &budget,
        )
        .unwrap();
        assert_eq!(files["x"].data.as_ptr(), files["y"].data.as_ptr());
        assert!(budget.charge(1).is_err());
    }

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
        let items = [serde_json::from_value(json!({"key": "a", "path": "x/y", "mode": 0o400})).unwrap()];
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
                data: "1".into(),
                mode: 0o400
            }
        );
        let none = [KeyToPath {
            key: "z".into(),
            path: "z".into(),
            ..KeyToPath::default()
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
