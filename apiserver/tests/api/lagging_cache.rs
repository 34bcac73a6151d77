//! Admission on a server whose cache lacks a write that another server has acknowledged.

use serde_json::{Value, json};

use crate::cluster::Store;
use crate::relay::Relay;
use crate::security::server::{Files, Reply, Secured, ours};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";

struct Servers {
    current: Secured,
    lagging: Secured,
    relay: Relay,
    _files: [Files; 2],
    _store: Store,
}

impl Servers {
    async fn start() -> Self {
        let (store, files) = (Store::start().await, [Files::new(), Files::new()]);
        let (relay, program, flags) = (Relay::start(&store).await, ours(), "--authorization-mode=RBAC");
        Self {
            current: Secured::start_program(&program, &store.url, &files[0], flags).await,
            lagging: Secured::start_program(&program, &relay.url, &files[1], flags).await,
            relay,
            _files: files,
            _store: store,
        }
    }

    /// Creates a role through one server, and posts to the other before that has heard of it.
    async fn post_after_role(&self, token: &str, path: &str, body: Value) -> Reply {
        self.relay.freeze_replies(true);
        let role = json!({"metadata": {"name": "new"}});
        self.current.create(&format!("{RBAC}/roles"), role).await;
        let mut post = Box::pin(self.lagging.post(token, path, body));
        // After a refusal, the server asks the store whether its cache is behind.
        let early = tokio::select! {
            biased;
            () = self.relay.next_request() => None,
            reply = &mut post => Some(reply),
        };
        self.relay.freeze_replies(false);
        match early {
            Some(reply) => reply,
            None => post.await,
        }
    }
}

#[tokio::test]
async fn binds_a_role_that_another_server_has_just_created() {
    let servers = Servers::start().await;
    let rules = json!([{"verbs": ["create"], "apiGroups": ["*"], "resources": ["rolebindings"]}]);
    servers.lagging.grant("ann", rules).await;
    let binding = json!({"metadata": {"name": "new"}, "roleRef": {"kind": "Role", "name": "new"}});
    let reply = servers
        .post_after_role("ann", &format!("{RBAC}/rolebindings"), binding)
        .await;
    assert_eq!(reply.code, 201, "{}", reply.text);
}

#[tokio::test]
async fn counts_a_repeated_pod_security_check_once() {
    let servers = Servers::start().await;
    let namespace =
        json!({"metadata": {"name": "dev", "labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    servers.lagging.create("/api/v1/namespaces", namespace).await;
    let pod = json!({"metadata": {"name": "p"},
        "spec": {"hostPID": true, "containers": [{"name": "c", "image": "i"}]}});
    let reply = servers
        .post_after_role("root", "/api/v1/namespaces/dev/pods", pod)
        .await;
    assert_eq!(reply.code, 403, "{}", reply.text);
    let metrics = servers.lagging.get("root", "/metrics").await.text;
    let denials = metrics
        .lines()
        .find(|line| line.starts_with(r#"pod_security_evaluations_total{decision="deny""#));
    assert!(denials.is_some_and(|line| line.ends_with(" 1")), "{denials:?}");
}
