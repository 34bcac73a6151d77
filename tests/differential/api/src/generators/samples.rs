//! The valid objects in `samples/`, from which requests are derived.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use keelson_machinery::{meta, yaml};
use keelson_schema::resources::{self, ResourceInfo};
use keelson_schema::types::{self, TypeDef};
use serde_json::Value;

/// Upstream 1.34 serves the first four with other fields or not as v1; a Binding needs a pod and is in `requests.yaml`.
const WITHOUT_SAMPLE: &[&str] = &[
    "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding",
    "PodCertificateRequest",
    "StorageVersionMigration",
    "Binding",
];

pub struct Sample {
    /// `Kind/variant`.
    pub name: String,
    pub resource: &'static ResourceInfo,
    pub definition: &'static TypeDef,
    pub object: Value,
    /// Only the fields below this JSON pointer are edited.
    pub focus: String,
    /// Whether the object is stored, so that it can be updated.
    pub stored: bool,
}

impl Sample {
    pub fn group_path(&self) -> String {
        let root = if self.resource.group.is_empty() {
            "api"
        } else {
            "apis"
        };
        format!("/{root}/{}", self.resource.api_version())
    }

    pub fn collection_path(&self) -> String {
        let namespace = if self.resource.namespaced {
            "/namespaces/default"
        } else {
            ""
        };
        format!("{}{namespace}/{}", self.group_path(), self.resource.resource)
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.collection_path(), meta::name(&self.object))
    }

    fn new(name: String, mut object: Value) -> Option<Self> {
        let (kind, variant) = name.split_once('/').unwrap_or((&name, "sample"));
        let fields = object.as_object_mut()?;
        let focus = fields
            .remove("$focus")
            .unwrap_or_default()
            .as_str()
            .unwrap_or("")
            .to_owned();
        let create_only = fields.remove("$createOnly").is_some();
        let version = fields.get("apiVersion");
        let resource = resources::all().iter().find(|info| {
            info.by_default
                && info.kind == kind
                && version.is_none_or(|version| *version == info.api_version())
        })?;
        object["apiVersion"] = resource.api_version().into();
        object["kind"] = kind.into();
        if resource.has_verb("update") && meta::name(&object).is_empty() {
            meta::set_str(&mut object, "name", variant);
        }
        let definition = types::of_kind(&resource.group_version_kind())?;
        Some(Self {
            name,
            resource,
            definition,
            object,
            focus,
            stored: resource.has_verb("update") && !create_only,
        })
    }
}

/// Reads all samples and checks that every kind has one.
pub fn load(directory: &Path) -> Result<Vec<Sample>> {
    let mut objects = BTreeMap::new();
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        let read = yaml::from_slice::<BTreeMap<String, Value>>(&std::fs::read(&path)?);
        objects.extend(read.with_context(|| format!("read {}", path.display()))?);
    }
    let samples = objects.into_iter().map(|(name, object)| {
        Sample::new(name.clone(), object).with_context(|| format!("unknown kind in sample {name}"))
    });
    let samples: Vec<Sample> = samples.collect::<Result<_>>()?;
    for info in resources::all()
        .iter()
        .filter(|info| info.by_default && info.has_verb("create"))
    {
        ensure!(
            WITHOUT_SAMPLE.contains(&&*info.kind) || samples.iter().any(|sample| sample.resource == info),
            "no sample of {} {}",
            info.api_version(),
            info.kind
        );
    }
    Ok(samples)
}
