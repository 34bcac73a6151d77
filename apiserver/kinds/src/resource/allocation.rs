//! The status of a ResourceClaim: allocation, reservations and device status.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::request::{CONFIG_MAX, Requests};
use super::rules;
use crate::kind::Subresource;
use crate::pod::{affinity, drivers};
use crate::strategy::Status;
use crate::{cells, check, equal, set};

const RESERVED_MAX: usize = 256;
const RESULTS_MAX: usize = 32;
const CONDITIONS_MAX: usize = 8;
const DATA_BYTES_MAX: usize = 10 * 1024;
const ADDRESSES_MAX: usize = 16;
const INTERFACE_BYTES_MAX: usize = 256;
const HARDWARE_ADDRESS_BYTES_MAX: usize = 128;

pub struct ClaimStatus;

impl Subresource for ClaimStatus {
    /// Deallocating a device removes what its driver reported, so that controllers need not know that field.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        STATUS.prepare_update(new, old);
        let released = &allocated_ids(old) - &allocated_ids(new);
        let status = set::object(new, "status");
        if let Some(Value::Array(devices)) = status.get_mut("devices") {
            devices.retain(|device| !released.contains(&id(&Cursor::root(device))));
        }
        set::remove_if_zero(status, "devices");
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        Subresource::validate(&STATUS, new, old)
    }
}

fn allocated_ids(claim: &Value) -> HashSet<String> {
    let results = Cursor::root(&claim["status"]["allocation"]["devices"]["results"]);
    results.items().map(|result| id(&result)).collect()
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: crate::strategy::USER_METADATA,
    validate: |new, old, e| {
        let status = Cursor::root(new).child("status");
        let allocation = status.child("allocation");
        reserved(e, &status.child("reservedFor"));
        devices(e, &status.child("devices"), &allocated_ids(new));
        reservation(e, new, old);
        let before = Cursor::root(old).child("status").child("allocation");
        if allocation.is_absent() {
            return;
        }
        match before.is_absent() {
            true => {
                let known = Requests::of(&Cursor::root(new).child("spec").child("devices"));
                self::allocation(e, &allocation, &known);
            }
            false => check::immutable_as(e, "resource.v1.AllocationResult", &allocation, &before),
        }
    },
};

fn reserved(e: &mut FieldErrors, list: &Cursor) {
    if rules::bounded(e, list, RESERVED_MAX) {
        for consumer in list.items() {
            for key in ["resource", "name", "uid"] {
                check::required(e, &consumer.child(key));
            }
        }
        rules::distinct(e, list, rules::text_of("uid"));
    }
}

/// Only what was allocated can be reserved, and nobody comes to what is going.
fn reservation(e: &mut FieldErrors, new: &Value, old: &Value) {
    let reserved = Cursor::root(new).child("status").child("reservedFor");
    if reserved.is_empty() {
        return;
    }
    if new["status"]["allocation"].is_null() {
        let detail = "may not be specified when `allocated` is not set";
        e.forbidden(reserved.path(), detail);
        return;
    }
    let before = cells::list(&old["status"]["reservedFor"]);
    let mut consumers = reserved.items();
    let comes = |consumer: Cursor| !before.iter().any(|one| equal::same(one, consumer.value()));
    if !new["metadata"]["deletionTimestamp"].is_null() && consumers.any(comes) {
        let detail =
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        e.forbidden(reserved.path(), detail);
    }
}

fn allocation(e: &mut FieldErrors, c: &Cursor, requests: &Requests) {
    let devices = c.child("devices");
    let results = devices.child("results");
    if rules::bounded(e, &results, RESULTS_MAX) {
        for result in results.items() {
            requests.reference(e, &result.child("request"));
            device_name(e, &result);
            rules::binding_conditions(e, &result);
            rules::tolerations(e, &result.child("tolerations"));
            rules::share_id(e, &result.child("shareID"));
        }
    }
    let config = devices.child("config");
    // Of the class and of the claim.
    if rules::bounded(e, &config, 2 * CONFIG_MAX) {
        for one in config.items() {
            check::one_of(e, &one.child("source"), &["FromClaim", "FromClass"]);
            requests.references(e, &one.child("requests"));
            rules::opaque(e, &one);
        }
    }
    if !c.child("nodeSelector").is_absent() {
        affinity::node_selector(e, &c.child("nodeSelector"));
    }
}

/// A device has a name in a pool of a driver.
fn device_name(e: &mut FieldErrors, c: &Cursor) {
    drivers::csi_driver(e, &c.child("driver"));
    rules::pool_name(e, &c.child("pool"));
    check::named(e, &c.child("device"), names::is_dns1123_label);
}

fn id(c: &Cursor) -> String {
    let parts = ["driver", "pool", "device", "shareID"].map(|key| c.child(key));
    let count = if parts[3].str().is_empty() { 3 } else { 4 };
    let parts = parts[..count].iter().filter(|part| !part.is_absent());
    parts.map(Cursor::str).collect::<Vec<_>>().join("/")
}

/// What drivers say of devices that were allocated.
fn devices(e: &mut FieldErrors, list: &Cursor, allocated: &HashSet<String>) {
    for device in list.items() {
        device_name(e, &device);
        rules::share_id(e, &device.child("shareID"));
        if !allocated.contains(&id(&device)) {
            let detail = "must be an allocated device in the claim";
            e.invalid(device.path(), id(&device), detail);
        }
        let conditions = device.child("conditions");
        rules::bounded(e, &conditions, CONDITIONS_MAX);
        check::conditions(e, &conditions);
        let data = device.child("data");
        if !data.is_absent() {
            rules::raw_object(e, &data, DATA_BYTES_MAX);
        }
        network(e, &device.child("networkData"));
    }
    rules::distinct(e, list, id);
}

fn network(e: &mut FieldErrors, c: &Cursor) {
    for (key, most) in [
        ("interfaceName", INTERFACE_BYTES_MAX),
        ("hardwareAddress", HARDWARE_ADDRESS_BYTES_MAX),
    ] {
        if c.child(key).str().len() > most {
            e.too_long(c.child(key).path(), most);
        }
    }
    let addresses = c.child("ips");
    if rules::bounded(e, &addresses, ADDRESSES_MAX) {
        for address in addresses.items() {
            interface_address(e, &address);
        }
        rules::distinct(e, &addresses, |address| address.str().to_owned());
    }
}

/// An address with the length of its network.
fn interface_address(e: &mut FieldErrors, c: &Cursor) {
    match c.str().parse::<ipnet::IpNet>() {
        Err(_) => {
            let detail = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
            check::invalid_str(e, c, detail);
        }
        Ok(address) if address.to_string() != c.str() => {
            let detail = format!("must be in canonical form (\"{address}\")");
            check::invalid_str(e, c, detail);
        }
        Ok(_) => {}
    }
}
