//! The Job spec, also used by CronJobs: counts, failure policy and success policy.

use std::collections::HashMap;

use keelson_machinery::{Cursor, FieldErrors, Value};

use super::indexes;
use crate::{cells, check, pod, set};

const INDEXED_PARALLELISM_MAX: i64 = 100_000;
const FAILED_INDEXES_MAX: i64 = 100_000;
/// Beyond these, indexes with limits of their own cost too much to track.
const MANY_COMPLETIONS: i64 = 100_000;
const WITH_MANY_MAX: i64 = 10_000;
const POLICY_RULES_MAX: usize = 20;
const CONDITIONS_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const SUCCEEDED_INDEXES_BYTES_MAX: usize = 64 * 1024;
const MANAGER_BYTES_MAX: usize = 63;

/// A `JobSpec` but for its selector, which templates of CronJobs do not have.
pub fn rules(e: &mut FieldErrors, spec: &Cursor) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        check::non_negative(e, &spec.child(key));
    }
    let per_index = spec.child("backoffLimitPerIndex");
    if !spec.child("maxFailedIndexes").is_absent() && per_index.is_absent() {
        e.required(per_index.path(), "when maxFailedIndexes is specified");
    }
    manager(e, &spec.child("managedBy"));
    let mode = spec.child("completionMode");
    check::one_of_or_absent(e, &mode, &["NonIndexed", "Indexed"]);
    match mode.str() {
        "Indexed" => indexed(e, spec),
        other if other == "NonIndexed" || mode.is_absent() => {
            for c in [per_index, spec.child("maxFailedIndexes")] {
                if !c.is_absent() {
                    check::invalid_int(e, &c, "requires indexed completion mode");
                }
            }
        }
        _ => {}
    }
    failure_policy(e, spec);
    success_policy(e, spec);
    let replacement = spec.child("podReplacementPolicy");
    match spec.child("podFailurePolicy").is_absent() {
        true => check::one_of_or_absent(e, &replacement, &["Failed", "TerminatingOrFailed"]),
        false => check::one_of_or_absent(e, &replacement, &["Failed"]),
    }
    template(e, spec);
}

fn manager(e: &mut FieldErrors, c: &Cursor) {
    if c.is_absent() {
        return;
    }
    check::domain_prefixed_path(e, c);
    if c.str().len() > MANAGER_BYTES_MAX {
        e.too_long(c.path(), MANAGER_BYTES_MAX);
    }
}

fn at_most(e: &mut FieldErrors, c: &Cursor, most: i64, when: &str) {
    if c.i64().is_some_and(|value| value > most) {
        check::invalid_int(e, c, format!("must be less than or equal to {most}{when}"));
    }
}

fn indexed(e: &mut FieldErrors, spec: &Cursor) {
    let (completions, parallelism) = (spec.child("completions"), spec.child("parallelism"));
    let failed = spec.child("maxFailedIndexes");
    if completions.is_absent() {
        e.required(completions.path(), "when completion mode is Indexed");
    }
    let when = " when completion mode is Indexed";
    at_most(e, &parallelism, INDEXED_PARALLELISM_MAX, when);
    if let (Some(failures), Some(all)) = (failed.i64(), completions.i64())
        && failures > all
    {
        check::invalid_int(e, &failed, "must be less than or equal to completions");
    }
    at_most(e, &failed, FAILED_INDEXES_MAX, "");
    let many = completions.i64().is_some_and(|all| all > MANY_COMPLETIONS);
    if many && !spec.child("backoffLimitPerIndex").is_absent() {
        let when =
            format!(" when completions are above {MANY_COMPLETIONS} and used with backoff limit per index");
        at_most(e, &parallelism, WITH_MANY_MAX, &when);
        at_most(e, &failed, WITH_MANY_MAX, &when);
        if failed.is_absent() {
            let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
            e.required(failed.path(), detail);
        }
    }
}

/// One of the listed values, which are named where there is none.
fn chosen(e: &mut FieldErrors, c: &Cursor, supported: &[&str]) {
    if c.str().is_empty() {
        let quoted: Vec<String> = supported.iter().map(|one| format!("{one:?}")).collect();
        e.required(c.path(), format!("valid values: [{}]", quoted.join(" ")));
    } else {
        check::supported(e, c, supported);
    }
}

