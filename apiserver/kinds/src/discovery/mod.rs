//! Kinds of `discovery.k8s.io`.

use std::collections::HashSet;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};

use crate::kind::{Column, Kind, resource};
use crate::{cells, check, equal, set, strategy, warnings};

const ENDPOINTS_MAX: usize = 1000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;
const HINTS_MAX: usize = 8;
const SHOWN_MAX: usize = 3;
/// The managers of slices whose warnings nobody reads.
const CONTROLLERS: [&str; 2] = [
    "endpointslice-controller.k8s.io",
    "endpointslicemirroring-controller.k8s.io",
];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "AddressType",
        "addressType specifies the type of address carried by this EndpointSlice.",
    ),
    cells::text(
        "Ports",
        "ports specifies the list of network ports exposed by each endpoint in this slice.",
    ),
    cells::text(
        "Endpoints",
        "endpoints is a list of unique endpoints in this slice.",
    ),
    cells::AGE,
];

/// EndpointSlice: a part of the endpoints behind a Service.
pub struct EndpointSlice;

impl Kind for EndpointSlice {
    resource!("discovery.k8s.io", "v1", "endpointslices");

    fn set_defaults(&self, obj: &mut Value) {
        for port in set::items(obj, "ports") {
            set::absent(port, "name", "");
            set::absent(port, "protocol", "TCP");
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        drop_topology(obj, &Value::Null);
        strategy::first_generation(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let same = |field: &&str| equal::same_field(new, old, field);
        let changed = !["addressType", "endpoints", "ports"].iter().all(same)
            || new["metadata"]["labels"] != old["metadata"]["labels"];
        if !same(&"endpoints") {
            drop_topology(new, old);
        }
        strategy::set_generation(new, old, changed);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let slice = Cursor::root(new);
        let kind = slice.child("addressType");
        check::one_of(&mut e, &kind, &["FQDN", "IPv4", "IPv6"]);
        if let Some(old) = old {
            check::immutable(&mut e, &kind, &Cursor::root(old).child("addressType"));
        }
        ports(&mut e, &slice.child("ports"));
        // What old versions took may stay as it is.
        if old.is_none_or(|old| !equal::same_field(new, old, "endpoints")) {
            endpoints(&mut e, &slice.child("endpoints"), kind.str());
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut out = Vec::new();
        if old.is_none() && new["addressType"] == "FQDN" {
            out.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
        }
        if meta::label(new, "endpointslice.kubernetes.io/managed-by")
            .is_some_and(|by| CONTROLLERS.contains(&by))
        {
            return out;
        }
        for address in Cursor::root(new)
            .child("endpoints")
            .items()
            .flat_map(|endpoint| endpoint.child("addresses").items())
        {
            warnings::ip(&mut out, &address);
        }
        out
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let ports: Vec<String> = cells::list(&obj["ports"])
            .iter()
            .map(|port| {
                port["port"].as_i64().map_or_else(
                    || port["name"].as_str().unwrap_or("*").to_owned(),
                    |number| number.to_string(),
                )
            })
            .collect();
        let addresses: Vec<String> = cells::list(&obj["endpoints"])
            .iter()
            .flat_map(|endpoint| cells::list(&endpoint["addresses"]))
            .map(|address| address.as_str().unwrap_or("").to_owned())
            .collect();
        let shown = |items: &[String]| match cells::joined(items, SHOWN_MAX) {
            text if text.is_empty() => "<unset>".to_owned(),
            text => text,
        };
        vec![
            cells::name(obj),
            obj["addressType"].as_str().unwrap_or("").into(),
            shown(&ports).into(),
            shown(&addresses).into(),
            cells::age(obj, now),
        ]
    }
}

fn endpoints(e: &mut FieldErrors, list: &Cursor, kind: &str) {
    if list.len() > ENDPOINTS_MAX {
        e.too_many(list.path(), list.len(), ENDPOINTS_MAX);
        return;
    }
    for endpoint in list.items() {
        let addresses = endpoint.child("addresses");
        if addresses.is_empty() {
            e.required(addresses.path(), "must contain at least 1 address");
        } else if addresses.len() > ADDRESSES_MAX {
            e.too_many(addresses.path(), addresses.len(), ADDRESSES_MAX);
        }
        for address in addresses.items() {
            self::address(e, &address, &addresses, kind);
        }
        let node = endpoint.child("nodeName");
        if !node.is_absent() {
            check::named(e, &node, names::is_dns1123_subdomain);
        }

        if !endpoint.child("hostname").is_absent() {
            check::named(e, &endpoint.child("hostname"), names::is_dns1123_label);
        }
        let hints = endpoint.child("hints");
        self::hints(e, &hints.child("forZones"), names::is_valid_label_value);
        self::hints(e, &hints.child("forNodes"), names::is_dns1123_subdomain);
    }
}

/// An address of the slice's kind; one of the other family is told at the list.
fn address(e: &mut FieldErrors, c: &Cursor, list: &Cursor, kind: &str) {
    match kind {
        "IPv4" | "IPv6" if check::ip(e, c) => {
            if (kind == "IPv6") != c.str().contains(':') {
                e.invalid(list.path(), c.str(), format!("must be an {kind} address"));
            }
            if let Ok(ip) = c.str().parse::<std::net::Ipv6Addr>()
                && kind == "IPv6"
                && ip.to_string() != c.str()
            {
                check::invalid_str(e, c, format!("must be in canonical form (\"{ip}\")"));
            }
            crate::core::non_special_ip(e, c);
        }
        "FQDN" => check::required_name(e, c, names::is_fully_qualified_domain_name),
        _ => {}
    }
}

fn hints(e: &mut FieldErrors, list: &Cursor, rule: check::NameRule) {
    if list.len() > HINTS_MAX {
        e.too_many(list.path(), list.len(), HINTS_MAX);
        return;
    }
    check::unique(e, list, "name");
    for hint in list.items() {
        check::named(e, &hint.child("name"), rule);
    }
}

fn ports(e: &mut FieldErrors, list: &Cursor) {
    if list.len() > PORTS_MAX {
        e.too_many(list.path(), list.len(), PORTS_MAX);
        return;
    }
    let mut seen = HashSet::new();
    for port in list.items() {
        let name = port.child("name");
        if !name.str().is_empty() {
            check::named(e, &name, names::is_dns1123_label);
        }
        if !seen.insert(name.str()) {
            e.duplicate(name.path(), name.str());
        }
        check::supported(e, &port.child("protocol"), &["SCTP", "TCP", "UDP"]);
        if !port.child("appProtocol").is_absent() {
            check::label_name(e, &port.child("appProtocol"));
        }
    }
}

/// `deprecatedTopology` cannot be written in v1. A node that the `old` slice names there moves to `nodeName`.
fn drop_topology(slice: &mut Value, old: &Value) {
    const NODE: &str = "kubernetes.io/hostname";
    let stored = cells::list(&old["endpoints"]).iter();
    let stored: HashSet<&str> = stored
        .filter_map(|one| one["deprecatedTopology"][NODE].as_str())
        .collect();
    for endpoint in set::items(slice, "endpoints") {
        if let Some(topology) = set::remove(endpoint, "deprecatedTopology")
            && let Some(node) = topology[NODE].as_str()
            && stored.contains(node)
            && names::is_dns1123_subdomain(node).is_empty()
        {
            set::absent(endpoint, "nodeName", node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::create;
    use serde_json::json;

    #[test]
    fn rows_and_errors() {
        let slice = json!({"metadata": {"name": "s", "namespace": "d"}, "addressType": "IPv4",
            "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["fe80::1"]}]});
        let row = EndpointSlice.cells(&slice, Timestamp::UNIX_EPOCH);
        assert_eq!((&row[2], &row[3]), (&json!("80"), &json!("10.0.0.1,fe80::1")));
        assert_eq!(
            create(&EndpointSlice, slice),
            [
                "endpoints[1].addresses: Invalid value: \"fe80::1\": must be an IPv4 address",
                "endpoints[1].addresses[0]: Invalid value: \"fe80::1\": may not be in the link-local range \
                 (169.254.0.0/16, fe80::/10)",
            ]
        );
    }

    #[test]
    fn only_hand_written_addresses_get_warnings() {
        let mut slice = json!({"endpoints": [{"addresses": ["10.01.0.1"]}]});
        for (manager, count) in [("me", 1), (CONTROLLERS[0], 0), (CONTROLLERS[1], 0)] {
            slice["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] = manager.into();
            assert_eq!(EndpointSlice.warnings(&slice, None).len(), count);
        }
    }

    #[test]
    fn stored_node_outlives_its_topology() {
        let on = |node: &str| json!({"deprecatedTopology": {"kubernetes.io/hostname": node}});
        let old = json!({"endpoints": [on("a"), on("B!")]});
        let mut new = json!({"endpoints": [on("a"), on("B!"), on("c")]});
        EndpointSlice.prepare_update(&mut new, &old);
        assert_eq!(new["endpoints"], json!([{"nodeName": "a"}, {}, {}]));
    }
}
