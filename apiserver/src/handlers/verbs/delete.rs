//! DELETE: at once, after a grace period, or once the finalizers are gone (`rest.BeforeDelete`, `Store.Delete`).

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use keelson_admission::Operation;
use keelson_kinds::eviction;
use keelson_machinery::{GroupResource, Status, Value, meta, time};
use serde_json::json;

use super::admit::Write;
use super::delete_options::{DeleteOptions, Propagation};
use super::{Target, rules, unchanged_spec, unsafe_delete};
use crate::handlers::Api;
use crate::handlers::encoding::object;
use crate::registry::metadata::has_contents;
use crate::registry::traits;
use crate::registry::transaction::{Current, Done, Outcome};
use crate::request::context::Context;
use crate::wire::Response;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let options = DeleteOptions::read(context).await?;
    if options.ignores_read_errors() {
        return Box::pin(unsafe_delete::serve(api, context, target, options.dry_run)).await;
    }
    if options.propagation.is_none()
        && options.orphan.is_none()
        && let Some(warning) = traits::orphan_warning(&target.served.info)
    {
        context.warn(warning);
    }
    let done = run(api, context, target, &options, false).await?;
    respond(target, &options, &done)
}

/// Deletes one object as the request's user. `evicted`: a pod, whose eviction was admitted; as upstream, admission is not
/// asked about the delete again, and the pod tells why it goes.
pub async fn run(
    api: &Api,
    context: &mut Context,
    target: &Target,
    options: &DeleteOptions,
    evicted: bool,
) -> Result<Done, Status> {
    target.expect_stored().await;
    let mut transaction = unchanged_spec::begin(api, target, !options.dry_run);
    loop {
        unchanged_spec::attach(context, &transaction);
        let decided = match transaction.current() {
            None => Err(target.not_found()),
            Some(current) => decide(api, context, target, current, options, evicted).await,
        };
        match decided {
            Ok(outcome) if options.dry_run => {
                if !transaction.reconsider().await? {
                    return Ok(transaction.simulate(outcome));
                }
            }
            Ok(outcome) => {
                if let Some(done) = transaction.commit(outcome).await? {
                    return Ok(done);
                }
            }
            Err(status) => {
                if !transaction.reconsider().await? {
                    return Err(status);
                }
            }
        }
    }
}

async fn decide(
    api: &Api,
    context: &mut Context,
    target: &Target,
    current: &Current,
    options: &DeleteOptions,
    evicted: bool,
) -> Result<Outcome, Status> {
    let old: &Value = &current.value;
    check_preconditions(target, old, options)?;
    if !evicted {
        let mut write = Write::new(target, Operation::Delete, Some(old), options.dry_run);
        write.options = &options.value;
        let mut nothing = Value::Null;
        write.mutate(api, context, &mut nothing).await?;
        write.validate(api, context, &nothing).await?;
    }
    let without_dependents = DeleteOptions {
        grace_s: options.grace_s,
        ..DeleteOptions::default()
    };
    let options = if traits::is_garbage_collected(&target.served.info) {
        options
    } else {
        &without_dependents
    };
    // The first request only marks a CRD: it keeps its generation, and the options do not apply.
    if meta::deletion_timestamp(old).is_none()
        && let Some(mut marked) = target.served.kind.marked_for_deletion(old, context.now)
    {
        meta::set_str(
            &mut marked,
            "deletionTimestamp",
            &time::format_rfc3339(context.now),
        );
        return Ok(Outcome::Put(marked));
    }
    let marked = evicted.then(|| eviction::marked(old, context.now));
    let outcome = plan(
        marked.as_ref().unwrap_or(old),
        options,
        context.now,
        |grace| target.served.kind.graceful_delete(old, grace),
        target.served.kind.orphans_by_default(),
    );
    Ok(outcome)
}

fn check_preconditions(target: &Target, old: &Value, options: &DeleteOptions) -> Result<(), Status> {
    let checks = [
        ("UID", &options.uid, meta::uid(old), "deleted and then recreated"),
        (
            "ResourceVersion",
            &options.resource_version,
            meta::resource_version(old),
            "modified",
        ),
    ];
    for (what, wanted, actual, cause) in checks {
        if let Some(wanted) = wanted
            && wanted != actual
        {
            let why = format!(
                "the {what} in the precondition ({wanted}) does not match the {what} in record ({actual}). \
                 The object might have been {cause}"
            );
            return Err(Status::conflict(
                &GroupResource {
                    group: target.served.gvk.group.clone(),
                    resource: target.served.gvk.kind.clone(),
                },
                &target.name,
                &why,
            ));
        }
    }
    Ok(())
}