fn failure_policy(e: &mut FieldErrors, spec: &Cursor) {
    let rules = spec.child("podFailurePolicy").child("rules");
    if rules.len() > POLICY_RULES_MAX {
        e.too_many(rules.path(), rules.len(), POLICY_RULES_MAX);
    }
    let pod = &spec.value()["template"]["spec"];
    let mut containers = cells::by(&pod["containers"], "name");
    containers.extend(cells::by(&pod["initContainers"], "name"));
    for rule in rules.items() {
        let action = rule.child("action");
        chosen(e, &action, &["Count", "FailIndex", "FailJob", "Ignore"]);
        if action.str() == "FailIndex" && spec.child("backoffLimitPerIndex").is_absent() {
            check::invalid_str(e, &action, "requires the backoffLimitPerIndex to be set");
        }
        let (codes, conditions) = (rule.child("onExitCodes"), rule.child("onPodConditions"));
        if !codes.is_absent() {
            exit_codes(e, &codes, &containers);
        }
        if conditions.len() > CONDITIONS_MAX {
            e.too_many(conditions.path(), conditions.len(), CONDITIONS_MAX);
        }
        for condition in conditions.items() {
            check::label_name(e, &condition.child("type"));
            chosen(e, &condition.child("status"), &["False", "True", "Unknown"]);
        }
        let wrong = match (codes.is_absent(), conditions.is_empty()) {
            (false, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
            (true, true) => "specifying one of OnExitCodes and OnPodConditions is required",
            _ => continue,
        };
        check::invalid_unshown(e, &rule, wrong);
    }
}

fn exit_codes(e: &mut FieldErrors, c: &Cursor, containers: &HashMap<&str, &Value>) {
    let operator = c.child("operator");
    chosen(e, &operator, &["In", "NotIn"]);
    let container = c.child("containerName");
    if !container.is_absent() && !containers.contains_key(container.str()) {
        let detail = "must be one of the container or initContainer names in the pod template";
        check::invalid_str(e, &container, detail);
    }
    let values = c.child("values");
    if values.is_empty() {
        check::invalid(e, &values, "at least one value is required");
    } else if values.len() > EXIT_CODES_MAX {
        e.too_many(values.path(), values.len(), EXIT_CODES_MAX);
    }
    let mut seen: Vec<i64> = Vec::new();
    for value in values.items().take(EXIT_CODES_MAX) {
        let code = value.i64().unwrap_or(0);
        if code == 0 && operator.str() == "In" {
            check::invalid_int(e, &value, "must not be 0 for the In operator");
        }
        if seen.contains(&code) {
            e.duplicate(value.path(), code);
        }
        seen.push(code);
    }
    if !seen.is_sorted() {
        check::invalid(e, &values, "must be ordered");
    }
}

fn success_policy(e: &mut FieldErrors, spec: &Cursor) {
    let policy = spec.child("successPolicy");
    if policy.is_absent() {
        return;
    }
    if spec.child("completionMode").str() != "Indexed" {
        check::invalid(e, &policy, "requires indexed completion mode");
        return;
    }
    let rules = policy.child("rules");
    if rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        e.required(rules.path(), detail);
    }
    if rules.len() > POLICY_RULES_MAX {
        e.too_many(rules.path(), rules.len(), POLICY_RULES_MAX);
    }
    let completions = spec.child("completions").i64().unwrap_or(0);
    for rule in rules.items() {
        success_rule(e, &rule, completions);
    }
}

fn success_rule(e: &mut FieldErrors, rule: &Cursor, completions: i64) {
    let (count, listed) = (rule.child("succeededCount"), rule.child("succeededIndexes"));
    if count.is_absent() && listed.is_absent() {
        let detail = "at least one of succeededCount or succeededIndexes must be specified";
        e.required(rule.path(), detail);
    }
    let mut total = None;
    if !listed.is_absent() {
        if listed.str().len() > SUCCEEDED_INDEXES_BYTES_MAX {
            e.too_long(listed.path(), SUCCEEDED_INDEXES_BYTES_MAX);
        }
        total = Some(indexes::count(listed.str(), completions).unwrap_or_else(|error| {
            check::invalid_str(e, &listed, format!("error parsing succeededIndexes: {error}"));
            0
        }));
    }
    check::non_negative(e, &count);
    for (most, of) in [
        (Some(completions), "specified completions"),
        (total, "indexes in the specified succeededIndexes field"),
    ] {
        if let Some(most) = most
            && count.i64().is_some_and(|count| count > most)
        {
            let detail = format!("must be less than or equal to {most} (the number of {of})");
            check::invalid_int(e, &count, detail);
        }
    }
}

/// `Always` is what an author who said nothing gets, so it reads as missing.
fn template(e: &mut FieldErrors, spec: &Cursor) {
    let template = spec.child("template");
    pod::validate_template(e, &template);
    let policy = template.child("spec").child("restartPolicy");
    match policy.str() {
        "Always" | "" => e.required(policy.path(), "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if !spec.child("podFailurePolicy").is_absent() => check::invalid_str(
            e,
            &policy,
            "only \"Never\" is supported when podFailurePolicy is specified",
        ),
        "OnFailure" | "Never" => {}
        other => e.not_supported(policy.path(), other, &["OnFailure", "Never"]),
    }
}

/// The defaults that also apply in a CronJob's template.
pub fn set_defaults(spec: &mut Value) {
    if let Some(policy) = set::some(spec, "podFailurePolicy") {
        for condition in set::items(policy, "rules").flat_map(|rule| set::items(rule, "onPodConditions")) {
            set::zero(condition, "status", "True");
        }
    }
    pod::set_template_defaults(set::object(spec, "template"));
}

pub fn warnings(spec: &Cursor) -> Vec<String> {
    let mut out = pod::warnings::template(&spec.child("template"));
    if spec.child("completionMode").str() == "Indexed"
        && spec.child("completions").i64() > Some(MANY_COMPLETIONS)
        && spec.child("parallelism").i64() > Some(WITH_MANY_MAX)
    {
        let text = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
            Kubernetes might not be able to track completedIndexes when a big number of indexes fail";
        crate::warnings::add(&mut out, spec, text);
    }
    out
}
