//! Chooses a Service's IP families from its policy and the families of `--service-cluster-ip-range`.

use std::net::IpAddr;

use keelson_kinds::{allows_any_family, inherits_families};
use keelson_machinery::{FieldErrors, Path, Value};

const BOTH: [&str; 2] = ["IPv4", "IPv6"];

pub fn of(address: IpAddr) -> &'static str {
    BOTH[usize::from(address.is_ipv6())]
}

/// Sets `ipFamilies`. `requested` is that field as the client sent it; `old` is null for a create; `configured` starts with
/// the primary family. Malformed values are left to validation.
pub fn assign(
    spec: &mut Value,
    requested: &Value,
    old: &Value,
    configured: &[&str],
) -> Result<(), FieldErrors> {
    // An existing Service keeps its families when the cluster's change.
    let inherits = inherits_families(spec, old);
    let is_exempt = spec["ipFamilyPolicy"] == "PreferDualStack" && !items(requested).is_empty();
    let is_unchanged = (inherits || is_exempt && spec["clusterIPs"] == old["clusterIPs"])
        && ["ipFamilyPolicy", "ipFamilies"]
            .iter()
            .all(|field| spec[field] == old[field]);
    let known = BOTH
        .iter()
        .filter(|known| items(requested).iter().any(|family| family == *known));
    let is_known_policy = |policy| ["SingleStack", "PreferDualStack", "RequireDualStack"].contains(&policy);
    let is_malformed = known.count() < items(requested).len()
        || !spec["ipFamilyPolicy"].as_str().is_none_or(is_known_policy);
    if spec["type"] == "ExternalName"
        || is_unchanged
        || is_malformed
        || has_invalid_addresses(spec, requested)
    {
        return Ok(());
    }
    spec["ipFamilies"] = match items(requested) {
        [] if inherits => items(&old["ipFamilies"]),
        given => given,
    }
    .into();
    let mut errors = apply_policy(spec, old);
    let mut families = items(&spec["ipFamilies"]).to_vec();
    for (index, ip) in items(&spec["clusterIPs"]).iter().enumerate().skip(families.len()) {
        let Some(family) = ip.as_str().and_then(|ip| ip.parse().ok()).map(of) else {
            break;
        };
        if !configured.contains(&family) {
            errors.invalid(
                &path("clusterIPs").index(index),
                spec["clusterIPs"].clone(),
                format!("{family} is not configured on this cluster"),
            );
        }
        families.push(family.into());
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    complete(spec, families, configured)
}

/// Checks that the cluster has `families`, adds those that the policy asks for, and stores them.
fn complete(spec: &mut Value, mut families: Vec<Value>, configured: &[&str]) -> Result<(), FieldErrors> {
    let mut errors = FieldErrors::default();
    let available = if allows_any_family(spec) {
        &BOTH
    } else {
        configured
    };
    if spec["ipFamilyPolicy"] == "RequireDualStack" && available.len() < 2 {
        errors.invalid(
            &path("ipFamilyPolicy"),
            "RequireDualStack",
            "this cluster is not configured for dual-stack services",
        );
    }
    for (index, family) in families.iter().enumerate() {
        if !available.iter().any(|known| family == known) {
            errors.invalid(
                &path("ipFamilies").index(index),
                family.clone(),
                "not configured on this cluster",
            );
        }
    }
    let wanted = if spec["ipFamilyPolicy"] == "SingleStack" {
        1
    } else {
        2
    };
    for family in configured.iter().chain(available).copied().map(Value::from) {
        if families.len() < wanted && !families.contains(&family) {
            families.push(family);
        }
    }
    spec["ipFamilies"] = families.into();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// A change to `SingleStack` releases the secondary address and family; nothing else may.
fn apply_policy(spec: &mut Value, old: &Value) -> FieldErrors {
    let (mut errors, policy) = (FieldErrors::default(), spec["ipFamilyPolicy"].clone());
    for (field, one, many) in [
        ("clusterIPs", "cluster IP", "cluster IPs"),
        ("ipFamilies", "IP family", "IP families"),
    ] {
        let problem = match (policy == "SingleStack", items(&spec[field]).len()) {
            (true, 2) if spec[field] == old[field] => {
                spec[field] = items(&old[field])[..1].into();
                continue;
            }
            (true, 2) => {
                format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {many} are specified")
            }
            (false, 1) if items(&old[field]).len() == 2 => {
                format!("must be 'SingleStack' to release the secondary {one}")
            }
            _ => continue,
        };
        errors.invalid(&path("ipFamilyPolicy"), policy.clone(), problem);
    }
    errors
}

/// Whether validation will reject the addresses, whatever the cluster's families are.
fn has_invalid_addresses(spec: &Value, requested: &Value) -> bool {
    let is_invalid = |(index, ip): (usize, &Value)| {
        let address = ip.as_str().and_then(|ip| ip.parse::<IpAddr>().ok());
        address.map_or(ip.as_str() != Some("None"), |address| {
            address != address.to_canonical()
                || requested[index]
                    .as_str()
                    .is_some_and(|family| family != of(address))
        })
    };
    let family = |ip: &Value| ip.as_str()?.parse().ok().map(of);
    let addresses = items(&spec["clusterIPs"]);
    let is_one_per_family = match addresses {
        [] | [_] => true,
        [first, second] => family(first).zip(family(second)).is_some_and(|(a, b)| a != b),
        _ => false,
    };
    spec["clusterIP"] != spec["clusterIPs"][0]
        || !is_one_per_family
        || addresses.iter().enumerate().any(is_invalid)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn path(field: &str) -> Path {
    Path::new("spec").child(field)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn malformed_lists_are_left_to_validation() {
        for (addresses, families) in [
            (json!(["10.1.0.7", "10.1.0.8"]), json!(null)),
            (json!(["10.1.0.7", "None"]), json!(null)),
            (json!(["10.1.0.7", "fd00::7", "10.1.0.8"]), json!(null)),
            (json!(["fd00::7"]), json!(["IPv6", "IPv6"])),
        ] {
            let sent =
                json!({"ipFamilyPolicy": "SingleStack", "clusterIP": addresses[0], "clusterIPs": addresses});
            let mut spec = sent.clone();
            assert_eq!(assign(&mut spec, &families, &Value::Null, &BOTH), Ok(()));
            assert_eq!(spec, sent);
        }
    }
}
