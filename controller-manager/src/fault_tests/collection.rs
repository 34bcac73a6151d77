//! The garbage collector and the namespace controller.

use serde_json::{Value, json};

use super::mock::{Mock, count, failure, refusing};
use super::{cluster_object, controlled_by, object, terminating};
use crate::controllers::{garbage_collector, namespace};

const MAPS: &str = "/api/v1/namespaces/n/configmaps";

fn map(name: &str) -> Value {
    object("v1", "ConfigMap", name, json!({}))
}

fn widget(name: &str) -> Value {
    object("example.com/v1", "Widget", name, json!({}))
}

#[tokio::test]
async fn refused_dependent_holds_the_owner_but_not_the_orphaning_of_others() {
    let owner = terminating(map("owner"), &["orphan"]);
    let objects = [
        controlled_by(map("a"), &owner),
        controlled_by(map("b"), &owner),
        owner,
    ];
    let api = Mock::new(&objects, &[], refusing("PATCH /api/v1/namespaces/n/configmaps/a"));
    let mut api = api.running(garbage_collector::start);
    for _ in 0..2 {
        let seen = api
            .until(|request| request.line == format!("PATCH {MAPS}/b"))
            .await;
        assert_eq!(count(&seen, &format!("PATCH {MAPS}/owner")), 0);
    }
}

/// Without its foreground finalizer, an owner that something else holds would keep the dependent.
#[tokio::test]
async fn foreground_deletion_ends_after_non_blocking_dependents_were_checked() {
    let owner = map("owner");
    let objects = [controlled_by(map("a"), &owner), owner.clone()];
    let mut api = Mock::new(&objects, &[], |_| None).running(garbage_collector::start);
    api.next("GET /api/v1/configmaps").await;
    api.set(&terminating(owner, &["foregroundDeletion", "example.com/hold"]));
    let seen = api
        .until(|request| request.line == format!("PATCH {MAPS}/owner"))
        .await;
    assert_eq!(count(&seen, &format!("DELETE {MAPS}/a")), 1);
}

/// The version in which the owner is read has just been removed, so its path is unknown.
#[tokio::test]
async fn owner_is_not_gone_while_its_resource_is_not_served() {
    let objects = [controlled_by(map("a"), &widget("owner")), widget("other")];
    let api = Mock::new(&objects, &[], |request| {
        (request.line.ends_with("/widgets/owner") || request.line == "GET /apis/example.com/v1")
            .then(|| failure(404))
    });
    let mut api = api.running(garbage_collector::start);
    for _ in 0..3 {
        let seen = api
            .until(|request| request.line.ends_with("/widgets/owner"))
            .await;
        assert_eq!(count(&seen, "DELETE"), 0);
    }
}

#[tokio::test]
async fn deletes_a_dependent_that_changes_all_the_time() {
    let objects = [controlled_by(map("a"), &map("gone"))];
    let api = Mock::new(&objects, &[], |request| {
        request.body["preconditions"]["resourceVersion"]
            .is_string()
            .then(|| failure(409))
    });
    let mut api = api.running(garbage_collector::start);
    api.until(|request| request.body["preconditions"] == json!({"uid": "a"}))
        .await;
}

#[tokio::test]
async fn collects_an_object_whose_server_writes_null_finalizers() {
    let mut dependent = controlled_by(widget("a"), &widget("gone"));
    dependent["metadata"]["finalizers"] = Value::Null;
    let mut api = Mock::new(&[dependent], &[], |_| None).running(garbage_collector::start);
    api.next("DELETE /apis/example.com/v1/namespaces/n/widgets/a")
        .await;
}

fn deleted_namespace() -> Value {
    let fields = json!({"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Terminating"}});
    terminating(cluster_object("v1", "Namespace", "n", fields), &[])
}

#[tokio::test]
async fn finalizes_an_empty_namespace_whose_conditions_are_refused() {
    let api = Mock::new(&[deleted_namespace()], &[], refusing("/n/status"));
    api.running(namespace::start)
        .next("PUT /api/v1/namespaces/n/finalize")
        .await;
}

