//! Quotas whose resources cannot all be counted.

use serde_json::{Value, json};

use super::mock::{Mock, refusing, stale_discovery};
use super::{object, pod, terminating};
use crate::controllers::resource_quota::start;

const WIDGETS: &str = "count/widgets.example.com";

/// A full quota, of which one pod and one widget are left.
fn objects() -> [Value; 3] {
    let hard = json!({"pods": "2", WIDGETS: "2"});
    let fields = json!({"spec": {"hard": hard}, "status": {"hard": hard, "used": hard}});
    let widget = object("example.com/v1", "Widget", "w", json!({}));
    [
        object("v1", "ResourceQuota", "q", fields),
        pod("p", "10.0.0.1"),
        widget,
    ]
}

async fn used(api: Mock) -> Value {
    api.running(start)
        .next("PUT /api/v1/namespaces/n/resourcequotas/")
        .await["status"]["used"]
        .take()
}

#[tokio::test]
async fn releases_pods_while_another_resource_cannot_be_listed() {
    let api = Mock::new(&objects(), &[], refusing("/widgets"));
    assert_eq!(used(api).await, json!({"pods": "1", WIDGETS: "2"}));
}

#[tokio::test]
async fn keeps_the_usage_of_a_group_that_fails_discovery() {
    let api = Mock::new(&objects(), &[], stale_discovery);
    assert_eq!(used(api).await, json!({"pods": "1", WIDGETS: "2"}));
}

/// Admission still enforces it.
#[tokio::test]
async fn recounts_a_quota_that_a_finalizer_holds() {
    let mut objects = objects();
    objects[0] = terminating(objects[0].take(), &["example.com/hold"]);
    assert_eq!(
        used(Mock::new(&objects, &[], |_| None)).await,
        json!({"pods": "1", WIDGETS: "1"})
    );
}
