//! Paging against a scripted API server, the order of migrations, and stored versions.

use serde_json::{Value, json};

use super::*;
use crate::testing::{at, object};

fn secrets() -> Resource {
    Resource {
        group: String::new(),
        version: "v1".to_owned(),
        plural: "secrets".to_owned(),
        kind: "Secret".to_owned(),
        namespaced: true,
        verbs: Vec::new(),
    }
}

/// Gives these responses in order, and returns the requests that it got.
fn scripted(responses: Vec<(u16, Value)>) -> (Client, Arc<Mutex<Vec<String>>>) {
    let (requests, mut responses) = (Arc::<Mutex<Vec<String>>>::default(), responses.into_iter());
    let seen = requests.clone();
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        seen.lock()
            .push(format!("{} {}", request.method(), request.uri()));
        let (code, mut body) = responses.next().unwrap();
        body["code"] = code.into();
        let body = kube::client::Body::from(body.to_string().into_bytes());
        std::future::ready(http::Response::builder().status(code).body(body))
    });
    (Client::new(service, "default"), requests)
}

fn page(token: &str, objects: &[(&str, &str)]) -> (u16, Value) {
    let item = |(name, version): &(&str, &str)| {
        json!({"metadata": {"namespace": "n", "name": name,
            "resourceVersion": version}})
    };
    let items = Vec::from_iter(objects.iter().map(item));
    (200, json!({"metadata": {"continue": token}, "items": items}))
}

#[tokio::test]
async fn skips_newer_objects_and_survives_conflicts_and_expired_lists() {
    let (client, requests) = scripted(vec![
        page("one", &[("old", "10"), ("new", "11")]),
        (409, json!({})),
        (410, json!({"metadata": {"continue": "two"}})),
        page("", &[("last", "9")]),
        (200, json!({})),
    ]);
    let mut cursor = Cursor::default();
    while !cursor.is_done {
        rewrite::next_page(&client, &secrets(), "10", &mut cursor)
            .await
            .unwrap();
    }
    assert_eq!(cursor.processed, 3);
    assert_eq!(
        *requests.lock(),
        [
            "GET /api/v1/secrets?limit=500&continue=",
            "PATCH /api/v1/namespaces/n/secrets/old",
            "GET /api/v1/secrets?limit=500&continue=one",
            "GET /api/v1/secrets?limit=500&continue=two",
            "PATCH /api/v1/namespaces/n/secrets/last",
        ]
    );
}

#[tokio::test]
async fn refused_patch_is_final_and_server_error_is_transient() {
    for (code, is_transient) in [(422, false), (500, true)] {
        let (client, _) = scripted(vec![page("", &[("a", "1")]), (code, json!({"message": "no"}))]);
        let mut cursor = Cursor::default();
        let error = rewrite::next_page(&client, &secrets(), "1", &mut cursor)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "cannot rewrite n/a: no");
        assert_eq!((error.is_transient(), cursor.is_done), (is_transient, false));
    }
}

#[test]
fn migrations_of_a_resource_run_in_turn() {
    let migration = |name: &str, created_s| -> Arc<StorageVersionMigration> {
        let meta = json!({"name": name, "creationTimestamp": at(created_s)});
        Arc::new(object(
            json!({"metadata": meta, "spec": {"resource": {"resource": "secrets"}}}),
        ))
    };
    let after = |one: &StorageVersionMigration, state| -> Arc<StorageVersionMigration> {
        Arc::new(object(status::plan(one, &state, at(5)).status.unwrap().body))
    };
    let (older, newer) = (migration("older", 1), migration("newer", 2));
    let started = after(&newer, State::Started("7".to_owned()));
    let ended = after(&started, State::Succeeded);
    for (other, expected) in [(newer, "older"), (started, "newer"), (ended, "older")] {
        let current = status::current(vec![other, older.clone()], &Key::new("", "secrets")).unwrap();
        assert_eq!(current.metadata.name.as_deref(), Some(expected));
    }
}

#[test]
fn conditions_report_progress_and_failure() {
    let migration = object(json!({"metadata": {"name": "m"}, "spec": {"resource": {"resource": "secrets"}}}));
    for (state, expected) in [
        (State::Running(7), ["Running", "7 objects processed"]),
        (State::Failed("refused".to_owned()), ["Failed", "refused"]),
    ] {
        let body = status::plan(&migration, &state, at(5)).status.unwrap().body;
        let all = body["status"]["conditions"].as_array().unwrap().iter();
        let held = all
            .filter(|one| one["status"] == "True")
            .flat_map(|one| [&one["type"], &one["message"]]);
        assert_eq!(Vec::from_iter(held), expected);
    }
}

#[test]
fn stored_versions_are_pruned_only_after_an_undisturbed_success() {
    let versions = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
    let mut crd = json!({"metadata": {"generation": 2}, "spec": {"versions": versions}});
    assert_eq!(definition::status_patch(&crd, "m", Phase::Succeeded, at(0)), None);
    crd["status"] = definition::status_patch(&crd, "m", Phase::Running, at(0)).unwrap()["status"].take();
    for (generation, migration, phase, expected) in [
        (2, "m", Phase::Succeeded, json!(["v2"])),
        (2, "m", Phase::Failed, Value::Null),
        (3, "m", Phase::Succeeded, Value::Null),
        (2, "other", Phase::Succeeded, Value::Null),
    ] {
        crd["metadata"]["generation"] = generation.into();
        let patch = definition::status_patch(&crd, migration, phase, at(1)).unwrap();
        assert_eq!(patch["status"]["storedVersions"], expected);
        assert_eq!(patch["status"]["conditions"][0]["status"], "False");
    }
}
