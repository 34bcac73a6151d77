//! With `--enable-aggregator-routing`, each webhook call goes to one of the Service's ready endpoints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

/// The chance that one of two endpoints gets none of them is below 1e-11.
const CALLS: usize = 40;

/// Written to the store, because validation refuses a loopback address.
async fn publish(store: &Store, hook: &Hook, is_ready: bool) {
    let name = format!("hook-{}", hook.port);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "namespace": "default", "labels": {"kubernetes.io/service-name": "hook"}},
        "ports": [{"port": hook.port}],
        "endpoints": [{"addresses": ["127.0.0.1"], "conditions": {"ready": is_ready}}],
    });
    let key = format!("/registry/endpointslices/default/{name}");
    store.put(&key, slice.to_string().into()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn spreads_webhook_calls_over_ready_endpoints() {
    let store = Store::start().await;
    let flags = ["--enable-aggregator-routing=true".to_owned()];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let (client, hooks) = (server.client().await, [Hook::start().await, Hook::start().await]);
    let service = json!({"metadata": {"name": "hook"}, "spec": {"ports": [{"port": 443}]}});
    assert_eq!(
        client
            .post("/api/v1/namespaces/default/services", &service)
            .await
            .0,
        201
    );
    let authorities = hooks
        .each_ref()
        .map(|hook| STANDARD.decode(&hook.ca_bundle).unwrap());
    // This path records each call. Its empty answer is a failure, which is ignored.
    let place = json!({"service": {"name": "hook", "namespace": "default", "path": "/audit"},
        "caBundle": STANDARD.encode(authorities.concat())});
    let webhook = configuration("one", place, "secrets", json!({"failurePolicy": "Ignore"}));
    register(&client, "validating", &webhook).await;
    let calls = async |is_second_ready| {
        publish(&store, &hooks[0], true).await;
        publish(&store, &hooks[1], is_second_ready).await;
        // A consistent list waits for the cache.
        client.get("/apis/discovery.k8s.io/v1/endpointslices").await;
        for _ in 0..CALLS {
            let secret = json!({"metadata": {"name": "a"}});
            client
                .post("/api/v1/namespaces/default/secrets?dryRun=All", &secret)
                .await;
        }
        hooks
            .each_ref()
            .map(|hook| std::mem::take(&mut *hook.heard.lock()).len())
    };
    let [first, second] = calls(true).await;
    assert!(
        first > 0 && second > 0 && first + second == CALLS,
        "{first} and {second}"
    );
    assert_eq!(calls(false).await, [CALLS, 0]);
}
