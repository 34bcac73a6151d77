//! A store that is replaced by another cluster's, loses its data, or reaches its quota.

use http::Method;
use serde_json::{Value, json};

use super::server::{CONFIG_MAPS, Files, OURS, Secured, eventually, ours};
use crate::cluster::{Store, free_port};

const ID_FILE: &str = "KEELSON_STORE_ID_FILE";

fn map(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

async fn cluster_id(store: &Store) -> String {
    let header = store.range_at("any", 0).await.unwrap().header.unwrap();
    format!("{:x}\n", header.cluster_id)
}

async fn revision(store: &Store) -> i64 {
    store.range_at("any", 0).await.unwrap().header.unwrap().revision
}

/// The server neither writes to `store` nor reads from it, and says why.
async fn assert_refuses(server: &Secured, store: &Store, cause: &str) {
    let before = revision(store).await;
    let write = server.post("root", CONFIG_MAPS, map("lost")).await;
    assert_eq!(write.code, 503, "{}", write.text);
    let read = server.get("root", CONFIG_MAPS).await;
    assert!(read.code == 503 && read.text.contains(cause), "{}", read.text);
    eventually("/readyz gives the cause and the next step", async || {
        let ready = server.get("root", "/readyz").await;
        ready.code == 500 && ready.text.contains(cause) && ready.text.contains("kubeadm repair member")
    })
    .await;
    assert_eq!((before, revision(store).await), (1, 1), "the store was written");
}

#[tokio::test]
async fn refuses_a_store_that_is_replaced_under_it() {
    for (flags, cause) in [
        ("--initial-cluster-token=other", "belongs to cluster"),
        ("", "went back from revision"),
    ] {
        let (mut store, files) = (Store::start().await, Files::new());
        let server = Secured::start(&store, &files, "").await;
        store.replace(flags).await;
        assert_refuses(&server, &store, cause).await;
    }
}

#[tokio::test]
async fn id_file_pins_the_cluster_across_restarts() {
    let (mut store, mut files) = (Store::start().await, Files::new());
    files.set_env(ID_FILE, "cluster-id");
    drop(Secured::start(&store, &files, "").await);
    assert_eq!(files.read("cluster-id"), cluster_id(&store).await);

    store.replace("--initial-cluster-token=other").await;
    let server = Secured::spawn(&ours(), &store.url, &files, "").await;
    assert_refuses(&server, &store, "from cluster-id").await;
    let caches = server.get("root", "/readyz").await.text;
    assert!(
        caches.contains("[-]poststarthook/storage-readiness failed"),
        "{caches}"
    );
    drop(server);

    // As after a restore.
    files.write("cluster-id", cluster_id(&store).await);
    Secured::start(&store, &files, "")
        .await
        .create(CONFIG_MAPS, map("restored"))
        .await;

    files.write("cluster-id", "");
    let output = files
        .command(OURS.as_ref(), &store.url, free_port(), "")
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && log.contains("cluster-id (KEELSON_STORE_ID_FILE) is damaged"),
        "{log}"
    );
}

#[tokio::test]
async fn skips_the_endpoint_of_another_cluster() {
    let ((foreign, own), mut files) = (tokio::join!(Store::start(), Store::start()), Files::new());
    files.set_env(ID_FILE, "cluster-id");
    files.write("cluster-id", cluster_id(&own).await);
    let (before, urls) = (revision(&foreign).await, format!("{},{}", foreign.url, own.url));
    let server = Secured::start_program(&ours(), &urls, &files, "").await;
    server.create(CONFIG_MAPS, map("kept")).await;
    assert!(own.get("/registry/configmaps/default/kept").await.is_some());
    assert_eq!(revision(&foreign).await, before);
}

#[tokio::test]
async fn recovers_from_the_quota_after_deletes() {
    let store = Store::start_kube_store("--quota-backend-bytes=4194304").await;
    let files = Files::new();
    let server = Secured::start(&store, &files, "").await;
    let mut created = 0;
    let refusal = loop {
        // Random, so that the store cannot compress it.
        let text: String = (0..8_000)
            .map(|_| format!("{:x}", rand::random::<u128>()))
            .collect();
        let large = json!({"metadata": {"name": format!("m{created}")}, "data": {"text": text}});
        let reply = server.post("root", CONFIG_MAPS, large).await;
        if reply.code != 201 {
            break reply.text;
        }
        created += 1;
        assert!(created < 200, "the quota is never reached");
    };
    assert!(refusal.contains("database space exceeded"), "{refusal}");

    // A server must also become ready under the alarm, or nobody could delete anything.
    drop(server);
    let server = Secured::start(&store, &files, "--etcd-compaction-interval=1h").await;
    server.delete(&format!("{CONFIG_MAPS}/m0")).await;
    let rest = server
        .send("root", Method::DELETE, CONFIG_MAPS, &[], &Value::Null)
        .await;
    assert_eq!(rest.code, 200, "{}", rest.text);
    eventually("writes succeed", async || {
        server.post("root", CONFIG_MAPS, map("after")).await.code == 201
    })
    .await;
}
