//! Validation of a Job's status, which external controllers may write.
//!
//! A rule applies only if the update changes the fields it covers, since a spec change can invalidate the others.

use keelson_machinery::time::WideTime;
use keelson_machinery::{Cursor, FieldErrors, Value};

use super::indexes;
use crate::strategy::Status;
use crate::{cells, check, equal};

pub const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, old, e| {
        let update = Update { new, old };
        let status = Cursor::root(new).child("status");
        counters(e, &status);
        outcome(e, &update, &status);
        finished(e, &update, &status);
        completed_indexes(e, &update, &status);
        success(e, &update, &status);
        history(e, &update, &status);
    },
};

/// Whether the job has this condition.
pub fn is(job: &Value, kind: &str) -> bool {
    let conditions = cells::list(&job["status"]["conditions"]);
    conditions
        .iter()
        .any(|c| c["type"] == kind && c["status"] == "True")
}

fn has_ended(job: &Value) -> bool {
    is(job, "Complete") || is(job, "Failed")
}

struct Update<'a> {
    new: &'a Value,
    old: &'a Value,
}

impl Update<'_> {
    /// Any of these fields of the status.
    fn changes(&self, fields: &[&str]) -> bool {
        let (new, old) = (&self.new["status"], &self.old["status"]);
        fields.iter().any(|field| match *field {
            // An empty value differs from an absent one here.
            "failedIndexes" => new[*field] != old[*field],
            _ => !equal::unchanged(&new[*field], &old[*field]),
        })
    }

    /// Any of these conditions.
    fn turns(&self, kinds: &[&str]) -> bool {
        kinds.iter().any(|kind| is(self.new, kind) != is(self.old, kind))
    }

    fn ends(&self) -> bool {
        has_ended(self.new) != has_ended(self.old)
    }
}

fn counters(e: &mut FieldErrors, status: &Cursor) {
    for key in ["active", "succeeded", "failed", "ready", "terminating"] {
        check::non_negative(e, &status.child(key));
    }
    let uncounted = status.child("uncountedTerminatedPods");
    let mut seen = std::collections::HashSet::new();
    for uid in ["succeeded", "failed"]
        .into_iter()
        .flat_map(|list| uncounted.child(list).items())
    {
        if uid.str().is_empty() {
            check::invalid_str(e, &uid, "must not be empty");
        } else if !seen.insert(uid.str().to_owned()) {
            e.duplicate(uid.path(), uid.str());
        }
    }
}

/// What the conditions say of the end, and when it was.
fn outcome(e: &mut FieldErrors, update: &Update, status: &Cursor) {
    let conditions = status.child("conditions");
    let (start, end) = (status.child("startTime"), status.child("completionTime"));
    let complete = is(update.new, "Complete");
    for other in ["Failed", "FailureTarget"] {
        if complete && is(update.new, other) && update.turns(&["Complete", other]) {
            let detail = format!("cannot set Complete=True and {other}=true conditions");
            check::invalid_unshown(e, &conditions, detail);
        }
    }
    if update.turns(&["Complete"]) || update.changes(&["completionTime"]) {
        match (complete, end.is_absent()) {
            (false, false) => check::invalid(
                e,
                &end,
                "cannot set completionTime when there is no Complete=True condition",
            ),
            (true, true) => e.required(end.path(), "completionTime is required for Complete jobs"),
            _ => {}
        }
    }
    let at = |c: &Cursor| WideTime::parse(c.str()).ok();
    if let (Some(started), Some(ended)) = (at(&start), at(&end))
        && ended < started
        && update.changes(&["startTime", "completionTime"])
    {
        check::invalid(e, &end, "must be equal to or after `startTime`");
    }
    let fails = is(update.new, "Failed") && !is(update.new, "FailureTarget");
    if fails && (update.turns(&["Failed"]) || update.changes(&["failedIndexes"])) {
        let detail = "cannot set Failed=True condition without the FailureTarget=true condition";
        check::invalid_unshown(e, &conditions, detail);
    }
    let unmet = complete && !is(update.new, "SuccessCriteriaMet");
    if unmet && update.turns(&["Complete", "SuccessCriteriaMet"]) {
        let detail = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition";
        check::invalid_unshown(e, &conditions, detail);
    }
}

