//! Cluster IPs, IP families and node ports of Services: keeping the two forms in step, and what may change.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::json;

use super::service;
use crate::{cells, check, equal, set};

const FIXED: &str = "may not change once set";

/// Without a cluster IP, by request.
pub fn is_headless(spec: &Value) -> bool {
    matches!(cells::list(&spec["clusterIPs"]), [one] if one == "None")
}

/// A headless Service without a selector needs no address, so it can have any IP family.
pub fn allows_any_family(spec: &Value) -> bool {
    is_headless(spec) && set::is_zero(&spec["selector"])
}

/// Whether an update that omits `ipFamilies` keeps the stored ones, because nothing that they follow from has changed.
pub fn inherits_families(spec: &Value, old: &Value) -> bool {
    spec["clusterIPs"] == old["clusterIPs"] && allows_any_family(spec) == allows_any_family(old)
}

fn needs_cluster_ip(spec: &Value) -> bool {
    spec["type"] != "ExternalName"
}

fn needs_node_port(spec: &Value) -> bool {
    spec["type"] == "NodePort"
        || spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != false
}

/// Clients may write `clusterIP` alone; `clusterIPs` follows it, and the other way round.
pub fn normalize(spec: &mut Value, old: Option<&Value>) {
    let none = Value::Null;
    let old = old.unwrap_or(&none);
    let one = spec["clusterIP"].clone();
    if set::is_zero(old) {
        if !set::is_zero(&one) {
            set::zero(spec, "clusterIPs", vec![one]);
        }
        return;
    }
    let single_changed = !equal::same(&one, &old["clusterIP"]);
    let list_changed = !equal::same(&spec["clusterIPs"], &old["clusterIPs"]);
    if single_changed && set::is_zero(&one) && !list_changed {
        set::remove(spec, "clusterIPs");
    } else if single_changed && !list_changed {
        match spec["clusterIPs"].get_mut(0) {
            Some(first) => *first = one,
            None => set::put(spec, "clusterIPs", vec![one]),
        }
    } else if single_changed && set::is_zero(&spec["clusterIPs"]) && !set::is_zero(&one) {
        set::put(spec, "clusterIPs", vec![one]);
    } else if !single_changed && set::is_zero(&spec["clusterIPs"]) && list_changed && !set::is_zero(&one) {
        set::put(spec, "clusterIPs", old["clusterIPs"].clone());
    }
}

/// What was allocated stays where the client left it out.
pub fn keep_allocated(spec: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && needs_cluster_ip(spec) {
        let (one, list) = (old["clusterIP"].clone(), old["clusterIPs"].clone());
        if !set::is_zero(&one) {
            set::zero(spec, "clusterIP", one.clone());
        }
        if spec["clusterIP"] == one && !set::is_zero(&list) {
            set::zero(spec, "clusterIPs", list);
        }
        if !set::is_zero(&old["ipFamilyPolicy"]) {
            set::absent(spec, "ipFamilyPolicy", old["ipFamilyPolicy"].clone());
        }
        if !set::is_zero(&old["ipFamilies"]) && inherits_families(spec, old) {
            set::absent(spec, "ipFamilies", old["ipFamilies"].clone());
        }
    }
    if needs_node_port(old) && needs_node_port(spec) {
        keep_node_ports(spec, old);
    }
    if service::needs_health_check(old) && service::needs_health_check(spec) {
        let before = old["healthCheckNodePort"].clone();
        if !set::is_zero(&before) {
            set::zero(spec, "healthCheckNodePort", before);
        }
    }
}

fn keep_node_ports(spec: &mut Value, old: &Value) {
    let used = node_ports(spec);
    let stored = cells::by(&old["ports"], "name");
    for port in set::items(spec, "ports").filter(|port| set::is_zero(&port["nodePort"])) {
        let before = stored.get(port["name"].as_str().unwrap_or(""));
        if let Some(number) = before.and_then(|before| before["nodePort"].as_i64())
            && number != 0
            && !used.contains(&number)
        {
            set::put(port, "nodePort", number);
        }
    }
}

fn node_ports(spec: &Value) -> HashSet<i64> {
    let ports = cells::list(&spec["ports"]).iter();
    ports.filter_map(|port| port["nodePort"].as_i64()).collect()
}

