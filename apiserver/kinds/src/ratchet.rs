//! Validation ratcheting: an update may keep a value that a newer rule forbids.
//!
//! Upstream disables some rules if the stored object already breaks them, and exempts stored values from others. Here
//! all rules run, and the errors that the stored object excuses are then removed. Valid updates cost nothing extra.

use keelson_machinery::{FieldError, FieldErrors, Value};

use crate::check::NOT_QUANTITY;
use crate::pod::drivers::ISCSI_INTERFACE_TOO_LONG;
use crate::{Kind, Subresource};

/// What of the stored object excuses an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    /// The same value, wrong for the same reason, in a field of the same rule.
    Value,
    /// Anything that breaks a rule of this option.
    Option(&'static str),
}
use Before::{Option as Switch, Value as Same};

const SPREADING: Before = Switch("selectors of spreading");
const AFFINITY: Before = Switch("selectors of affinity");
const NODE_AFFINITY: Before = Switch("required node affinity");
const SELECTOR: Before = Switch("the selector of a workload or budget");
const PEERS: Before = Switch("selectors of network policies");
const DEVICES: Before = Switch("devices of pods with users of their own");
const TOKEN_PATH: Before = Switch("paths of projected tokens");
const SYSCTLS: Before = Switch("sysctls");
const HUGE_PAGES: Before = Switch("indivisible huge pages");
const DELETION_COST: Before = Switch("the cost of deletion");
const SECRET_NAME: Before = Switch("names of TLS secrets");
const SIDE_EFFECTS: Before = Switch("side effects of webhooks");
const REVIEWS: Before = Switch("versions of admission reviews");
const IMAGE_REFERENCE: Before = Switch("image volumes without a reference");
const SYS_ADMIN: Before = Switch("CAP_SYS_ADMIN without privilege escalation");
const HOST_RULE: Before = Switch("hosts of rules");

/// Ends of paths, indexes and keys left out, with how each rule is eased; the first that fits counts.
const EASED: &[(&str, Before)] = &[
    ("topologySpreadConstraints.labelSelector.matchLabels", SPREADING),
    (
        "topologySpreadConstraints.labelSelector.matchExpressions.values",
        SPREADING,
    ),
    ("AffinityTerm.labelSelector.matchLabels", AFFINITY),
    ("AffinityTerm.labelSelector.matchExpressions.values", AFFINITY),
    ("AffinityTerm.namespaceSelector.matchLabels", AFFINITY),
    ("AffinityTerm.namespaceSelector.matchExpressions.values", AFFINITY),
    ("Execution.labelSelector.matchLabels", AFFINITY),
    ("Execution.labelSelector.matchExpressions.values", AFFINITY),
    ("Execution.namespaceSelector.matchLabels", AFFINITY),
    ("Execution.namespaceSelector.matchExpressions.values", AFFINITY),
    ("nodeSelectorTerms.matchExpressions.values", NODE_AFFINITY),
    ("spec.selector.matchLabels", SELECTOR),
    ("spec.selector.matchExpressions.values", SELECTOR),
    ("podSelector.matchLabels", PEERS),
    ("podSelector.matchExpressions.values", PEERS),
    ("namespaceSelector.matchLabels", PEERS),
    ("namespaceSelector.matchExpressions.values", PEERS),
    ("containers.volumeDevices", DEVICES),
    ("Containers.volumeDevices", DEVICES),
    ("sources.serviceAccountToken.path", TOKEN_PATH),
    ("securityContext.sysctls.name", SYSCTLS),
    ("volumes.image.reference", IMAGE_REFERENCE),
    ("containers.securityContext", SYS_ADMIN),
    ("Containers.securityContext", SYS_ADMIN),
    ("resources.requests", HUGE_PAGES),
    ("resources.limits", HUGE_PAGES),
    ("metadata.annotations", DELETION_COST),
    ("tls.secretName", SECRET_NAME),
    ("rules.host", HOST_RULE),
    ("webhooks.sideEffects", SIDE_EFFECTS),
    ("webhooks.admissionReviewVersions", REVIEWS),
    ("clientConfig.service.path", Same),
    ("ephemeralContainers.lifecycle", Same),
    ("ephemeralContainers.restartPolicy", Same),
    ("ClaimTemplate.metadata.deletionGracePeriodSeconds", Same),
    ("spec.timeZone", Same),
    ("spec.schedule", Same),
    ("spec.serviceName", Same),
    ("drivers.nodeID", Same),
    ("iscsi.targetportal", Same),
    ("volumes.name", Same),
    ("spec.clusterIPs", Same),
    ("spec.externalIPs", Same),
    ("spec.LoadBalancerSourceRanges", Same),
    ("spec.podCIDRs", Same),
    ("ipBlock.cidr", Same),
    ("ipBlock.except", Same),
    ("hostAliases.ip", Same),
    ("dnsConfig.nameservers", Same),
    ("addresses.ip", Same),
    ("matchConditions.expression", Same),
    ("validations.expression", Same),
    ("variables.expression", Same),
    ("status.podIPs", Same),
    ("status.hostIPs", Same),
    ("status.loadBalancer.ingress.ip", Same),
    ("status.addresses.address", Same),
];

