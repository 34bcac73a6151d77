//! Tests of the namespace controller.

use super::*;

#[test]
fn conditions_report_remaining_content() {
    let mut remains = Remains::default();
    remains.add(
        "pods.".into(),
        &[Partial {
            metadata: PartialMeta {
                finalizers: vec!["x/y".into()],
                ..PartialMeta::default()
            },
        }],
    );

    let at = |s| Timestamp::from_second(s).unwrap();
    let first = conditions(&[], &remains, at(1));
    let text = |type_: &str| {
        let c = first.iter().find(|c| c.type_ == type_).unwrap();
        (c.status.clone(), c.message.clone().unwrap())
    };
    assert_eq!(
        text("NamespaceContentRemaining"),
        (
            "True".into(),
            "Some resources are remaining: pods. has 1 resource instances".into()
        )
    );
    assert_eq!(
        text("NamespaceFinalizersRemaining").1,
        "Some content in the namespace has finalizers remaining: x/y in 1 resource instances"
    );
    assert_eq!(conditions(&first, &remains, at(9)), first, "nothing new");
    let done = conditions(&first, &Remains::default(), at(9));
    let changed = done
        .iter()
        .filter(|c| c.last_transition_time == Some(Time(at(9))))
        .count();
    assert_eq!(changed, 2);
}

#[tokio::test]
async fn resource_without_list_is_deleted_as_a_collection() {
    let requests = Arc::new(Mutex::new(Vec::<String>::new()));
    let seen = requests.clone();
    let client = crate::testing::client(move |request| {
        seen.lock().push(request);
        std::future::ready(serde_json::json!({}))
    });
    let resource = Resource {
        group: "example.com".into(),
        version: "v1".into(),
        plural: "keys".into(),
        kind: "Key".into(),
        namespaced: true,
        verbs: vec!["delete".into(), "deletecollection".into()],
    };
    let (_, left) = delete_collection(&client, &resource, "n").await;
    assert!(left.unwrap().is_empty());
    assert_eq!(
        *requests.lock(),
        ["DELETE /apis/example.com/v1/namespaces/n/keys"]
    );
}

#[test]
fn list_without_items_is_empty() {
    for text in ["{}", r#"{"items":null}"#] {
        assert!(serde_json::from_str::<Partials>(text).unwrap().items.is_none());
    }
}

#[test]
fn stuck_namespace_is_checked_less_and_less_often() {
    let after = |age_s| recheck_after(Timestamp::UNIX_EPOCH, Timestamp::from_second(age_s).unwrap());
    assert_eq!(
        [after(-5), after(20), after(3600)],
        [RECHECK_MIN, Duration::from_secs(5), RECHECK_MAX]
    );
}

#[test]
fn each_namespace_waits_for_late_creations() {
    let (mut first_seen, start) = (HashMap::new(), Instant::now());
    for (uid, at_s, left_s) in [("a", 0, 5), ("a", 2, 3), ("b", 4, 5), ("a", 6, 0), ("c", 700, 5)] {
        let left = wait_left(&mut first_seen, uid.to_owned(), start + Duration::from_secs(at_s));
        assert_eq!(left, Duration::from_secs(left_s), "{uid} at {at_s}");
    }
    assert_eq!(first_seen.len(), 1);
}

#[test]
fn new_or_unavailable_api_delays_finalization() {
    let (used, mut current) = (Found::default(), Found::default());
    current.failed.push("metrics.k8s.io/v1beta1".into());
    assert!(!may_hide_content(&used, &current));
    current.failed.push("example.com/v1".into());
    assert!(may_hide_content(&used, &current));
    current.failed.clear();
    current.resources.push(Resource {
        group: "example.com".into(),
        version: "v1".into(),
        plural: "keys".into(),
        kind: "Key".into(),
        namespaced: true,
        verbs: vec!["delete".into()],
    });
    assert!(may_hide_content(&used, &current));
    assert!(!may_hide_content(&current, &used), "removed");
    current.resources[0].namespaced = false;
    assert!(!may_hide_content(&used, &current), "cluster-scoped");
}

#[test]
fn discovery_with_an_unavailable_api_is_not_reused() {
    let mut found = Found::default();
    assert!(is_reusable(&found, Duration::ZERO));
    assert!(!is_reusable(&found, DISCOVERY_PERIOD));
    found.failed.push("example.com/v1".into());
    assert!(!is_reusable(&found, Duration::ZERO));
}