/// A change of type clears what the new type cannot have, where the client left it as it was.
pub fn drop_by_type(spec: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && !needs_cluster_ip(spec) {
        for key in [
            "clusterIP",
            "clusterIPs",
            "ipFamilies",
            "ipFamilyPolicy",
            "internalTrafficPolicy",
        ] {
            drop_same(spec, old, key);
        }
    }
    let may_have_node_ports = |spec: &Value| spec["type"] == "NodePort" || spec["type"] == "LoadBalancer";
    if may_have_node_ports(old) && !may_have_node_ports(spec) && node_ports(spec).is_subset(&node_ports(old))
    {
        for port in set::items(spec, "ports") {
            set::remove(port, "nodePort");
        }
    }
    if service::needs_health_check(old) && !service::needs_health_check(spec) {
        drop_same(spec, old, "healthCheckNodePort");
    }
    if old["type"] == "LoadBalancer" && spec["type"] != "LoadBalancer" {
        drop_same(spec, old, "allocateLoadBalancerNodePorts");
        drop_same(spec, old, "loadBalancerClass");
    }
    if service::externally_accessible(old) && !service::externally_accessible(spec) {
        drop_same(spec, old, "externalTrafficPolicy");
    }
}

fn drop_same(to: &mut Value, old: &Value, key: &str) {
    if equal::same(&to[key], &old[key]) {
        set::remove(to, key);
    }
}

/// Families of a cluster of one family: IPv4, unless the address asked for is IPv6. A headless Service without
/// selector has endpoints of its own making, so it may have both.
pub fn set_families(spec: &mut Value) {
    if !needs_cluster_ip(spec) {
        return;
    }
    if allows_any_family(spec) {
        set::absent(spec, "ipFamilyPolicy", "RequireDualStack");
        set::zero(spec, "ipFamilies", json!(["IPv4", "IPv6"]));
        return;
    }
    set::absent(spec, "ipFamilyPolicy", "SingleStack");
    let family = match spec["clusterIPs"][0].as_str() {
        Some(ip) if ip.contains(':') => "IPv6",
        _ => "IPv4",
    };
    set::zero(spec, "ipFamilies", vec![family]);
}

/// `clusterIP`, `clusterIPs`, `ipFamilies` and `ipFamilyPolicy` against each other. `old` is the stored spec, or null.
pub fn fields(e: &mut FieldErrors, c: &Cursor, old: &Value) {
    if c.child("type").str() == "ExternalName" {
        return;
    }
    let (one, list, families) = (c.child("clusterIP"), c.child("clusterIPs"), c.child("ipFamilies"));
    let first = list.items().next();
    match (one.str(), first) {
        ("", Some(_)) => check::invalid(e, &list, "must be empty when `clusterIP` is not specified"),
        (ip, None) if !ip.is_empty() => e.required(list.path(), ""),
        (ip, Some(first)) if first.str() != ip => {
            check::invalid(e, &list, "first value must match `clusterIP`");
        }
        _ => {}
    }
    let (mut seen, mut distinct) = (HashSet::new(), Vec::new());
    for family in families.items() {
        check::supported(e, &family, &["IPv4", "IPv6"]);
        match seen.insert(family.str()) {
            true => distinct.push(family.str()),
            false => e.duplicate(family.path(), family.str()),
        }
    }
    check::one_of_or_absent(
        e,
        &c.child("ipFamilyPolicy"),
        &["PreferDualStack", "RequireDualStack", "SingleStack"],
    );
    if addresses(e, &list, &old["clusterIPs"]) && !is_headless(c.value()) {
        for (index, (ip, family)) in list.items().zip(&distinct).enumerate() {
            if ["IPv4", "IPv6"].contains(family) && (*family == "IPv6") != is_ipv6(&ip) {
                let detail = format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
                check::invalid_str(e, &ip, detail);
            }
        }
    }
}

/// An IPv4-mapped address counts as IPv4.
fn is_ipv6(ip: &Cursor) -> bool {
    names::parse_ip_sloppy(ip.str()).is_some_and(|ip| ip.to_canonical().is_ipv6())
}

/// A `stored` address may keep a legacy form, such as leading zeros, while the second one comes or goes.
fn addresses(e: &mut FieldErrors, list: &Cursor, stored: &Value) -> bool {
    let stored = cells::texts(stored);
    let mut valid = true;
    for (index, ip) in list.items().enumerate() {
        if index == 0 && ip.str() == "None" {
            if list.len() > 1 {
                valid = false;
                check::invalid(e, list, "'None' must be the first and only value");
            }
            continue;
        }
        valid &= stored.contains(ip.str()) || check::ip(e, &ip);
    }
    if list.len() > 2 {
        check::invalid(e, list, "may only hold up to 2 values");
    }
    let sixes = list.items().filter(is_ipv6).count();
    if valid && list.len() > 1 && (sixes == 0 || sixes == list.len()) {
        check::invalid(e, list, "may specify no more than one IP for each IP family");
    }
    valid
}

