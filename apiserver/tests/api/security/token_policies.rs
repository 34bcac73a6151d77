//! What admission sees of a TokenRequest.

use serde_json::json;

use super::server::{Files, Secured, eventually};
use crate::cluster::Store;

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

#[tokio::test]
async fn policy_sees_the_defaults_of_a_token_request() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"],
        "resources": ["serviceaccounts/token"]});
    let validations = [
        "object.spec.expirationSeconds <= 3600",
        "size(object.spec.audiences) == 1",
        "has(object.metadata.uid)",
    ];
    let policy = json!({"metadata": {"name": "short"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": validations.map(|expression| json!({"expression": expression})),
    }});
    let binding = json!({"metadata": {"name": "short"},
        "spec": {"policyName": "short", "validationActions": ["Deny"]}});
    server
        .create(&format!("{ADMISSION}/validatingadmissionpolicies"), policy)
        .await;
    server
        .create(&format!("{ADMISSION}/validatingadmissionpolicybindings"), binding)
        .await;
    server.create(ACCOUNTS, json!({"metadata": {"name": "ci"}})).await;
    let path = format!("{ACCOUNTS}/ci/token");
    eventually("the policy refuses a long-lived token", async || {
        let long = json!({"spec": {"expirationSeconds": 7200}});
        server.post("root", &path, long).await.code == 422
    })
    .await;
    server.create(&path, json!({"spec": {}})).await;
}