/// What a delete does to the object. `graceful`: the kind's answer to the asked-for grace period.
pub fn plan(
    old: &Value,
    options: &DeleteOptions,
    now: Timestamp,
    graceful: impl Fn(Option<i64>) -> Option<i64>,
    orphans_by_default: bool,
) -> Outcome {
    if rules::is_namespace(old)
        && let Some(kept) = kept_namespace(old, options, now)
    {
        return Outcome::Put(kept);
    }
    let mut object = old.clone();
    let mut grace = None;
    if meta::deletion_timestamp(old).is_some() {
        let left = meta::deletion_grace_period_seconds(old).unwrap_or(0);
        if left != 0 {
            // Only a shorter period than the one that runs changes anything.
            match options.grace_s.map(|asked| if asked < 0 { 1 } else { asked }) {
                Some(asked) if asked < left => grace = Some(shorten(&mut object, asked, left, now)),
                _ => return Outcome::Put(object),
            }
        }
    } else if let Some(period) = graceful(options.grace_s) {
        mark(&mut object, now, period);
        count_generation(&mut object);
        grace = Some(period);
    }
    set_finalizers(&mut object, options, orphans_by_default);
    let held = rules::is_held(&object);
    if held && grace.is_none() {
        if meta::deletion_timestamp(&object).is_none() {
            mark(&mut object, now, 0);
            count_generation(&mut object);
        } else {
            meta::set(&mut object, "deletionGracePeriodSeconds", 0.into());
        }
    }
    match held || grace.is_some_and(|grace| grace > 0) {
        true => Outcome::Put(object),
        false => Outcome::Remove((object != *old).then_some(object)),
    }
}

/// A namespace as a delete leaves it: the first request marks it, and later ones change nothing until its contents
/// are gone. `None` from then on, when it is deleted like any other object.
fn kept_namespace(old: &Value, options: &DeleteOptions, now: Timestamp) -> Option<Value> {
    if meta::deletion_timestamp(old).is_some() {
        return has_contents(old).then(|| old.clone());
    }
    let mut object = old.clone();
    meta::set_str(&mut object, "deletionTimestamp", &time::format_rfc3339(now));
    object["status"]["phase"] = "Terminating".into();
    let mut options = options.clone();
    // For a namespace, `orphanDependents: false` asks for foreground deletion.
    if options.orphan == Some(false) {
        (options.orphan, options.propagation) = (None, Some(Propagation::Foreground));
    }
    set_finalizers(&mut object, &options, false);
    Some(object)
}

/// Replaces the running grace period with a shorter one, and returns the new period. One that is already over becomes a
/// second, because zero would remove the pod before its containers have stopped.
fn shorten(object: &mut Value, asked: i64, running: i64, now: Timestamp) -> i64 {
    let end = meta::deletion_timestamp(object)
        .and_then(|text| time::parse(text).ok())
        .and_then(|end| end.checked_sub(SignedDuration::from_secs(running - asked)).ok());
    let (end, period) = match end {
        Some(end) if end >= now => (end, asked),
        _ => (now, asked.min(1)),
    };
    meta::set_str(object, "deletionTimestamp", &time::format_rfc3339(end));
    meta::set(object, "deletionGracePeriodSeconds", period.into());
    period
}

fn mark(object: &mut Value, from: Timestamp, grace: i64) {
    let end = from.checked_add(SignedDuration::from_secs(grace)).unwrap_or(from);
    meta::set_str(object, "deletionTimestamp", &time::format_rfc3339(end));
    meta::set(object, "deletionGracePeriodSeconds", grace.into());
}

fn count_generation(object: &mut Value) {
    let generation = meta::generation(object);
    if generation > 0 {
        meta::set(object, "generation", (generation + 1).into());
    }
}

/// Adds or drops the garbage collector's finalizers as the options say.
fn set_finalizers(object: &mut Value, options: &DeleteOptions, orphans_by_default: bool) {
    let has = |name: &str| meta::finalizers(object).any(|finalizer| finalizer == name);
    let orphan = match (options.orphan, options.propagation) {
        (Some(orphan), _) => orphan,
        (None, Some(policy)) => policy == Propagation::Orphan,
        (None, None) if has(ORPHAN) => true,
        (None, None) if has(FOREGROUND) => false,
        (None, None) => orphans_by_default,
    };
    let foreground = match (options.orphan, options.propagation) {
        (Some(_), _) => false,
        (None, Some(policy)) => policy == Propagation::Foreground,
        (None, None) => has(FOREGROUND) && !orphan,
    };
    if orphan == has(ORPHAN) && foreground == has(FOREGROUND) {
        return;
    }
    let mut finalizers: Vec<Value> = meta::finalizers(object)
        .filter(|finalizer| !matches!(*finalizer, ORPHAN | FOREGROUND))
        .map(Value::from)
        .collect();
    if orphan {
        finalizers.push(ORPHAN.into());
    }
    if foreground {
        finalizers.push(FOREGROUND.into());
    }
    match finalizers.is_empty() {
        true => drop(meta::of_mut(object).remove("finalizers")),
        false => meta::set(object, "finalizers", finalizers.into()),
    }
}

