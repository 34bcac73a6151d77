//! Where the fields are stored that `KeelsonConfiguration` gains after release 0.5.
//!
//! Earlier releases refuse an unknown field of that type, but they skip a document's `metadata` and an unknown field of
//! `Cluster`. The later fields are moved to those places on writing, and back on reading. While none is set, the stored
//! forms are those of 0.5.

use serde::de::{DeserializeOwned, Error as _};
use serde::ser::{Error as _, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

type Fields = Map<String, Value>;

/// The key of the later fields, in a document's `metadata` and in a serialized `Cluster`.
const KEY: &str = "laterSettings";

/// The keys that release 0.5 reads. This list never grows.
const RELEASED: [&str; 11] = [
    "apiVersion",
    "kind",
    "network",
    "networkPolicy",
    "dns",
    "proxy",
    "secretsEncryption",
    "certificateRenewal",
    "virtualIP",
    "backup",
    "addons",
];

/// The released fields and the later ones.
fn split(all: &Value) -> (Fields, Fields) {
    let fields = all.as_object().cloned().into_iter().flatten();
    fields.partition(|(name, _)| RELEASED.contains(&name.as_str()))
}

/// Adds the later fields that `T` can read. The others are from a later release, which must not lock this one out.
fn join<T: DeserializeOwned>(fields: &mut Fields, later: Fields) {
    for (name, value) in later {
        if T::deserialize(json!({&name: value})).is_ok() {
            fields.entry(name).or_insert(value);
        }
    }
}

/// A document in the form for `kubeadm-config`.
pub(crate) fn stored(document: &Value) -> Value {
    let (mut released, later) = split(document);
    if !later.is_empty() {
        released.insert("metadata".to_owned(), json!({KEY: later}));
    }
    released.into()
}

/// Undoes [`stored`], so that a copy of the stored document also serves as an operator's file.
pub(crate) fn restore<T: DeserializeOwned>(document: &mut Value) {
    let later = document["metadata"][KEY].as_object().cloned();
    if let Some((fields, later)) = document.as_object_mut().zip(later) {
        join::<T>(fields, later);
    }
}

/// Writes the flattened field `keelson` of a `Cluster`, for records, backups and orders.
pub(crate) fn serialize<S: Serializer>(keelson: &impl Serialize, output: S) -> Result<S::Ok, S::Error> {
    let (released, later) = split(&serde_json::to_value(keelson).map_err(S::Error::custom)?);
    let mut map = output.serialize_map(None)?;
    if later.is_empty() {
        // `released` has lost the order of the fields.
        map.serialize_entry("keelson", keelson)?;
    } else {
        map.serialize_entry("keelson", &released)?;
        map.serialize_entry(KEY, &later)?;
    }
    map.end()
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: DeserializeOwned>(input: D) -> Result<T, D::Error> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Stored {
        keelson: Fields,
        later_settings: Fields,
    }
    let mut stored = Stored::deserialize(input)?;
    join::<T>(&mut stored.keelson, stored.later_settings);
    T::deserialize(Value::from(stored.keelson)).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cluster::Cluster;
    use crate::model::configuration::{self, KeelsonConfiguration, Switch};

    /// The types of a later release.
    #[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
    #[serde(default, deny_unknown_fields)]
    struct NextKeelson {
        network: Switch,
        future: Option<u8>,
    }

    #[derive(Debug, PartialEq, Deserialize, Serialize)]
    struct NextCluster {
        #[serde(flatten, with = "super")]
        keelson: NextKeelson,
    }

    const NEXT: NextKeelson = NextKeelson {
        network: Switch { disabled: true },
        future: Some(7),
    };

    #[test]
    fn unset_fields_are_not_stored() {
        let (_, later) = split(&json!(KeelsonConfiguration::default()));
        assert!(later.is_empty(), "these need skip_serializing_if: {later:?}");
    }

    #[test]
    fn later_field_of_a_record_is_kept_by_its_release_and_skipped_by_this_one() {
        let next = NextCluster { keelson: NEXT };
        let record = json!(next);
        assert_eq!(record["keelson"], json!({"network": {"disabled": true}}));
        assert_eq!(NextCluster::deserialize(&record).unwrap(), next);
        assert!(Cluster::deserialize(&record).unwrap().keelson.network.disabled);
    }

    #[test]
    fn later_field_of_a_document_is_kept_by_its_release_and_skipped_by_this_one() {
        let mut document = stored(&configuration::document("KeelsonConfiguration", &NEXT));
        assert_eq!(document.get("future"), None);
        let cluster = Cluster::from_uploaded(&[document.to_string()]).unwrap();
        assert!(cluster.keelson.network.disabled);
        restore::<NextKeelson>(&mut document);
        assert_eq!(document["future"], 7);
    }
}
