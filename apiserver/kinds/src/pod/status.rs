//! The `status` subresource of pods: what kubelets and schedulers write.

use std::collections::{HashMap, VecDeque};

use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::{annotations, container_status};
use crate::kind::Subresource;
use crate::{cells, check, metadata, set};

pub struct PodStatus;

impl Subresource for PodStatus {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "spec");
        for key in ["ownerReferences", "generation", "deletionTimestamp"] {
            set::copy(set::object(new, "metadata"), &old["metadata"], key);
        }
        // A client that does not know these fields must not remove them.
        for key in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
            if new["status"][key].is_null() && !old["status"][key].is_null() {
                set::copy(set::object(new, "status"), &old["status"], key);
            }
        }
        if new["status"]["resourceClaimStatuses"]
            .as_array()
            .is_some_and(Vec::is_empty)
        {
            set::remove(set::object(new, "status"), "resourceClaimStatuses");
        }
        let class = old["status"]["qosClass"].clone();
        if !class.is_null() {
            set::zero(set::object(new, "status"), "qosClass", class);
        }
        if let Some(status) = set::some(new, "status") {
            keep_observed_generations(status, &old["status"]);
        }
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        let mut e = metadata::validate_update(new, old);
        metadata::added_finalizers(&mut e, new, Some(old));
        annotations::unchanged(&mut e, new, old);
        let (status, before) = (
            Cursor::root(new).child("status"),
            Cursor::root(old).child("status"),
        );
        conditions(&mut e, &status);
        let nominated = "nominatedNodeName";
        self::nominated(
            &mut e,
            &status.child(nominated),
            &before.child(nominated),
            &old["spec"],
        );
        generation(&mut e, &status);
        if status.child("qosClass").str() != before.child("qosClass").str() {
            check::invalid_str(&mut e, &status.child("qosClass"), check::IMMUTABLE);
        }
        container_status::lists(&mut e, &status, &before, &old["spec"]);
        claim_statuses(&mut e, &status, &new["spec"]);
        let extended = status.child("extendedResourceClaimStatus");
        container_status::extended_claim(&mut e, &extended, &new["spec"]);
        ips(&mut e, &status.child("podIPs"));
        let (host, hosts) = (status.child("hostIP"), status.child("hostIPs"));
        if let Some(first) = hosts.items().next()
            && first.child("ip").str() != host.str()
        {
            check::invalid_str(&mut e, &first.child("ip"), "must be equal to `hostIP`");
        }
        ips(&mut e, &hosts);
        e
    }

    fn warnings(&self, new: &Value, _old: &Value) -> Vec<String> {
        let (status, mut out) = (Cursor::root(new).child("status"), Vec::new());
        for address in status
            .child("podIPs")
            .items()
            .chain(status.child("hostIPs").items())
        {
            crate::warnings::ip(&mut out, &address.child("ip"));
        }
        out
    }
}

/// A client that does not know `observedGeneration` must not erase it. Conditions of one type are paired in order.
fn keep_observed_generations(status: &mut Value, old: &Value) {
    const FIELD: &str = "observedGeneration";
    let keep = |new: &mut Value, old: &Value| {
        if set::is_zero(&new[FIELD]) {
            set::copy(new, old, FIELD);
        }
    };
    keep(status, old);
    let mut stored: HashMap<&str, VecDeque<&Value>> = HashMap::new();
    for condition in cells::list(&old["conditions"]) {
        stored
            .entry(condition["type"].as_str().unwrap_or(""))
            .or_default()
            .push_back(condition);
    }
    for condition in set::items(status, "conditions") {
        let of_type = stored.get_mut(condition["type"].as_str().unwrap_or(""));
        if let Some(before) = of_type.and_then(VecDeque::pop_front) {
            keep(condition, before);
        }
    }
}

/// Types of conditions upstream does not know must be qualified names.
fn conditions(e: &mut FieldErrors, status: &Cursor) {
    for condition in status.child("conditions").items() {
        generation(e, &condition);
        let kind = condition.child("type").str();
        if ["PodScheduled", "Ready", "Initialized"].contains(&kind) {
            continue;
        }
        for message in names::is_qualified_name(kind) {
            e.invalid(&condition.path().child("Type"), kind, message);
        }
    }
}

fn generation(e: &mut FieldErrors, c: &Cursor) {
    let generation = c.child("observedGeneration");
    if generation.i64().is_some_and(|generation| generation < 0) {
        check::invalid_int(e, &generation, "must be a non-negative integer");
    }
}

/// Where a pod may go next; one that has a node goes nowhere.
fn nominated(e: &mut FieldErrors, new: &Cursor, old: &Cursor, spec: &Value) {
    if new.str() == old.str() || new.str().is_empty() {
        return;
    }
    check::named(e, new, names::is_dns1123_subdomain);
    if !set::is_zero(&spec["nodeName"]) {
        let detail = "may not be set on pods that are already bound to a node";
        e.forbidden(new.path(), detail);
    }
}

fn claim_statuses(e: &mut FieldErrors, status: &Cursor, spec: &Value) {
    let list = status.child("resourceClaimStatuses");
    check::unique(e, &list, "name");
    let known = cells::by(&spec["resourceClaims"], "name");
    for claim in list.items() {
        let name = claim.child("name");
        if !known.contains_key(name.str()) {
            check::invalid_str(
                e,
                &name,
                "must match the name of an entry in `spec.resourceClaims`",
            );
        }
        let made = claim.child("resourceClaimName");
        if !made.is_absent() {
            check::named(e, &made, names::is_dns1123_subdomain);
        }
    }
}

/// At most one address of each family.
fn ips(e: &mut FieldErrors, list: &Cursor) {
    let mut families: Vec<bool> = Vec::new();
    for item in list.items() {
        let ip = item.child("ip").str();
        check::ip(e, &Cursor::at(item.child("ip").value(), item.path().clone()));

        families.extend(names::parse_ip_sloppy(ip).map(|ip| ip.to_canonical().is_ipv6()));
    }
    if list.len() > 1 && (list.len() > 2 || families.len() != 2 || families[0] == families[1]) {
        check::invalid(e, list, "may specify no more than one IP for each IP family");
    }
}
