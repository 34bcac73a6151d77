//! Writes that depend on other objects, on flags or on webhooks.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::{Value, json};

use super::World;
use crate::security::backend::Backend;
use crate::security::server::{CONFIG_MAPS, Secured, eventually};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const DEFAULT_RANGE: &str = "/apis/networking.k8s.io/v1/servicecidrs/kubernetes";

#[tokio::test]
async fn pod_waits_for_the_default_service_account() {
    let world = World::start_with("--enable-admission-plugins=ServiceAccount").await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let late_account = async {
        // A later pod that names another account takes the same steps and does not wait.
        let mut other = pod.clone();
        other["spec"]["serviceAccountName"] = "other".into();
        let refused = world
            .server
            .post("root", "/api/v1/namespaces/default/pods", other)
            .await;
        assert_eq!(refused.code, 403, "{}", refused.text);
        let account = json!({"metadata": {"name": "default"}});
        world
            .server
            .create("/api/v1/namespaces/default/serviceaccounts", account)
            .await;
    };
    tokio::join!(
        world
            .server
            .create("/api/v1/namespaces/default/pods", pod.clone()),
        late_account
    );
    assert_eq!(
        world
            .server
            .post("root", "/api/v1/namespaces/kube-public/pods", pod)
            .await
            .code,
        403
    );
}

#[tokio::test]
async fn allocates_every_address_of_a_small_range() {
    let world = World::start_with("--service-cluster-ip-range=10.0.0.0/29").await;
    eventually("the first address is taken", async || {
        world
            .server
            .get("root", &format!("{SERVICES}/kubernetes"))
            .await
            .code
            == 200
    })
    .await;
    for number in 0..6 {
        let service = json!({"metadata": {"name": format!("s{number}")}, "spec": {"ports": [{"port": 80}]}});
        assert_eq!(
            world.server.post("root", SERVICES, service).await.code,
            if number < 5 { 201 } else { 500 },
            "{number}"
        );
    }
}

#[tokio::test]
async fn default_service_range_follows_the_flag_and_returns() {
    let World { server, store, files } = World::start().await;
    drop(server);
    let server = Secured::start(
        &store,
        &files,
        "--service-cluster-ip-range=10.0.0.0/24,fd00::/112",
    )
    .await;
    let has_both = async || {
        server.get("root", DEFAULT_RANGE).await.json["spec"]["cidrs"] == json!(["10.0.0.0/24", "fd00::/112"])
    };
    eventually("the second family is added", has_both).await;
    server.delete(DEFAULT_RANGE).await;
    eventually("the range is back", has_both).await;
}

/// Registers a webhook for one resource that adds `more` to its approval, and waits until `probe` reaches it.
async fn register(
    world: &World,
    kind: &str,
    (group, resource): (&str, &str),
    more: Value,
) -> std::sync::Arc<Backend> {
    let webhook = Backend::start(&world.files).await;
    webhook.respond(move |_, review| {
        let mut response = more.clone();
        (response["uid"], response["allowed"]) = (review["request"]["uid"].clone(), true.into());
        Some(json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}))
    });
    let client = json!({"url": webhook.url, "caBundle": STANDARD.encode(world.files.read("backend.crt"))});
    let mut configuration = crate::webhooks::configuration(resource, client, resource, json!({}));
    configuration["webhooks"][0]["rules"][0]["apiGroups"] = json!([group]);
    world
        .server
        .create(
            &format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations"),
            configuration,
        )
        .await;
    webhook
}

/// Repeats a dry run until the webhook has seen it.
async fn create_through(
    world: &World,
    webhook: &Backend,
    path: &str,
    object: &Value,
) -> crate::security::server::Reply {
    let create = async || {
        world
            .server
            .post("root", &format!("{path}?dryRun=All"), object.clone())
            .await
    };
    eventually("the webhook is called", async || {
        create().await.code > 0 && !webhook.requests.lock().is_empty()
    })
    .await;
    create().await
}

#[tokio::test]
async fn undoes_a_webhooks_damage_to_managed_fields() {
    let world = World::start().await;
    let patch = json!([{"op": "replace", "path": "/metadata/managedFields/0/operation", "value": "Other"}]);
    let answer = json!({"patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())});
    let webhook = register(&world, "mutating", ("", "configmaps"), answer).await;
    let reply = create_through(
        &world,
        &webhook,
        CONFIG_MAPS,
        &json!({"metadata": {"name": "m"}, "data": {"a": "b"}}),
    )
    .await;
    assert_eq!(
        reply.json["metadata"]["managedFields"][0]["operation"], "Update",
        "{}",
        reply.text
    );
    assert!(
        reply.headers["warning"]
            .to_str()
            .unwrap()
            .contains("managedFields was in an invalid state")
    );
}

#[tokio::test]
async fn validating_webhook_sees_the_empty_status_of_a_new_job() {
    let world = World::start().await;
    let webhook = register(&world, "validating", ("batch", "jobs"), json!({})).await;
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": pod}}});
    create_through(&world, &webhook, "/apis/batch/v1/namespaces/default/jobs", &job).await;
    assert_eq!(
        webhook.requests.lock()[0]["request"]["object"]["status"],
        json!({})
    );
}

#[tokio::test]
async fn log_request_can_skip_the_check_of_the_kubelets_certificate() {
    let world = World::start_with("--kubelet-certificate-authority=sa.crt").await;
    let kubelet = Backend::start(&world.files).await;
    kubelet.respond(|_, _| Some("line".into()));
    let port: u16 = kubelet.url.rsplit(':').next().unwrap().parse().unwrap();
    let status = json!({"addresses": [{"type": "Hostname", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
    world
        .server
        .create(
            "/api/v1/nodes",
            json!({"metadata": {"name": "n"}, "status": status}),
        )
        .await;
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}]});
    world
        .server
        .create(pods, json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    for (skips, code) in [(true, 200), (false, 500)] {
        let path = format!("{pods}/p/log?insecureSkipTLSVerifyBackend={skips}");
        assert_eq!(world.server.get("root", &path).await.code, code);
    }
    // The right to watch opens no proxy.
    assert_eq!(
        world
            .server
            .get("root", "/api/v1/watch/nodes/n/proxy/pods")
            .await
            .code,
        404
    );
}

#[tokio::test]
async fn reads_other_spellings_of_versions_and_patches() {
    let world = World::start().await;
    let map = json!({"apiVersion": "/v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    assert_eq!(world.server.create(CONFIG_MAPS, map).await["apiVersion"], "v1");
    let patch = json!([{"op": "add", "path": "/data", "value": {}, "extra": 1}]);
    let path = format!("{CONFIG_MAPS}/m?fieldValidation=Strict");
    let reply = world
        .send(Method::PATCH, &path, "application/json-patch+json", &patch)
        .await;
    assert!(
        reply.json["message"]
            .as_str()
            .unwrap()
            .ends_with(r#"json patch unknown field "[0].extra""#),
        "{}",
        reply.text
    );
}
