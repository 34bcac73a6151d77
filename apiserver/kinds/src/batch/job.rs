//! Job: pods that run to completion.

use jiff::Timestamp;
use keelson_machinery::labels::Selector;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names, time};
use serde_json::json;

use super::{job_spec, job_status};
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::{cells, check, equal, pod, set, strategy};

const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
const JOB_NAME: &str = "batch.kubernetes.io/job-name";
/// Labels of before 1.27, still written beside.
const OLD_LABELS: &[&str] = &["controller-uid", "job-name"];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Status", "Status of the job."),
    cells::text(
        "Completions",
        "Specifies the desired number of successfully finished pods the job should be run with.",
    ),
    cells::text("Duration", "Time required to complete the job."),
    cells::AGE,
    cells::CONTAINERS,
    cells::IMAGES,
    cells::wide(
        "Selector",
        "A label query over pods that should match the pod count.",
    ),
];

const FIELDS: &[Name] = &[Name::Borrowed("status.successful")];

pub struct Job;

impl Kind for Job {
    resource!("batch", "v1", "jobs");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        if spec["completions"].is_null() && spec["parallelism"].is_null() {
            set::put(spec, "completions", 1);
        }
        set::absent(spec, "parallelism", 1);
        let limit = match spec["backoffLimitPerIndex"].is_null() {
            true => 6,
            false => i64::from(i32::MAX),
        };
        set::absent(spec, "backoffLimit", limit);
        set::absent(spec, "completionMode", "NonIndexed");
        set::absent(spec, "suspend", false);
        let replacement = match spec["podFailurePolicy"].is_null() {
            true => "TerminatingOrFailed",
            false => "Failed",
        };
        set::absent(spec, "podReplacementPolicy", replacement);
        set::absent(spec, "manualSelector", false);
        job_spec::set_defaults(spec);
        // Without a selector, the template has yet to get its generated labels.
        if !spec["selector"].is_null() {
            inherit_labels(obj);
        }
    }

    fn with_deferred_defaults(&self, obj: &Value) -> Option<Value> {
        if !set::is_zero(meta::labels(obj)) || set::is_zero(meta::labels(&obj["spec"]["template"])) {
            return None;
        }
        let mut job = obj.clone();
        inherit_labels(&mut job);
        Some(job)
    }

    fn prepare_create(&self, obj: &mut Value) {
        let has_own_labels = !set::is_zero(meta::labels(&obj["spec"]["template"]));
        generate_selector(obj);
        // Upstream inherits the generated labels alone only after validation.
        if has_own_labels {
            inherit_labels(obj);
        }
        strategy::start(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        if old.is_none_or(|old| {
            ["manualSelector", "selector"]
                .iter()
                .any(|key| new["spec"][key] != old["spec"][key])
                || meta::uid(new) != meta::uid(old)
                || meta::labels(&new["spec"]["template"]) != meta::labels(&old["spec"]["template"])
        }) && !spec.child("selector").is_absent()
        {
            generated_selector(&mut e, new, old);
        }
        job_spec::rules(&mut e, &spec);
        selector(&mut e, &spec);
        if let Some(old) = old {
            immutable(&mut e, &spec, old);
        }
        if spec.child("completionMode").str() == "Indexed" {
            pod_names_fit(&mut e, new);
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut out = pod::warnings::name(new, old, "Pod names and hostnames");
        if pod::warnings::spec_is_new(new, old) {
            out.extend(job_spec::warnings(&Cursor::root(new).child("spec")));
        }
        out
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&job_status::STATUS)
    }

    fn selectable_field_names(&self) -> &[Name] {
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        let mut fields = strategy::metadata_fields(obj, true);
        let succeeded = obj["status"]["succeeded"].as_i64().unwrap_or(0);
        fields.push((FIELDS[0].clone(), succeeded.to_string()));
        fields
    }

    fn canonicalize(&self, obj: &mut Value) {
        inherit_labels(obj);
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = cells::containers_and_images(&obj["spec"]["template"]["spec"]);
        vec![
            cells::name(obj),
            status_text(obj).into(),
            completions(obj).into(),
            duration(&obj["status"], now).into(),
            cells::age(obj, now),
            names,
            images,
            cells::selector(&obj["spec"]["selector"]).into(),
        ]
    }

    fn orphans_by_default(&self) -> bool {
        true
    }
}