/// Nothing of a job that ended is left over.
fn finished(e: &mut FieldErrors, update: &Update, status: &Cursor) {
    let touches = |field: &str| update.ends() || update.changes(&[field]);
    if has_ended(update.new) {
        for key in ["active", "terminating"] {
            let count = status.child(key);
            if touches(key) && count.i64().is_some_and(|count| count > 0) {
                check::invalid_int(e, &count, format!("{key}>0 is invalid for finished job"));
            }
        }
        let spec = &update.new["spec"];
        let nothing_to_do = spec["suspend"] == true && spec["completions"] == 0;
        let start = status.child("startTime");
        if touches("startTime") && start.is_absent() && !nothing_to_do {
            e.required(start.path(), "startTime is required for finished job");
        }
        let uncounted = status.child("uncountedTerminatedPods");
        let lists = ["failed", "succeeded"].map(|list| uncounted.child(list).len());
        if touches("uncountedTerminatedPods") && lists != [0, 0] {
            check::invalid(e, &uncounted, "must be empty for finished job");
        }
    }
    let (ready, active) = (status.child("ready"), status.child("active"));
    if update.changes(&["ready", "active"]) && ready.i64() > Some(active.i64().unwrap_or(0)) {
        check::invalid_int(e, &ready, "cannot set more ready pods than active");
    }
}

fn completed_indexes(e: &mut FieldErrors, update: &Update, status: &Cursor) {
    let spec = &update.new["spec"];
    let completions = spec["completions"].as_i64();
    let (completed, failed) = (status.child("completedIndexes"), status.child("failedIndexes"));
    let limited = !spec["backoffLimitPerIndex"].is_null();
    for (key, c, applies) in [
        ("completedIndexes", &completed, true),
        ("failedIndexes", &failed, limited && !failed.is_absent()),
    ] {
        if let Some(completions) = completions.filter(|_| applies && update.changes(&[key]))
            && let Err(error) = indexes::count(c.str(), completions)
        {
            check::invalid_str(e, c, format!("error parsing {key}: {error}"));
        }
    }
    if update.changes(&["completedIndexes"])
        && !completed.str().is_empty()
        && spec["completionMode"] != "Indexed"
    {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        check::invalid_str(e, &completed, detail);
    }
    if update.changes(&["failedIndexes"]) && !failed.is_absent() && !limited {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        check::invalid_str(e, &failed, detail);
    }
    if update.changes(&["completedIndexes", "failedIndexes"])
        && let Some(completions) = completions
        && let Some(index) = indexes::common(completed.str(), failed.str(), completions)
    {
        let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
        check::invalid_str(e, &failed, detail);
    }
}

fn success(e: &mut FieldErrors, update: &Update, status: &Cursor) {
    let conditions = status.child("conditions");
    let met = is(update.new, "SuccessCriteriaMet");
    for other in ["Failed", "FailureTarget"] {
        if met && is(update.new, other) {
            let detail = format!("cannot set SuccessCriteriaMet=True and {other}=true conditions");
            check::invalid_unshown(e, &conditions, detail);
        }
    }
    let policy = !update.new["spec"]["successPolicy"].is_null();
    if policy && !met && is(update.new, "Complete") {
        let detail = "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
        check::invalid_unshown(e, &conditions, detail);
    }
}

