//! Pod-level resources (KEP-2837): defaults, and consistency with the containers' resources.

use std::collections::BTreeSet;

use keelson_machinery::{Cursor, FieldErrors, Quantity, Value};
use keelson_rules::resources::{PodResources, ResourceList};

use super::resources;
use crate::{cells, check, set};

/// Where a pod names some resources as a whole, the others follow from its containers and its limits.
///
/// It runs on creation and resize, after admission, so that it counts the containers that webhooks add.
pub fn set_defaults(spec: &mut Value) {
    let names = |spec: &Value, list: &str, name: &str| !spec["resources"][list][name].is_null();
    if ["requests", "limits"]
        .iter()
        .all(|list| set::is_zero(&spec["resources"][list]))
    {
        return;
    }
    let limits = sums(spec, "limits", |name| {
        resources::is_huge_page(name) && !names(spec, "requests", name)
    });
    fill(spec, "limits", limits);
    let requests = sums(spec, "requests", |name| ["cpu", "memory"].contains(&name));
    fill(spec, "requests", requests);
    let limits = spec["resources"]["limits"].as_object().cloned();
    let known = |name: &str| resources::is_huge_page(name) || ["cpu", "memory"].contains(&name);
    let limits = limits.into_iter().flatten().filter(|(name, _)| known(name));
    fill(spec, "requests", limits.collect());

    let limited_everywhere = |name: &str| {
        let mut containers = ["initContainers", "containers"]
            .iter()
            .flat_map(|list| cells::list(&spec[list]));
        containers.all(|container| names(container, "limits", name))
    };
    let totals = aggregate(&Cursor::root(spec), "limits").into_iter();
    let limits = totals
        .filter(|(name, _)| known(name) && limited_everywhere(name))
        .filter_map(|(name, total)| {
            let request = check::parse_quantity(&spec["resources"]["requests"][&name])?;
            Some((name, request.max(total).to_string().into()))
        });
    let limits = limits.collect();
    fill(spec, "limits", limits);
}

/// A client that does not know pod-level resources must not remove them.
pub fn keep_omitted(spec: &mut Value, old: &Value) {
    if spec["resources"].is_null() {
        set::copy(spec, old, "resources");
    }
}

/// What the containers have of these resources.
fn sums(spec: &Value, list: &str, wanted: impl Fn(&str) -> bool) -> Vec<(String, Value)> {
    let sums = aggregate(&Cursor::root(spec), list).into_iter();
    let sums = sums.filter(|(name, _)| wanted(name));
    sums.map(|(name, amount)| (name, amount.to_string().into()))
        .collect()
}

fn fill(spec: &mut Value, list: &str, amounts: Vec<(String, Value)>) {
    if amounts.is_empty() {
        return;
    }
    let own = set::object(set::object(spec, "resources"), list);
    for (name, amount) in amounts {
        set::absent(own, &name, amount);
    }
}

/// `resources` of the pod, by themselves and against those of the containers.
pub fn resources(e: &mut FieldErrors, spec: &Cursor, claims: &BTreeSet<&str>) {
    let c = spec.child("resources");
    if c.is_absent() {
        return;
    }
    if spec.child("os").child("name").str() == "windows" {
        e.forbidden(c.path(), "may not be set for a windows pod");
        return;
    }
    resources::pod(e, &c, claims);
    let (requests, limits) = (c.child("requests"), c.child("limits"));
    for (name, asked) in &aggregate(spec, "requests") {
        holds(e, &requests, name, asked, "requests");
    }
    for (name, most) in &aggregate(spec, "limits") {
        if resources::is_huge_page(name) {
            holds(e, &limits, name, most, "limits");
        }
    }
    container_limits(e, spec, &limits);
}

fn holds(e: &mut FieldErrors, own: &Cursor, name: &str, sum: &Quantity, what: &str) {
    let Some(amount) = own.value().get(name).and_then(check::parse_quantity) else {
        return;
    };
    if *sum > amount {
        let detail = format!("must be greater than or equal to aggregate container {what} of {sum}");
        e.invalid(&own.path().key(name), amount.to_string(), detail);
    }
}

/// The path is upstream's, though there is no such field.
fn container_limits(e: &mut FieldErrors, spec: &Cursor, limits: &Cursor) {
    let containers = spec.child("resources").path().child("containers");
    for (index, container) in spec.child("containers").items().enumerate() {
        for (name, limit) in container.child("resources").child("limits").entries() {
            let (Some(limit), Some(most)) = (
                check::parse_quantity(limit.value()),
                limits.value().get(name).and_then(check::parse_quantity),
            ) else {
                continue;
            };
            if limit > most {
                let at = containers.index(index).key(name).child("limits");
                let detail = format!("must be less than or equal to pod limits of {most}");
                e.invalid(&at, limit.to_string(), detail);
            }
        }
    }
}

/// What the containers need at most at one time: sidecars run beside the others, init containers one after the other.
fn aggregate(spec: &Cursor, list: &str) -> ResourceList {
    let pod = PodResources::from_json_spec(spec.value());
    if list == "limits" {
        pod.container_limits()
    } else {
        pod.container_requests()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn requests_follow_from_containers_and_then_from_limits() {
        let mut spec = json!({"resources": {"limits": {"cpu": "2", "memory": "1Gi"}},
            "containers": [{"resources": {"requests": {"cpu": "500m"}}},
                {"resources": {"requests": {"cpu": "250m"}}}]});
        set_defaults(&mut spec);
        assert_eq!(
            spec["resources"]["requests"],
            json!({"cpu": "750m", "memory": "1Gi"})
        );
    }

    #[test]
    fn a_pod_without_resources_of_its_own_gets_none() {
        let mut spec = json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]});
        set_defaults(&mut spec);
        assert_eq!(spec.get("resources"), None);
    }

    #[test]
    fn sidecars_add_to_what_runs_beside_them() {
        let asks = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = asks("1");
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({"containers": [asks("1")], "initContainers": [sidecar, asks("3")]});
        let sums = aggregate(&Cursor::root(&spec), "requests");
        assert_eq!(sums["cpu"].to_string(), "4");
    }
}
