//! Deletion of unreadable objects. Upstream 1.34 has it behind a gate, and without dry runs.

use http::Method;
use serde_json::{Value, json};

use super::server::{CONFIG_MAPS, Files, Secured};
use crate::cluster::Store;

const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const OPTIONS: &str = r#"DeleteOptions.meta.k8s.io """#;
const VERB: &str = "unsafe-delete-ignore-read-errors";
const KEY: &str = "/registry/configmaps/default/damaged";
const FLAGS: &str = "--authorization-mode=RBAC --feature-gates=AllowUnsafeMalformedObjectDeletion=true";

async fn assert_eviction_is_refused(server: &Secured) {
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"},
        "deleteOptions": {OPTION: true}});
    let reply = server
        .post("root", "/api/v1/namespaces/default/pods/p/eviction", eviction)
        .await;
    let expected = format!(
        "Eviction.policy \"p\" is invalid: deleteOptions.{OPTION}: Invalid value: true: \
         can not be set for pod eviction, try after removing the option"
    );
    assert_eq!(reply.json["message"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn removes_only_unreadable_objects_and_only_with_its_verb() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, FLAGS).await;
    for (user, verbs) in [("ann", json!(["delete"])), ("ben", json!(["delete", VERB]))] {
        let rules = json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs}]);
        server.grant(user, rules).await;
    }
    server
        .create(CONFIG_MAPS, json!({"metadata": {"name": "intact"}}))
        .await;
    store.put(KEY, "{".into()).await.unwrap();
    let delete = async |user: &str, rest: &str, options: &Value| {
        let path = format!("{CONFIG_MAPS}{rest}");
        server.send(user, Method::DELETE, &path, &[], options).await
    };
    let (option, graceful) = (
        json!({OPTION: true}),
        json!({OPTION: true, "gracePeriodSeconds": 0}),
    );
    let invalid =
        |subject: &str, why: &str| format!("{subject} is invalid: {OPTION}: Invalid value: true: {why}");
    let forbidden = format!("configmaps \"damaged\" is forbidden: not permitted to do {VERB:?}, reason: ");
    let intact = "is exclusively used to delete corrupt object(s), try again by removing this option";
    let combined = "cannot be set together with .gracePeriodSeconds";
    let collection = "is not allowed with DELETECOLLECTION, try again after removing the option";
    for (user, rest, options, code, message) in [
        ("ann", "/damaged", &option, 403, forbidden),
        (
            "ben",
            "/intact",
            &option,
            422,
            invalid("configmaps \"intact\"", intact),
        ),
        ("ben", "/damaged", &graceful, 422, invalid(OPTIONS, combined)),
        (
            "ben",
            "/absent",
            &option,
            422,
            invalid("configmaps \"absent\"", intact),
        ),
        ("root", "", &option, 422, invalid(OPTIONS, collection)),
    ] {
        let reply = delete(user, rest, options).await;
        assert_eq!((reply.code, &reply.json["message"]), (code, &json!(message)));
    }
    assert_eviction_is_refused(&server).await;
    assert_eq!(delete("ben", "/damaged", &Value::Null).await.code, 500);
    if std::env::var_os("KEELSON_TEST_UPSTREAM").is_none() {
        let dry_run = format!("/damaged?dryRun=All&{OPTION}=true");
        assert_eq!(delete("ben", &dry_run, &Value::Null).await.code, 200);
    }
    assert!(store.get(KEY).await.is_some());

    let reply = delete("ben", "/damaged", &option).await;
    let details = json!({"name": "damaged", "kind": "ConfigMap"});
    assert_eq!(
        (reply.code, &reply.json["details"]),
        (200, &details),
        "{}",
        reply.text
    );
    assert_eq!(store.get(KEY).await, None);
    let list = server.get("root", CONFIG_MAPS).await.json;
    assert_eq!(list["items"][0]["metadata"]["name"], "intact");
}