/// What was so stays so.
fn history(e: &mut FieldErrors, update: &Update, status: &Cursor) {
    let (new, old) = (update.new, update.old);
    let conditions = status.child("conditions");
    for kind in ["Failed", "Complete", "FailureTarget"] {
        if is(old, kind) && !is(new, kind) {
            let detail = format!("cannot disable the terminal {kind}=True condition");
            check::invalid_unshown(e, &conditions, detail);
        }
    }
    let spec = &new["spec"];
    let elastic = spec["completionMode"] == "Indexed" && spec["completions"] == spec["parallelism"];
    for (key, may_fall) in [("failed", false), ("succeeded", elastic)] {
        let count = status.child(key);
        if !may_fall && count.i64().unwrap_or(0) < old["status"][key].as_i64().unwrap_or(0) {
            check::invalid_int(e, &count, format!("cannot decrease the {key} counter"));
        }
    }
    let (start, end) = (status.child("startTime"), status.child("completionTime"));
    let before = &old["status"];
    if !end.is_absent() && !before["completionTime"].is_null() && *end.value() != before["completionTime"] {
        check::invalid(e, &end, check::IMMUTABLE);
    }
    let mut now = cells::list(&new["status"]["conditions"]).iter();
    let resumes = is(old, "Suspended") && now.any(|c| c["type"] == "Suspended" && c["status"] == "False");
    let moved = !before["startTime"].is_null() && *start.value() != before["startTime"];
    if moved && !resumes && spec["suspend"] != true {
        let detail = "field is immutable for unsuspended job once set";
        check::invalid(e, &start, detail);
    }
    match (is(old, "SuccessCriteriaMet"), is(new, "SuccessCriteriaMet")) {
        (true, false) => {
            let detail = "cannot disable the SuccessCriteriaMet=True condition";
            check::invalid_unshown(e, &conditions, detail);
        }
        (false, true) if is(old, "Complete") => {
            let detail = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
            check::invalid_unshown(e, &conditions, detail);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::Subresource;
    use crate::testing::errors;
    use serde_json::json;

    const START: &str = "2026-01-01T00:00:00Z";
    const END: &str = "2026-01-01T00:01:00Z";

    fn job(status: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "1"},
            "spec": {"completions": 5, "parallelism": 2, "completionMode": "Indexed"}, "status": status})
    }

    fn conditions(kinds: &[&str]) -> Value {
        kinds
            .iter()
            .map(|kind| json!({"type": kind, "status": "True"}))
            .collect()
    }

    fn update(new: Value, old: Value) -> Vec<String> {
        errors(&STATUS.validate(&job(new), &job(old)))
    }

    #[test]
    fn an_end_is_written_whole() {
        let running = json!({"startTime": START, "active": 1});
        let ended = json!({"startTime": START, "completionTime": END,
            "conditions": conditions(&["SuccessCriteriaMet", "Complete"])});
        assert_eq!(update(ended, running.clone()), [""; 0]);
        let half = json!({"active": 1, "conditions": conditions(&["Complete"])});
        assert_eq!(
            update(half, json!({"active": 1})),
            [
                "status.completionTime: Required value: completionTime is required for Complete jobs",
                "status.conditions: Invalid value: cannot set Complete=True condition without the \
                 SuccessCriteriaMet=true condition",
                "status.active: Invalid value: 1: active>0 is invalid for finished job",
                "status.startTime: Required value: startTime is required for finished job",
            ]
        );
        let failed = json!({"startTime": START, "conditions": conditions(&["Failed"])});
        assert_eq!(
            update(failed, running),
            [
                "status.conditions: Invalid value: cannot set Failed=True condition without the FailureTarget=true \
              condition"
            ]
        );
    }

    #[test]
    fn an_end_stays_one() {
        let failed =
            json!({"startTime": START, "failed": 2, "conditions": conditions(&["Failed", "FailureTarget"])});
        assert_eq!(
            update(json!({"startTime": END, "failed": 1}), failed),
            [
                "status.conditions: Invalid value: cannot disable the terminal Failed=True condition",
                "status.conditions: Invalid value: cannot disable the terminal FailureTarget=True condition",
                "status.failed: Invalid value: 1: cannot decrease the failed counter",
                "status.startTime: Invalid value: \"2026-01-01T00:01:00Z\": field is immutable for \
                 unsuspended job once set",
            ]
        );
    }

    #[test]
    fn indexes_are_a_list_below_the_completions() {
        let of = |text: &str| json!({"completedIndexes": text});
        assert_eq!(update(of("0,2-4"), of("0")), [""; 0]);
        assert_eq!(
            update(of("0,7"), of("0")),
            [
                "status.completedIndexes: Invalid value: \"0,7\": error parsing completedIndexes: too large \
                 index: \"7\""
            ]
        );
        assert_eq!(update(of("0,7"), of("0,7")), [""; 0], "the spec may have shrunk");
    }

    #[test]
    fn what_is_uncounted_is_listed_once() {
        let uncounted = json!({"uncountedTerminatedPods": {"succeeded": ["a", ""], "failed": ["a"]}});
        assert_eq!(
            update(uncounted, json!({})),
            [
                "status.uncountedTerminatedPods.succeeded[1]: Invalid value: \"\": must not be empty",
                "status.uncountedTerminatedPods.failed[0]: Duplicate value: \"a\"",
            ]
        );
    }
}