fn status_text(obj: &Value) -> &'static str {
    let is = |kind: &str| {
        cells::list(&obj["status"]["conditions"])
            .iter()
            .any(|c| c["type"] == kind && c["status"] == "True")
    };
    if is("Complete") {
        "Complete"
    } else if is("Failed") {
        "Failed"
    } else if meta::deletion_timestamp(obj).is_some() {
        "Terminating"
    } else if is("Suspended") {
        "Suspended"
    } else if is("FailureTarget") {
        "FailureTarget"
    } else if is("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

fn completions(obj: &Value) -> String {
    let succeeded = cells::int(&obj["status"]["succeeded"]);
    match (
        obj["spec"]["completions"].as_i64(),
        obj["spec"]["parallelism"].as_i64(),
    ) {
        (Some(wanted), _) => format!("{succeeded}/{wanted}"),
        (None, Some(parallelism @ 2..)) => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn duration(status: &Value, now: Timestamp) -> String {
    let at = |key: &str| status[key].as_str().and_then(|text| time::parse(text).ok());
    let Some(start) = at("startTime") else {
        return String::new();
    };
    let end = at("completionTime").unwrap_or(now);
    time::human_duration(end.as_second() - start.as_second())
}

/// Pods are told apart by the Job's uid, unless the author wants to select them.
fn generate_selector(obj: &mut Value) {
    if obj["spec"]["manualSelector"] == true {
        return;
    }
    let (uid, name) = (meta::uid(obj).to_owned(), meta::name(obj).to_owned());
    let spec = set::object(obj, "spec");
    let labels = set::object(set::object(set::object(spec, "template"), "metadata"), "labels");
    for (key, value) in [
        (CONTROLLER_UID, &uid),
        (JOB_NAME, &name),
        (OLD_LABELS[0], &uid),
        (OLD_LABELS[1], &name),
    ] {
        set::absent(labels, key, value.clone());
    }
    let selector = set::object(spec, "selector");
    set::absent(set::object(selector, "matchLabels"), CONTROLLER_UID, uid);
}

fn generated_selector(e: &mut FieldErrors, obj: &Value, old: Option<&Value>) {
    if obj["spec"]["manualSelector"] == true {
        return;
    }
    let job = Cursor::root(obj);
    let uid = job.child("metadata").child("uid");
    if uid.str().is_empty() {
        e.required(uid.path(), "");
    }
    let labels = job
        .child("spec")
        .child("template")
        .child("metadata")
        .child("labels");
    let expected = [
        (OLD_LABELS[0], meta::uid(obj)),
        (OLD_LABELS[1], meta::name(obj)),
        (CONTROLLER_UID, meta::uid(obj)),
        (JOB_NAME, meta::name(obj)),
    ];
    // A Job that was stored without the prefixed labels does not need them.
    let is_prefixed = old.is_none_or(|old| {
        [CONTROLLER_UID, JOB_NAME]
            .iter()
            .all(|key| meta::label(&old["spec"]["template"], key).is_some())
    });
    for (key, wanted) in expected
        .into_iter()
        .filter(|(key, _)| is_prefixed || OLD_LABELS.contains(key))
    {
        let at = labels.path().key(key);
        match labels.value()[key].as_str() {
            None => e.required(&at, format!("must be '{wanted}'")),
            Some(value) if value != wanted => {
                e.invalid(&at, labels.value().clone(), format!("must be '{wanted}'"));
            }
            Some(_) => {}
        }
    }
    let c = job.child("spec").child("selector");
    let expected = json!({CONTROLLER_UID: meta::uid(obj), OLD_LABELS[0]: meta::uid(obj),
        JOB_NAME: meta::name(obj), OLD_LABELS[1]: meta::name(obj)});
    if Selector::from_label_selector(c.value()).is_ok_and(|selector| !selector.matches(&expected)) {
        check::invalid(e, &c, "`selector` not auto-generated");
    }
}

/// The pod of the last index must have a name that is a host name.
fn pod_names_fit(e: &mut FieldErrors, obj: &Value) {
    let last = obj["spec"]["completions"].as_i64().unwrap_or(0) - 1;
    if last < 0 {
        return;
    }
    let name = format!("{}-{last}", meta::name(obj));
    if !names::is_dns1123_label(&name).is_empty() {
        let detail = format!("will not able to create pod with invalid DNS label: {name}");
        let at = crate::metadata::path().child("name");
        e.invalid(&at, meta::name(obj), detail);
    }
}

fn selector(e: &mut FieldErrors, spec: &Cursor) {
    let c = spec.child("selector");
    if c.is_absent() {
        e.required(c.path(), "");
    } else {
        check::label_selector(e, &c);
    }
    let labels = spec.child("template").child("metadata").child("labels");
    if Selector::from_label_selector(c.value()).is_ok_and(|selector| !selector.matches(labels.value())) {
        check::invalid(e, &labels, "`selector` does not match template `labels`");
    }
}

fn immutable(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let before = Cursor::root(old).child("spec");
    let completions = spec.child("completions");
    let indexed = spec.child("completionMode").str() == "Indexed";
    if !indexed {
        check::immutable_option(e, &completions, &before.child("completions"));
    } else if !completions.is_absent()
        && completions.i64() != before.child("completions").i64()
        && completions.i64() != spec.child("parallelism").i64()
    {
        check::invalid(
            e,
            &completions,
            "can only be modified in tandem with spec.parallelism",
        );
    }
    for key in [
        "selector",
        "completionMode",
        "podFailurePolicy",
        "backoffLimitPerIndex",
        "managedBy",
        "successPolicy",
    ] {
        check::immutable_option(e, &spec.child(key), &before.child(key));
    }
    template_unchanged(e, spec, old);
}

/// A suspended job without pods may still be told where to run and how much it gets: queueing systems do so.
fn template_unchanged(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let (template, before) = (spec.child("template"), &old["spec"]["template"]);
    let never_started = old["status"]["startTime"].is_null() || job_status::is(old, "Suspended");
    if old["spec"]["suspend"] != true || !never_started || cells::int(&old["status"]["active"]) != 0 {
        if !equal::same_as("core.v1.PodTemplateSpec", template.value(), before) {
            check::invalid(e, &template, check::IMMUTABLE);
        }
        return;
    }
    let mut rest = template.value()["spec"].clone();
    let before = &before["spec"];
    for key in ["nodeSelector", "tolerations", "schedulingGates"] {
        set::copy(&mut rest, before, key);
    }
    let affinity = set::object(&mut rest, "affinity");
    set::copy(affinity, &before["affinity"], "nodeAffinity");
    for list in ["containers", "initContainers"] {
        let before = before[list].as_array().into_iter().flatten();
        for (container, before) in set::items(&mut rest, list).zip(before) {
            if container["name"] == before["name"] {
                set::copy(container, before, "resources");
            }
        }
    }
    if before["affinity"].is_null() {
        set::remove_if_zero(&mut rest, "affinity");
    }
    if !equal::same_as("core.v1.PodSpec", &rest, before) {
        let at = spec.path().child("template.spec");
        e.invalid(&at, template.value()["spec"].clone(), check::IMMUTABLE);
    }
}

/// A Job without labels gets those of its template.
fn inherit_labels(job: &mut Value) {
    let labels = meta::labels(&job["spec"]["template"]).clone();
    if !set::is_zero(&labels) {
        set::zero(set::object(job, "metadata"), "labels", labels);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, update};

    fn pi(policy: &str) -> Value {
        json!({"metadata": {"name": "pi", "namespace": "d", "uid": "u"}, "spec": {"template": {"spec": {
            "restartPolicy": policy, "containers": [{"name": "pi", "image": "perl:5"}]}}}})
    }

    #[test]
    fn selector_is_generated() {
        let mut obj = pi("Never");
        Job.set_defaults(&mut obj);
        Job.prepare_create(&mut obj);
        assert_eq!(
            obj["spec"]["selector"],
            json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}})
        );
        assert_eq!(obj["spec"]["template"]["metadata"]["labels"]["job-name"], "pi");
        assert_eq!(
            (&obj["spec"]["completions"], &obj["spec"]["backoffLimit"]),
            (&json!(1), &json!(6))
        );
        assert_eq!(create(&Job, pi("Never")), Vec::<String>::new());
    }

    #[test]
    fn restart_policy_must_be_chosen() {
        assert_eq!(
            create(&Job, pi("Always")),
            ["spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\""]
        );
    }

    #[test]
    fn removed_completions_are_reported_once() {
        let mut old = pi("Never");
        old["spec"]["completionMode"] = "Indexed".into();
        old["spec"]["parallelism"] = 2.into();
        old["spec"]["completions"] = 2.into();
        Job.set_defaults(&mut old);
        Job.prepare_create(&mut old);
        let mut new = old.clone();
        set::remove(&mut new["spec"], "completions");
        assert_eq!(
            update(&Job, new, old),
            ["spec.completions: Required value: when completion mode is Indexed"]
        );
    }

    #[test]
    fn completions_are_fixed() {
        let mut old = pi("Never");
        Job.set_defaults(&mut old);
        Job.prepare_create(&mut old);
        let mut new = old.clone();
        new["spec"]["completions"] = 2.into();
        assert_eq!(
            update(&Job, new, old),
            ["spec.completions: Invalid value: 2: field is immutable"]
        );
    }

    #[test]
    fn inherited_labels_are_validated() {
        let mut job = pi("Never");
        job["metadata"]["name"] = "p".repeat(64).into();
        let names_labels = |job: &Value| {
            create(&Job, job.clone())
                .iter()
                .any(|e| e.starts_with("metadata.labels"))
        };
        assert!(!names_labels(&job));
        job["spec"]["template"]["metadata"] = json!({"labels": {"team": "a"}});
        assert!(names_labels(&job));
    }
}
