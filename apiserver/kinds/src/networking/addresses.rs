//! ServiceCIDR and IPAddress: cluster IP ranges and allocations.

use std::net::IpAddr;

use ipnet::IpNet;
use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::json;

use crate::kind::{Column, Kind, Subresource, resource};
use crate::{cells, check, metadata, strategy};

const IP_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "ParentRef",
        "ParentRef references the resource that an IPAddress is attached to.",
    ),
];
const CIDR_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "CIDRs",
        "CIDRs defines the IP blocks in CIDR notation from which to assign service cluster IPs.",
    ),
    cells::AGE,
];

/// One allocated address; its name is the address.
pub struct IPAddress;
/// A range of cluster IPs.
pub struct ServiceCIDR;

impl Kind for IPAddress {
    resource!("networking.k8s.io", "v1", "ipaddresses");

    fn suffixes_generated_name(&self) -> bool {
        false
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, canonical_ip);
        let parent = Cursor::root(new).child("spec").child("parentRef");
        if let Some(old) = old {
            let before = Cursor::root(old).child("spec").child("parentRef");
            check::immutable(&mut e, &parent, &before);
        }
        if parent.is_absent() {
            e.required(parent.path(), "");
            return e;
        }
        let group = parent.child("group");
        if !group.str().is_empty() {
            check::named(&mut e, &group, names::is_dns1123_subdomain);
        }
        for key in ["resource", "name"] {
            check::required_name(&mut e, &parent.child(key), metadata::path_segment_name);
        }
        if !parent.child("namespace").str().is_empty() {
            check::named(&mut e, &parent.child("namespace"), metadata::path_segment_name);
        }
        e
    }

    fn columns(&self) -> &[Column] {
        IP_COLUMNS
    }

    fn cells(&self, obj: &Value, _now: Timestamp) -> Vec<Value> {
        let parent = &obj["spec"]["parentRef"];
        let text = |key: &str| parent[key].as_str().unwrap_or("");
        let resource = match text("group") {
            "" => text("resource").to_owned(),
            group => format!("{}.{group}", text("resource")),
        };
        let name = match text("namespace") {
            "" => format!("{resource}/{}", text("name")),
            namespace => format!("{resource}/{namespace}/{}", text("name")),
        };
        let shown = if parent.is_null() {
            "<none>".to_owned()
        } else {
            name
        };
        vec![cells::name(obj), shown.into()]
    }
}

fn canonical_ip(name: &str) -> Vec<String> {
    let mut e = FieldErrors::default();
    if check::ip(&mut e, &Cursor::root(&name.into())) {
        let canonical = name
            .parse::<IpAddr>()
            .map_or_else(|_| String::new(), |ip| ip.to_string());
        return not_canonical(name, &canonical).into_iter().collect();
    }
    e.0.into_iter().map(|error| error.detail).collect()
}

fn not_canonical(text: &str, canonical: &str) -> Option<String> {
    (text != canonical).then(|| format!("must be in canonical form ({canonical:?})"))
}

/// Ranges, at most one of each family.
fn ranges(e: &mut FieldErrors, list: &Cursor) {
    if list.is_empty() {
        e.required(list.path(), "at least one CIDR required");
        return;
    }
    if list.len() > 2 {
        e.invalid(
            list.path(),
            json!({"cidrs": list.value()}),
            "may only hold up to 2 values",
        );
        return;
    }
    for range in list.items() {
        if check::cidr(e, &range)
            && let Ok(net) = range.str().parse::<IpNet>()
            && let Some(detail) = not_canonical(range.str(), &net.to_string())
        {
            check::invalid_str(e, &range, detail);
        }
    }
    let families: Vec<bool> = list
        .items()
        .filter_map(|range| range.str().parse::<IpNet>().ok())
        .map(|range| range.addr().is_ipv4())
        .collect();
    if let [one, other] = families[..]
        && one == other
    {
        let detail =
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        check::invalid(e, list, detail);
    }
}

/// A range stays; one of the other family may come beside it.
fn kept_ranges(e: &mut FieldErrors, list: &Cursor, before: &[Value]) {
    let grows = before.len() == 1 && list.len() == 2;
    if !grows && list.len() != before.len() {
        check::invalid(e, list, check::IMMUTABLE);
        return;
    }
    for (range, before) in list.items().zip(before) {
        if range.value() != before {
            check::invalid_str(e, &range, check::IMMUTABLE);
        }
    }
    if grows {
        ranges(e, list);
    }
}

impl Kind for ServiceCIDR {
    resource!("networking.k8s.io", "v1", "servicecidrs");

    fn prepare_create(&self, obj: &mut Value) {
        crate::set::remove(obj, "status");
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        crate::set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let cidrs = Cursor::root(new).child("spec").child("cidrs");
        match old {
            Some(old) => kept_ranges(&mut e, &cidrs, cells::list(&old["spec"]["cidrs"])),
            None => ranges(&mut e, &cidrs),
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&strategy::Status {
            kept_metadata: strategy::USER_METADATA,
            ..strategy::STATUS
        })
    }

    fn columns(&self) -> &[Column] {
        CIDR_COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let cidrs: Vec<&str> = cells::list(&obj["spec"]["cidrs"])
            .iter()
            .filter_map(Value::as_str)
            .collect();
        vec![cells::name(obj), cidrs.join(",").into(), cells::age(obj, now)]
    }
}