/// A port or node port is used once for each protocol, and the health check has a node port of its own.
pub fn ports(e: &mut FieldErrors, spec: &Cursor) {
    let ports = spec.child("ports");
    let repeated = |key: &'static str| {
        let mut seen = HashSet::new();
        ports.items().filter(move |port| {
            let number = port.child(key);
            !number.is_zero() && !seen.insert((port.child("protocol").str(), number.i64()))
        })
    };
    for port in repeated("nodePort") {
        let node = port.child("nodePort");
        e.duplicate(node.path(), node.value().clone());
    }
    for port in repeated("port") {
        let (protocol, number) = (port.child("protocol").str(), port.child("port").value());
        e.duplicate(
            port.path(),
            json!({"protocol": protocol, "port": number, "targetPort": 0}),
        );
    }
    let health = spec.child("healthCheckNodePort");
    if service::needs_health_check(spec.value()) && !health.is_zero() {
        for node in ports.items().map(|port| port.child("nodePort")) {
            if node.value() == health.value() {
                check::invalid_int(e, &node, "provided port is already allocated");
            }
        }
    }
}

/// The primary address and family are fixed; a second one may come and, with `SingleStack`, go.
pub fn update(e: &mut FieldErrors, c: &Cursor, old: &Value) {
    let external = c.child("type").str() == "ExternalName" || old["type"] == "ExternalName";
    let (headless, was_headless) = (is_headless(c.value()), is_headless(old));
    let stays_headless = headless && was_headless;
    if !external && !stays_headless {
        changed(
            e,
            c,
            old,
            ("clusterIPs", "primary clusterIP can not be unset", "clusterIP"),
        );
    }
    if !external && !headless && !was_headless {
        changed(
            e,
            c,
            old,
            ("ipFamilies", "primary ipFamily can not be unset", "ipFamily"),
        );
    }
    let class = c.child("loadBalancerClass");
    if c.child("type").str() == "LoadBalancer"
        && old["type"] == "LoadBalancer"
        && class.value() != &old["loadBalancerClass"]
    {
        check::invalid(e, &class, FIXED);
    }
    if service::needs_health_check(old)
        && service::needs_health_check(c.value())
        && c.child("healthCheckNodePort").value() != &old["healthCheckNodePort"]
    {
        e.forbidden(c.child("healthCheckNodePort").path(), check::IMMUTABLE);
    }
}

fn changed(e: &mut FieldErrors, c: &Cursor, old: &Value, (key, unset, what): (&str, &str, &str)) {
    let list = c.child(key);
    let (now, before) = (cells::list(list.value()), cells::list(&old[key]));
    let at = |index: usize| list.path().index(index);
    if now.len() == before.len() {
        let changed = now.iter().zip(before).enumerate().filter(|(_, (a, b))| a != b);
        for (index, _) in changed.take(check::repeats_max(list.value())) {
            e.invalid(&at(index), list.value().clone(), FIXED);
        }
        return;
    }
    if now.is_empty() {
        e.invalid(&at(0), json!([]), unset);
    } else if !before.is_empty() && now[0] != before[0] {
        // Upstream shows the addresses here, also in the error about families.
        e.invalid(&at(0), c.child("clusterIPs").value().clone(), FIXED);
    }
    let policy = c.child("ipFamilyPolicy");
    if now.len() == 1 && before.len() > 1 && policy.str() != "SingleStack" {
        let detail = format!("must be set to 'SingleStack' when releasing the secondary {what}");
        check::invalid(e, &policy, detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_primary_family_is_reported_with_the_addresses() {
        let old = json!({"clusterIPs": ["10.1.0.7", "fd00::7"], "ipFamilies": ["IPv4", "IPv6"]});
        let new = json!({"clusterIPs": ["fd00::7"], "ipFamilies": ["IPv6"], "ipFamilyPolicy": "SingleStack"});
        let mut e = FieldErrors::default();
        update(&mut e, &Cursor::root(&new), &old);
        assert_eq!(
            e.0[1].to_string(),
            format!(r#"ipFamilies[0]: Invalid value: ["fd00::7"]: {FIXED}"#)
        );
    }
}