/// Resource amounts are eased for this reason alone.
const INDIVISIBLE: &str = "is not positive integer multiple of";
/// Annotations are eased for this key alone.
const DELETION_COST_KEY: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The errors of an update that the stored object does not excuse.
pub fn not_excused(kind: &dyn Kind, errors: FieldErrors, old: &Value) -> FieldErrors {
    left(errors, || kind.validate(old, Some(old)))
}

/// As `not_excused`, of an update by a subresource.
pub fn not_excused_by(part: &dyn Subresource, errors: FieldErrors, old: &Value) -> FieldErrors {
    left(errors, || part.validate(old, old))
}

fn left(errors: FieldErrors, standing: impl FnOnce() -> FieldErrors) -> FieldErrors {
    if !errors.0.iter().any(|error| rule(error).is_some()) {
        return errors;
    }
    let standing = standing();
    let excuses = |before: &FieldError, error: &FieldError, (end, eased): (&str, Before)| {
        let Some((before_end, before_eased)) = rule(before) else {
            return false;
        };
        match eased {
            Switch(_) => before_eased == eased,
            Same => before_end == end && (&before.value, &before.detail) == (&error.value, &error.detail),
        }
    };
    let excused = |error: &FieldError| {
        rule(error).is_some_and(|rule| standing.0.iter().any(|before| excuses(before, error, rule)))
    };
    FieldErrors(errors.0.into_iter().filter(|error| !excused(error)).collect())
}

/// The eased rule an error comes from.
fn rule(error: &FieldError) -> Option<(&'static str, Before)> {
    if error.detail == NOT_QUANTITY {
        return Some(("", Same));
    }
    let path = plain(&error.field);
    let eased = EASED.iter().copied().find(|(end, _)| path.ends_with(end))?;
    let fits = match eased.0 {
        "resources.requests" | "resources.limits" => error.detail.contains(INDIVISIBLE),
        _ if eased.1 == SYS_ADMIN => error.detail.ends_with("CAP_SYS_ADMIN"),
        "volumes.name" => error.detail == ISCSI_INTERFACE_TOO_LONG,
        "metadata.annotations" => error.field.contains(DELETION_COST_KEY),
        // The addresses one by one, not what the list says as a whole.
        "status.podIPs" | "status.hostIPs" => error.value.as_ref().is_some_and(Value::is_string),
        _ => true,
    };
    fits.then_some(eased)
}

