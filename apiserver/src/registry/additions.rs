//! What each minor version adds to the API, and which minor version this server serves now.
//!
//! An older server answers 404 for a new resource and drops a new field. Both are therefore held back until no older server
//! shares the store. [`peers`](super::peers) decides when that is.

use std::sync::atomic::{AtomicU32, Ordering};

use keelson_base::version::{FIRST_MINOR, MINOR};
use keelson_machinery::{Path, Value, meta};
use keelson_schema::resources::{self, ResourceInfo};
use parking_lot::Mutex;

use Addition::{Projection, Resource, ZeroReplicas};

enum Addition {
    /// A group and a resource.
    Resource(&'static str, &'static str),
    /// A source of a projected volume, in a pod or a pod template.
    Projection(&'static str),
    /// An autoscaler's `minReplicas: 0`. An older controller would never wake its target.
    ZeroReplicas,
}

impl Addition {
    /// The first field of a built-in object that uses it.
    fn find(&self, object: &Value) -> Option<Path> {
        match self {
            Resource(..) => None,
            Projection(source) => find_projection(object, source),
            ZeroReplicas => (meta::kind(object) == "HorizontalPodAutoscaler"
                && object["spec"]["minReplicas"] == 0)
                .then(|| Path::new("spec").child("minReplicas")),
        }
    }
}

/// Each addition with its first minor version.
const ADDITIONS: &[(Addition, u32)] = &[
    (Resource("certificates.k8s.io", "clustertrustbundles"), 37),
    (Resource("certificates.k8s.io", "podcertificaterequests"), 37),
    (Resource("resource.k8s.io", "devicetaintrules"), 37),
    (
        Resource("storagemigration.k8s.io", "storageversionmigrations"),
        37,
    ),
    (Projection("clusterTrustBundle"), 37),
    (Projection("podCertificate"), 37),
    (ZeroReplicas, 37),
];

/// The first minor version that serves a resource.
pub(crate) fn first_minor(group: &str, resource: &str) -> u32 {
    let row = ADDITIONS
        .iter()
        .find(|(addition, _)| matches!(addition, Resource(g, r) if *g == group && *r == resource));
    row.map_or(FIRST_MINOR, |(_, minor)| *minor)
}

/// The first minor version that serves any resource of a built-in group and version.
pub(crate) fn first_minor_of_version(group: &str, version: &str) -> Option<u32> {
    let all = resources::all().iter();
    all.filter(|info| info.by_default && info.group == group && info.version == version)
        .map(|info| first_minor(group, &info.resource))
        .min()
}

/// The built-in resources that are newer than a minor version.
pub(crate) fn resources_after(minor: u32) -> Vec<&'static ResourceInfo> {
    let all = resources::all().iter();
    all.filter(|info| info.by_default && first_minor(&info.group, &info.resource) > minor)
        .collect()
}

/// The fields of a built-in object that are newer than `minor` and that `old` does not use, each with its first minor version.
pub(crate) fn fields_after(minor: u32, new: &Value, old: Option<&Value>) -> Vec<(Path, u32)> {
    ADDITIONS
        .iter()
        .filter(|(addition, first)| *first > minor && old.and_then(|old| addition.find(old)).is_none())
        .filter_map(|(addition, first)| Some((addition.find(new)?, *first)))
        .collect()
}

/// The first use of a volume projection in an object's pod spec.
fn find_projection(object: &Value, source: &str) -> Option<Path> {
    let names: &[&str] = match meta::kind(object) {
        "Pod" => &["spec", "volumes"],
        "PodTemplate" => &["template", "spec", "volumes"],
        "CronJob" => &["spec", "jobTemplate", "spec", "template", "spec", "volumes"],
        _ => &["spec", "template", "spec", "volumes"],
    };
    let volumes = names.iter().fold(object, |value, name| &value[*name]);
    volumes
        .as_array()?
        .iter()
        .enumerate()
        .find_map(|(index, volume)| {
            let sources = volume["projected"]["sources"].as_array()?;
            let position = sources.iter().position(|one| !one[source].is_null())?;
            let volumes = names[1..]
                .iter()
                .fold(Path::new(names[0]), |path, name| path.child(name));
            let sources = volumes.index(index).child("projected").child("sources");
            Some(sources.index(position).child(source))
        })
}

/// The minor version whose API this server serves. It never falls.
#[derive(Debug)]
pub(crate) struct ServedMinor {
    minor: AtomicU32,
    /// The host names or addresses of the older servers.
    awaited: Mutex<Vec<String>>,
}

impl ServedMinor {
    pub(crate) fn new(minor: u32) -> Self {
        Self {
            minor: AtomicU32::new(minor),
            awaited: Mutex::default(),
        }
    }

    pub(crate) fn get(&self) -> u32 {
        self.minor.load(Ordering::Relaxed)
    }

    /// Whether anything is held back.
    pub(crate) fn is_behind(&self) -> bool {
        self.get() < MINOR
    }

    pub(crate) fn holds_back(&self, group: &str, resource: &str) -> bool {
        self.is_behind() && first_minor(group, resource) > self.get()
    }

    pub(crate) fn raise(&self, minor: u32) {
        self.minor.fetch_max(minor.min(MINOR), Ordering::Relaxed);
    }

    pub(crate) fn awaited(&self) -> Vec<String> {
        self.awaited.lock().clone()
    }

    pub(crate) fn set_awaited(&self, servers: Vec<String>) {
        *self.awaited.lock() = servers;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_row_names_a_served_resource() {
        let rows = ADDITIONS
            .iter()
            .filter(|(addition, _)| matches!(addition, Resource(..)));
        assert_eq!(resources_after(FIRST_MINOR).len(), rows.count());
        assert!(resources_after(MINOR).is_empty());
        assert_eq!(first_minor_of_version("storagemigration.k8s.io", "v1"), Some(37));
        assert_eq!(first_minor_of_version("certificates.k8s.io", "v1"), Some(36));
        assert_eq!(first_minor_of_version("example.com", "v1"), None);
    }

    #[test]
    fn finds_new_projections_unless_the_stored_object_has_them() {
        let sources = json!([{"secret": {}}, {"podCertificate": {}}]);
        let template = json!({"spec": {"volumes": [{"projected": {"sources": sources}}]}});
        let job = json!({"kind": "Job", "spec": {"template": template}});
        for (object, spec) in [
            (json!({"kind": "Pod", "spec": template["spec"]}), "spec"),
            (
                json!({"kind": "PodTemplate", "template": template}),
                "template.spec",
            ),
            (job.clone(), "spec.template.spec"),
            (
                json!({"kind": "CronJob", "spec": {"jobTemplate": job}}),
                "spec.jobTemplate.spec.template.spec",
            ),
        ] {
            let [(path, 37)] = &fields_after(36, &object, None)[..] else {
                panic!("{object}");
            };
            let expected = format!("{spec}.volumes[0].projected.sources[1].podCertificate");
            assert_eq!(path.to_string(), expected);
            assert!(fields_after(36, &object, Some(&object)).is_empty());
            assert!(fields_after(37, &object, None).is_empty());
        }
    }
}
