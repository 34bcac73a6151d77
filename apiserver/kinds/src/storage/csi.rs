//! CSIDriver, CSINode and CSIStorageCapacity.

use std::collections::HashSet;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};

use crate::kind::{Column, Kind, resource};
use crate::pod::drivers;
use crate::{cells, check, equal, set, strategy, warnings};

const TOKEN_IN_ATTRIBUTES: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to \
                                   true to prevent possible logging of tokens in volume attributes";

const NODE_ID_BYTES_MAX: usize = 256;
/// Drivers asked more often would load every node.
const UPDATE_PERIOD_MIN_S: i64 = 10;

const DRIVER_COLUMNS: &[Column] = &[
    cells::NAME,
    Column::new(
        "AttachRequired",
        "boolean",
        "attachRequired indicates this CSI volume driver requires an attach operation.",
        0,
    ),
    Column::new(
        "PodInfoOnMount",
        "boolean",
        "podInfoOnMount indicates this CSI volume driver requires additional pod information during mount operations.",
        0,
    ),
    Column::new(
        "StorageCapacity",
        "boolean",
        "storageCapacity indicates that the CSI volume driver wants pod scheduling to consider the storage capacity.",
        0,
    ),
    cells::text(
        "TokenRequests",
        "tokenRequests indicates the CSI driver needs pods' service account tokens.",
    ),
    Column::new(
        "RequiresRepublish",
        "boolean",
        "requiresRepublish indicates the CSI driver wants NodePublishVolume being periodically called.",
        0,
    ),
    cells::text(
        "Modes",
        "volumeLifecycleModes defines what kind of volumes this CSI volume driver supports.",
    ),
    cells::AGE,
];
const NODE_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::integer(
        "Drivers",
        "Drivers indicates the number of CSI drivers registered on the node",
    ),
    cells::AGE,
];

pub struct CSIDriver;
pub struct CSINode;
pub struct CSIStorageCapacity;

impl Kind for CSIDriver {
    resource!("storage.k8s.io", "v1", "csidrivers");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        set::absent(spec, "attachRequired", true);
        for key in [
            "podInfoOnMount",
            "storageCapacity",
            "requiresRepublish",
            "seLinuxMount",
            "preventPodSchedulingIfMissing",
        ] {
            set::absent(spec, key, false);
        }
        set::absent(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
        if set::is_zero(&spec["volumeLifecycleModes"]) {
            set::put(spec, "volumeLifecycleModes", vec!["Persistent"]);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        driver_spec(&mut e, &Cursor::root(new).child("spec"));
        if let Some(old) = old {
            // Upstream's path of the first is misspelt.
            for (key, shown) in [
                ("attachRequired", "attachedRequired"),
                ("volumeLifecycleModes", "volumeLifecycleModes"),
            ] {
                let now = Cursor::at(&new["spec"][key], Path::new("spec").child(shown));
                check::immutable(&mut e, &now, &Cursor::root(&old["spec"][key]));
            }
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let (spec, mut out) = (Cursor::root(new).child("spec"), Vec::new());
        let (requests, in_secrets) = (
            spec.child("tokenRequests"),
            spec.child("serviceAccountTokenInSecrets"),
        );
        let is_stored = old.is_some_and(|old| equal::same(requests.value(), &old["spec"]["tokenRequests"]));
        if !requests.is_empty() && !is_stored && in_secrets.is_absent() {
            out.push(TOKEN_IN_ATTRIBUTES.to_owned());
        }
        out
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        DRIVER_COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let texts = |list: &Value, key: Option<&str>, none: &str| -> Value {
            let parts: Vec<&str> = cells::list(list)
                .iter()
                .filter_map(|one| key.map_or(one, |key| &one[key]).as_str())
                .collect();
            if parts.is_empty() {
                none.into()
            } else {
                parts.join(",").into()
            }
        };
        vec![
            cells::name(obj),
            (spec["attachRequired"] != false).into(),
            (spec["podInfoOnMount"] == true).into(),
            (spec["storageCapacity"] == true).into(),
            texts(&spec["tokenRequests"], Some("audience"), "<unset>"),
            (spec["requiresRepublish"] == true).into(),
            texts(&spec["volumeLifecycleModes"], None, "<none>"),
            cells::age(obj, now),
        ]
    }
}

impl Kind for CSINode {
    resource!("storage.k8s.io", "v1", "csinodes");

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let list = Cursor::root(new).child("spec").child("drivers");
        node_drivers(&mut e, &list);
        let stored = cells::by(&old.unwrap_or(&Value::Null)["spec"]["drivers"], "name");
        for driver in list.items() {
            let is_changed = |before: &&Value| {
                ["nodeID", "topologyKeys"]
                    .iter()
                    .any(|field| !equal::unchanged(&driver.value()[field], &before[field]))
            };
            if stored.get(driver.child("name").str()).is_some_and(is_changed) {
                let mut shown = driver.value().clone();
                set::remove(&mut shown, "allocatable");
                e.invalid(list.path(), shown, check::IMMUTABLE);
            }
        }
        e
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        NODE_COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            cells::name(obj),
            cells::list(&obj["spec"]["drivers"]).len().into(),
            cells::age(obj, now),
        ]
    }
}