/// A path without what stands in brackets.
fn plain(path: &str) -> String {
    let mut depth = 0;
    path.chars()
        .filter(|letter| {
            let inside = depth > 0 || *letter == '[';
            match letter {
                '[' => depth += 1,
                ']' => depth -= 1,
                _ => {}
            }
            !inside
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use crate::testing::errors;
    use serde_json::json;

    fn update(resource: &str, mut new: Value, mut old: Value) -> Vec<String> {
        let kind = *kinds()
            .iter()
            .find(|kind| kind.info().resource == resource)
            .unwrap();
        for object in [&mut new, &mut old] {
            object["metadata"] = json!({"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "1"});
            kind.set_defaults(object);
        }
        kind.prepare_update(&mut new, &old);
        errors(&not_excused(kind, kind.validate(&new, Some(&old)), &old))
    }

    fn cron_job(zone: &str, suspend: bool) -> Value {
        json!({"spec": {"schedule": "@daily", "timeZone": zone, "suspend": suspend,
            "jobTemplate": {"spec": {"template": {
            "metadata": {}, "spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "b"}]}}}}}})
    }

    #[test]
    fn an_unknown_time_zone_may_stay_and_not_come() {
        assert_eq!(
            update(
                "cronjobs",
                cron_job("Not/There", true),
                cron_job("Not/There", false)
            ),
            [""; 0]
        );
        let changed = update(
            "cronjobs",
            cron_job("Not/Here", true),
            cron_job("Not/There", false),
        );
        assert_eq!(changed.len(), 1, "{changed:?}");
        assert!(
            changed[0].starts_with("spec.timeZone: Invalid value: \"Not/Here\""),
            "{changed:?}"
        );
    }

    #[test]
    fn stored_iscsi_volume_may_keep_a_long_interface_name() {
        let iscsi = |portal_bytes: usize| {
            let name = "iqn.2015-06.com.example:a";
            json!({"targetPortal": "x".repeat(portal_bytes), "iqn": name, "initiatorName": name})
        };
        let volume = |portal_bytes| json!({"spec": {"iscsi": iscsi(portal_bytes)}});
        let template = |portal_bytes| {
            let volume = json!({"name": "a", "iscsi": iscsi(portal_bytes)});
            json!({"template": {"spec": {"volumes": [volume]}}})
        };
        for (resource, fitting, long) in [
            ("persistentvolumes", volume(62), volume(63)),
            ("podtemplates", template(62), template(63)),
        ] {
            let is_refused = |old| {
                update(resource, long.clone(), old)
                    .concat()
                    .contains(ISCSI_INTERFACE_TOO_LONG)
            };
            assert_eq!(
                [fitting, long.clone()].map(is_refused),
                [true, false],
                "{resource}"
            );
        }
    }

    fn deployment(spread: &str, replicas: i64) -> Value {
        json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "b"}],
                "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone",
                    "whenUnsatisfiable": "DoNotSchedule",
                    "labelSelector": {"matchLabels": {"a": spread}}}]}}}})
    }

    #[test]
    fn a_broken_selector_of_spreading_may_stay_while_others_change() {
        assert_eq!(
            update(
                "deployments",
                deployment("no=label", 2),
                deployment("no=label", 1)
            ),
            [""; 0]
        );
        assert_eq!(
            update("deployments", deployment("no=label", 1), deployment("b", 1)).len(),
            1
        );
        // What no rule eases is refused, whatever else may stay.
        let refused = update(
            "deployments",
            deployment("no=label", -1),
            deployment("no=label", 1),
        );
        assert_eq!(refused.len(), 1, "{refused:?}");
        assert!(refused[0].starts_with("spec.replicas"), "{refused:?}");
    }

    fn attracted(required: &str, preferred: &str) -> Value {
        let term = |selector: Value| json!({"topologyKey": "zone", "labelSelector": selector});
        let expression = json!({"matchExpressions": [{"key": "a", "operator": "In", "values": [preferred]}]});
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "b"}], "affinity": {
                "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term(json!({"matchLabels": {"a":
                    required}}))]},
                "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
                    {"weight": 1, "podAffinityTerm": term(expression)}]}}}}}})
    }

    #[test]
    fn an_option_is_off_for_every_field_it_rules_and_no_other() {
        let broken = attracted("no=label", "b");
        // Once selectors of affinity are broken, another one may be too.
        assert_eq!(update("deployments", attracted("b", "no=label"), broken), [""; 0]);
        // Selectors of affinity excuse no selector of spreading.
        let mut spread = deployment("no=label", 1);
        spread["spec"]["template"]["spec"]["affinity"] =
            attracted("no=label", "b")["spec"]["template"]["spec"]["affinity"].clone();
        let refused = update("deployments", spread, attracted("no=label", "b"));
        assert_eq!(refused.len(), 1, "{refused:?}");
        assert!(refused[0].contains("topologySpreadConstraints"), "{refused:?}");
    }

    #[test]
    fn a_status_may_keep_the_addresses_it_had() {
        let kind = *kinds()
            .iter()
            .find(|kind| kind.info().resource == "pods")
            .unwrap();
        let pod = |ips: &[&str]| {
            let ips: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
            json!({"metadata": {"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "1"},
                "status": {"podIP": ips[0]["ip"], "podIPs": ips}})
        };
        let part = kind.status().unwrap();
        let left = |new: &Value, old: &Value| errors(&not_excused_by(part, part.validate(new, old), old));
        let (old, other) = (pod(&["10.0.0.x"]), pod(&["10.0.0.y"]));
        assert!(!part.validate(&old, &old).is_empty(), "the address is wrong");
        assert_eq!(left(&old, &old), [""; 0]);
        assert_eq!(left(&other, &old).len(), 1);
        assert_eq!(left(&other, &pod(&["10.0.0.1"])).len(), 1);
    }

    #[test]
    fn brackets_are_no_part_of_a_rule() {
        assert_eq!(plain("spec.tls[0].secretName"), "spec.tls.secretName");
        assert_eq!(
            plain("metadata.annotations[a.b/c[0]].x"),
            "metadata.annotations.x"
        );
    }
}
