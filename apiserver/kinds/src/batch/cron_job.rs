//! CronJob: Jobs on a schedule.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use keelson_rules::cron;

use super::job_spec;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::{cells, check, pod, set, strategy};

/// Jobs get a suffix of 11 characters, and their names are labels of pods.
const NAME_MAX: usize = 52;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Schedule",
        "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron.",
    ),
    cells::text("Timezone", "The time zone name for the given schedule."),
    Column::new(
        "Suspend",
        "boolean",
        "This flag tells the controller to suspend subsequent executions.",
        0,
    ),
    cells::integer("Active", "A list of pointers to currently running jobs."),
    cells::text(
        "Last Schedule",
        "Information when was the last time the job was successfully scheduled.",
    ),
    cells::AGE,
    cells::CONTAINERS,
    cells::IMAGES,
    cells::wide(
        "Selector",
        "A label query over pods that should match the pod count.",
    ),
];

pub struct CronJob;

impl Kind for CronJob {
    resource!("batch", "v1", "cronjobs");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        set::zero(spec, "concurrencyPolicy", "Allow");
        set::absent(spec, "suspend", false);
        set::absent(spec, "successfulJobsHistoryLimit", 3);
        set::absent(spec, "failedJobsHistoryLimit", 1);
        let template = set::object(spec, "jobTemplate");
        set::object(template, "metadata");
        job_spec::set_defaults(set::object(template, "spec"));
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let name = Cursor::root(new).child("metadata").child("name");
        if old.is_none() && name.str().len() > NAME_MAX {
            check::invalid_str(
                &mut e,
                &name,
                format!("must be no more than {NAME_MAX} characters"),
            );
        }
        let spec = Cursor::root(new).child("spec");
        timing(&mut e, &spec, old);
        check::non_negative(&mut e, &spec.child("startingDeadlineSeconds"));
        check::one_of(
            &mut e,
            &spec.child("concurrencyPolicy"),
            &["Allow", "Forbid", "Replace"],
        );
        template(&mut e, &spec.child("jobTemplate").child("spec"));
        for key in ["successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
            check::non_negative(&mut e, &spec.child(key));
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut out = pod::warnings::name(new, old, "Pod names and hostnames");
        let spec = Cursor::root(new).child("spec");
        if pod::warnings::spec_is_new(new, old) {
            out.extend(job_spec::warnings(&spec.child("jobTemplate").child("spec")));
        }
        if spec.child("schedule").str().contains("TZ") {
            // Only an update gets here, and this is upstream's path.
            out.push(
                "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
                    .to_owned(),
            );
        }
        out
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&strategy::STATUS)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let (spec, status) = (&obj["spec"], &obj["status"]);
        let job = &spec["jobTemplate"]["spec"];
        let [names, images] = cells::containers_and_images(&job["template"]["spec"]);
        let last = match status["lastScheduleTime"].is_null() {
            true => "<none>".to_owned(),
            false => cells::since(&status["lastScheduleTime"], now),
        };
        let suspend = match spec["suspend"].as_bool() {
            Some(true) => "True",
            Some(false) => "False",
            None => "<unset>",
        };
        vec![
            cells::name(obj),
            spec["schedule"].as_str().unwrap_or("").into(),
            cells::or_none(spec["timeZone"].as_str().unwrap_or("")).into(),
            suspend.into(),
            cells::list(&status["active"]).len().into(),
            last.into(),
            cells::age(obj, now),
            names,
            images,
            cells::selector(&job["selector"]).into(),
        ]
    }
}

fn timing(e: &mut FieldErrors, spec: &Cursor, old: Option<&Value>) {
    let schedule = spec.child("schedule");
    let zone = spec.child("timeZone");
    if check::required(e, &schedule) {
        if let Err(error) = cron::parse(schedule.str(), Some("UTC")) {
            check::invalid_str(e, &schedule, error.to_string());
        }
        let in_schedule = schedule.str().contains("TZ");
        // Schedules of before 1.25 may go on naming a zone.
        let before = old.and_then(|old| old["spec"]["schedule"].as_str());
        let may = before.is_some_and(|before| before.contains("TZ"));
        if in_schedule && !may {
            let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
            check::invalid_str(e, &schedule, detail);
        } else if in_schedule && !zone.is_absent() {
            let detail = "cannot use both timeZone field and TZ or CRON_TZ in schedule";
            check::invalid_str(e, &schedule, detail);
        }
    }
    if !zone.is_absent() {
        time_zone(e, &zone);
    }
}

fn time_zone(e: &mut FieldErrors, zone: &Cursor) {
    let name = zone.str();
    if name.is_empty() {
        return check::invalid_str(e, zone, "timeZone must be nil or non-empty string");
    }
    if name.eq_ignore_ascii_case("local") {
        check::invalid_str(
            e,
            zone,
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
        );
    }
    // jiff ignores case; Go does not.
    if name != "Local" && !jiff::tz::TimeZone::get(name).is_ok_and(|found| found.iana_name() == Some(name)) {
        check::invalid_str(e, zone, format!("unknown time zone {name}"));
    }
}

fn template(e: &mut FieldErrors, spec: &Cursor) {
    job_spec::rules(e, spec);
    let (selector, manual) = (spec.child("selector"), spec.child("manualSelector"));
    if !selector.is_absent() {
        check::invalid(e, &selector, "`selector` will be auto-generated");
    }
    if manual.bool() == Some(true) {
        e.not_supported(manual.path(), true, &["nil", "false"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::create;
    use serde_json::json;

    #[test]
    fn schedules_and_names() {
        let cron = |name: &str, schedule: &str| {
            json!({"metadata": {"name": name, "namespace": "d"}, "spec": {"schedule": schedule, "jobTemplate":
                {"spec": {"template": {"spec": {"restartPolicy": "Never",
                    "containers": [{"name": "a", "image": "b"}]}}}}}})
        };
        assert_eq!(create(&CronJob, cron("a", "*/1 * * * *")), Vec::<String>::new());
        assert_eq!(
            create(&CronJob, cron("a", "often")),
            ["spec.schedule: Invalid value: \"often\": expected exactly 5 fields, found 1: [often]"]
        );
        let long = "a".repeat(53);
        assert_eq!(
            create(&CronJob, cron(&long, "@daily")),
            [format!(
                "metadata.name: Invalid value: {long:?}: must be no more than 52 characters"
            )]
        );
    }

    #[test]
    fn kept_zone_in_a_schedule_warns() {
        let cron = json!({"spec": {"schedule": "TZ=UTC @daily"}});
        let warnings = CronJob.warnings(&cron, Some(&cron));
        assert!(
            matches!(&warnings[..], [only] if only.contains(" in spec.spec.schedule, ")),
            "{warnings:?}"
        );
    }
}