#[tokio::test]
async fn protected_object_does_not_keep_the_others_of_its_resource() {
    let api = Mock::new(&[deleted_namespace(), map("a"), map("b")], &[], |request| {
        let path = request.line.strip_prefix("DELETE ")?;
        (!path.ends_with("/b")).then(|| failure(403))
    });
    api.running(namespace::start)
        .next(&format!("DELETE {MAPS}/b"))
        .await;
}

#[tokio::test]
async fn deletes_content_whose_server_writes_null_finalizers() {
    let mut content = widget("a");
    content["metadata"]["finalizers"] = Value::Null;
    let mut api = Mock::new(&[deleted_namespace(), content], &[], |_| None).running(namespace::start);
    api.next("DELETE /apis/example.com/v1/namespaces/n/widgets").await;
}

/// A widget that names the owner would be deleted once widgets can be listed again.
#[tokio::test]
async fn orphaning_waits_for_a_resource_that_cannot_be_listed() {
    let owner = terminating(map("owner"), &["orphan"]);
    let objects = [controlled_by(widget("a"), &owner), owner];
    let mut is_broken = true;
    let api = Mock::new(&objects, &[], move |request| {
        is_broken &= request.body["reason"] != "OrphaningDelayed";
        (is_broken && request.line.ends_with("/widgets")).then(|| failure(500))
    });
    let mut api = api.running(garbage_collector::start);
    let first = api.until(|request| !request.line.starts_with("GET")).await;
    assert_eq!(first.last().unwrap().body["reason"], "OrphaningDelayed");
    let seen = api
        .until(|request| request.line == format!("PATCH {MAPS}/owner"))
        .await;
    assert!(count(&seen, "PATCH /apis/example.com/v1/namespaces/n/widgets/a") > 0);
}

/// One widget that cannot be converted fails the list of all, but not the lists of other namespaces.
#[tokio::test]
async fn orphaning_needs_only_a_list_of_the_owners_namespace() {
    let (owner, other) = (terminating(map("owner"), &["orphan"]), map("other"));
    let widgets = [
        controlled_by(widget("a"), &owner),
        controlled_by(widget("b"), &other),
    ];
    let api = Mock::new(&[&widgets[..], &[owner, other]].concat(), &[], |request| {
        (request.line == "GET /apis/example.com/v1/widgets").then(|| failure(500))
    });
    let mut api = api.running(garbage_collector::start);
    let seen = api
        .until(|request| request.line == format!("PATCH {MAPS}/owner"))
        .await;
    let patches = |name| {
        count(
            &seen,
            &format!("PATCH /apis/example.com/v1/namespaces/n/widgets/{name}"),
        )
    };
    assert_eq!((patches("a"), patches("b")), (1, 0));
}

/// An aggregated server can add a resource without a change of its APIService.
#[tokio::test]
async fn collects_a_resource_that_appears_without_an_event() {
    let mut api = Mock::new(&[map("a")], &[], |_| None).running(garbage_collector::start);
    api.next("GET /api/v1/configmaps").await;
    api.set(&controlled_by(widget("w"), &map("gone")));
    api.next("DELETE /apis/example.com/v1/namespaces/n/widgets/w")
        .await;
}

#[tokio::test]
async fn wrong_reference_to_an_owner_does_not_shield_its_other_dependents() {
    let objects = [controlled_by(map("a"), &widget("owner")), widget("other")];
    let api = Mock::new(&objects, &[], |request| {
        request.line.ends_with("/widgets/owner").then(|| failure(500))
    });
    let mut api = api.running(garbage_collector::start);
    api.next("GET /apis/example.com/v1/namespaces/n/widgets/owner")
        .await;
    api.set(&controlled_by(map("b"), &map("owner")));
    api.next(&format!("DELETE {MAPS}/b")).await;
}