fn respond(target: &Target, options: &DeleteOptions, done: &Done) -> Result<Response, Status> {
    let info = &target.served.info;
    let code = match !done.removed && options.orphan == Some(false) {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    let shows = !done.removed || traits::returns_deleted_object(info);
    if shows {
        return object::respond_written(code, &target.served, &done.json, target.form, target.view);
    }
    let value: Value = serde_json::from_slice(&done.json).unwrap_or(Value::Null);
    let mut details = json!({"name": target.name, "kind": info.resource, "uid": meta::uid(&value)});
    if !info.group.is_empty() {
        details["group"] = info.group.as_ref().into();
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
    });
    object::respond_value(code, &status, target.form)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn delete(object: Value, options: Value, graceful: Option<i64>) -> Outcome {
        let options = DeleteOptions::parse(options).unwrap();
        plan(
            &object,
            &options,
            at("2026-01-01T00:00:00Z"),
            |asked| graceful.map(|period| asked.unwrap_or(period)),
            false,
        )
    }

    #[test]
    fn an_object_that_nothing_holds_goes_at_once() {
        let outcome = delete(json!({"metadata": {"name": "x"}}), json!({}), None);
        assert!(matches!(outcome, Outcome::Remove(None)), "{outcome:?}");
    }

    #[test]
    fn a_pod_stays_for_its_grace_period() {
        let Outcome::Put(object) = delete(json!({"metadata": {"generation": 1}}), json!({}), Some(30)) else {
            panic!("removed");
        };
        assert_eq!(object["metadata"]["deletionTimestamp"], "2026-01-01T00:00:30Z");
        assert_eq!(object["metadata"]["deletionGracePeriodSeconds"], 30);
        assert_eq!(object["metadata"]["generation"], 2);
        let again = delete(object.clone(), json!({"gracePeriodSeconds": 40}), Some(30));
        assert!(matches!(again, Outcome::Put(same) if same == object));
        let Outcome::Put(shorter) = delete(object.clone(), json!({"gracePeriodSeconds": 5}), Some(30)) else {
            panic!("removed");
        };
        assert_eq!(shorter["metadata"]["deletionTimestamp"], "2026-01-01T00:00:05Z");
        let now = delete(object, json!({"gracePeriodSeconds": 0}), Some(30));
        assert!(matches!(now, Outcome::Remove(Some(_))), "{now:?}");
    }

    #[test]
    fn finalizers_hold_and_propagation_adds_its_own() {
        let Outcome::Put(held) = delete(json!({"metadata": {"finalizers": ["a"]}}), json!({}), None) else {
            panic!("removed");
        };
        assert_eq!(held["metadata"]["deletionGracePeriodSeconds"], 0);
        for (policy, finalizer) in [("Foreground", FOREGROUND), ("Orphan", ORPHAN)] {
            let Outcome::Put(object) = delete(
                json!({"metadata": {}}),
                json!({"propagationPolicy": policy}),
                None,
            ) else {
                panic!("removed");
            };
            assert_eq!(object["metadata"]["finalizers"], json!([finalizer]));
        }
        let background = delete(
            json!({"metadata": {"finalizers": ["orphan"]}}),
            json!({"propagationPolicy": "Background"}),
            None,
        );
        assert!(matches!(background, Outcome::Remove(Some(_))));
    }

    #[test]
    fn a_namespace_waits_for_its_contents() {
        let mut namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {},
            "spec": {"finalizers": ["kubernetes"]}});
        let Outcome::Put(object) = delete(namespace.clone(), json!({}), None) else {
            panic!("removed");
        };
        assert_eq!(object["status"]["phase"], "Terminating");
        assert!(meta::deletion_timestamp(&object).is_some());
        // Of a custom resource such a field says nothing.
        namespace["apiVersion"] = "example.com/v1".into();
        let outcome = delete(namespace, json!({}), None);
        assert!(matches!(outcome, Outcome::Remove(None)), "{outcome:?}");
    }

    #[test]
    fn negative_or_elapsed_grace_period_becomes_one_second() {
        let pod = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:10Z", "deletionGracePeriodSeconds": 30}});
        for asked in [-1, 5] {
            let Outcome::Put(object) = delete(pod.clone(), json!({"gracePeriodSeconds": asked}), Some(30))
            else {
                panic!("removed with {asked}");
            };
            assert_eq!(object["metadata"]["deletionTimestamp"], "2026-01-01T00:00:00Z");
            assert_eq!(object["metadata"]["deletionGracePeriodSeconds"], 1);
        }
    }

    #[test]
    fn first_delete_only_marks_a_namespace() {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {}, "spec": {}});
        let Outcome::Put(marked) = delete(namespace, json!({}), None) else {
            panic!("removed");
        };
        assert_eq!(marked["status"]["phase"], "Terminating");
        assert!(matches!(delete(marked, json!({}), None), Outcome::Remove(None)));
    }

    #[test]
    fn only_the_first_delete_sets_the_policy_of_a_namespace() {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {},
            "spec": {"finalizers": ["kubernetes"]}});
        let Outcome::Put(marked) = delete(namespace, json!({"orphanDependents": false}), None) else {
            panic!("removed");
        };
        assert_eq!(marked["metadata"]["finalizers"], json!([FOREGROUND]));
        let again = delete(marked.clone(), json!({"propagationPolicy": "Orphan"}), None);
        assert!(matches!(again, Outcome::Put(same) if same == marked));
    }
}