fn driver_spec(e: &mut FieldErrors, spec: &Cursor) {
    check::one_of_or_absent(
        e,
        &spec.child("fsGroupPolicy"),
        &["File", "None", "ReadWriteOnceWithFSType"],
    );
    let requests = spec.child("tokenRequests");
    token_requests(e, &requests);
    let modes = spec.child("volumeLifecycleModes");
    for mode in modes.items() {
        if !["Persistent", "Ephemeral"].contains(&mode.str()) {
            e.not_supported(modes.path(), mode.str(), &["Persistent", "Ephemeral"]);
        }
    }
    let period = spec.child("nodeAllocatableUpdatePeriodSeconds");
    if period.i64().is_some_and(|seconds| seconds < UPDATE_PERIOD_MIN_S) {
        let detail = format!("must be greater than or equal to {UPDATE_PERIOD_MIN_S} seconds");
        check::invalid_int(e, &period, detail);
    }
    let in_secrets = spec.child("serviceAccountTokenInSecrets");
    if !in_secrets.is_absent() && requests.is_empty() {
        let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        check::invalid(e, &in_secrets, detail);
    }
}

/// One token for each audience, of a lifetime that tokens can have.
fn token_requests(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for request in list.items() {
        let (audience, expiry) = (request.child("audience"), request.child("expirationSeconds"));
        if !seen.insert(audience.str()) {
            e.duplicate(audience.path(), audience.str());
            continue;
        }
        let detail = match expiry.i64() {
            Some(..600) => "may not specify a duration less than 10 minutes",
            Some(4_294_967_297..) => "may not specify a duration larger than 2^32 seconds",
            _ => continue,
        };
        check::invalid_int(e, &expiry, detail);
    }
}

fn node_drivers(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for driver in list.items() {
        let (name, id) = (driver.child("name"), driver.child("nodeID"));
        drivers::csi_driver(e, &name);
        check::required(e, &id);
        if id.str().len() > NODE_ID_BYTES_MAX {
            check::invalid_str(e, &id, format!("must be {NODE_ID_BYTES_MAX} characters or less"));
        }
        check::non_negative(e, &driver.child("allocatable").child("count"));
        if !seen.insert(name.str()) {
            e.duplicate(name.path(), name.str());
        }
        let mut keys = HashSet::new();
        for key in driver.child("topologyKeys").items() {
            let key = key.str();
            if key.is_empty() {
                e.required(driver.path(), "");
            }
            if !keys.insert(key) {
                e.duplicate(driver.path(), key);
            }
            for message in names::is_qualified_name(key) {
                e.invalid(driver.path(), key, message);
            }
        }
    }
}

impl Kind for CSIStorageCapacity {
    resource!("storage.k8s.io", "v1", "csistoragecapacities");

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let capacity = Cursor::root(new);
        check::label_selector(&mut e, &capacity.child("nodeTopology"));
        for message in names::is_dns1123_subdomain(capacity.child("storageClassName").str()) {
            check::invalid_str(&mut e, &capacity.child("storageClassName"), message);
        }
        check::quantity(&mut e, &capacity.child("capacity"));

        if let Some(old) = old {
            for key in ["nodeTopology", "storageClassName"] {
                check::immutable_option(&mut e, &capacity.child(key), &Cursor::root(old).child(key));
            }
        }
        e
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let (topology, mut out) = (Cursor::root(new).child("nodeTopology"), Vec::new());
        warnings::node_selector_term(&mut out, &topology);
        let labels = topology.child("matchLabels");
        for (key, _) in labels.entries() {
            if let Some(text) = warnings::node_label_advice(key) {
                warnings::add(&mut out, &labels.child(key), text);
            }
        }
        out
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        cells::NAME_AND_CREATION
    }

    fn cells(&self, obj: &Value, _now: Timestamp) -> Vec<Value> {
        vec![cells::name(obj), obj["metadata"]["creationTimestamp"].clone()]
    }
}
