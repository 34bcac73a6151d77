//! ResourceSlice: devices a driver offers on a node.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::{device, rules};
use crate::kind::{Column, Kind, Name, resource};
use crate::pod::{affinity, drivers};
use crate::{cells, check, set, strategy, warnings};

const DEVICES_MAX: usize = 128;
/// Of devices with taints or counters.
const LARGE_DEVICES_MAX: usize = 64;
const COUNTER_SETS_MAX: usize = 8;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Node",
        "NodeName identifies the node which provides the resources in this pool.",
    ),
    cells::text(
        "Driver",
        "Driver identifies the DRA driver providing the capacity information.",
    ),
    cells::text(
        "Pool",
        "Pool describes the pool that this ResourceSlice belongs to.",
    ),
    cells::AGE,
];
const FIELDS: &[Name] = &[
    Name::Borrowed("spec.nodeName"),
    Name::Borrowed("spec.driver"),
    Name::Borrowed("spec.pool.name"),
];

pub struct ResourceSlice;

impl Kind for ResourceSlice {
    resource!("resource.k8s.io", "v1", "resourceslices");

    fn prepare_create(&self, obj: &mut Value) {
        strategy::first_generation(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        drivers::csi_driver(&mut e, &spec.child("driver"));
        pool(&mut e, &spec.child("pool"));
        node(&mut e, &spec);
        devices(&mut e, &spec);
        if let Some(old) = old {
            let before = Cursor::root(old).child("spec");
            for key in ["driver", "nodeName"] {
                check::immutable_option(&mut e, &spec.child(key), &before.child(key));
            }
            let name = spec.child("pool").child("name");
            check::immutable(&mut e, &name, &before.child("pool").child("name"));
        }
        e
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let (driver, mut out) = (Cursor::root(new).child("spec").child("driver"), Vec::new());
        let name = driver.str();
        if name.chars().any(char::is_uppercase) {
            let text = format!("driver names should be lowercase; {name:?} contains uppercase characters");
            warnings::add(&mut out, &driver, text);
        }
        out
    }

    fn selectable_field_names(&self) -> &[Name] {
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        strategy::text_fields(self, obj)
    }

    fn stamp(&self, obj: &mut Value, now: Timestamp) {
        for taint in
            set::items(set::object(obj, "spec"), "devices").flat_map(|device| set::items(device, "taints"))
        {
            set::absent(taint, "timeAdded", keelson_machinery::time::format_rfc3339(now));
        }
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let node = spec["nodeName"].as_str().unwrap_or("");
        vec![
            cells::name(obj),
            node.into(),
            spec["driver"].as_str().unwrap_or("").into(),
            spec["pool"]["name"].as_str().unwrap_or("").into(),
            cells::age(obj, now),
        ]
    }
}

fn pool(e: &mut FieldErrors, c: &Cursor) {
    rules::pool_name(e, &c.child("name"));
    let (count, generation) = (c.child("resourceSliceCount"), c.child("generation"));
    if count.i64().unwrap_or(0) <= 0 {
        check::invalid_int(e, &count, "must be greater than zero");
    }
    if generation.i64().is_some_and(|generation| generation < 0) {
        check::invalid_int(e, &generation, "must be greater than or equal to zero");
    }
}

/// Exactly one way of saying where the devices are.
fn node(e: &mut FieldErrors, spec: &Cursor) {
    const ONE: &str =
        "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut set = Vec::new();
    let (name, selector) = (spec.child("nodeName"), spec.child("nodeSelector"));
    if !name.str().is_empty() {
        set.push("`nodeName`".to_owned());
        check::named(e, &name, names::is_dns1123_subdomain);
    } else if !name.is_absent() {
        check::invalid_str(e, &name, "must be either unset or set to a non-empty string");
    }
    if !selector.is_absent() {
        set.push("`nodeSelector`".to_owned());
        affinity::node_selector(e, &selector);
        let terms = selector.child("nodeSelectorTerms");
        if terms.len() != 1 {
            check::invalid(e, &terms, "must have exactly one node selector term");
        }
    }
    for key in ["allNodes", "perDeviceNodeSelection"] {
        match spec.child(key).bool() {
            Some(true) => set.push(format!("`{key}`")),
            Some(false) => check::invalid(e, &spec.child(key), "must be either unset or set to true"),
            None => {}
        }
    }
    match set.len() {
        0 => e.required(spec.path(), ONE),
        1 => {}
        _ => e.invalid(
            spec.path(),
            format!("{{{}}}", set.join(", ")),
            format!("{ONE}, but multiple fields are set"),
        ),
    }
}

/// The devices, or the counters that devices of other slices share.
fn devices(e: &mut FieldErrors, spec: &Cursor) {
    let (devices, counters) = (spec.child("devices"), spec.child("sharedCounters"));
    if !devices.is_absent() && !counters.is_absent() {
        let detail = "only one of `sharedCounters` or `devices` is allowed";
        e.invalid(spec.path(), "", detail);
    }
    let mut each = devices.items();
    let large = each.any(|one| !one.child("taints").is_empty() || !one.child("consumesCounters").is_empty());
    let most = if large { LARGE_DEVICES_MAX } else { DEVICES_MAX };
    if rules::bounded(e, &devices, most) {
        let places = spec.child("perDeviceNodeSelection").bool() == Some(true);
        for device in devices.items() {
            device::device(e, &device, places);
        }
        rules::distinct(e, &devices, rules::text_of("name"));
    }
    if rules::bounded(e, &counters, COUNTER_SETS_MAX) {
        for set in counters.items() {
            device::counters(e, &set, "name");
        }
        rules::distinct(e, &counters, rules::text_of("name"));
    }
}
