//! The state that a cluster must reach after churn: nothing terminating, nothing leaked, no API traffic.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use kube::Client;
use serde_json::{Value, json};

use crate::objects::{Kind, PREFIX};
use crate::plan::Request;
use crate::{get, send};

const TIMEOUT: Duration = Duration::from_secs(150);
const RETRY: Duration = Duration::from_millis(500);
/// The API server must see no request about churned resources for this long.
const QUIET: Duration = Duration::from_secs(5);

/// Lists containers, sandboxes, mounts, pod directories, interfaces and allocated addresses. `$1` is the cluster's directory.
const LIST_NODE_RESOURCES: &str = r#"
    set -e
    ctr -a "$1/run/containerd/containerd.sock" -n k8s.io containers list -q
    # The bridge, the agent's probe and the namespace directory stay.
    findmnt -rno TARGET | grep -vx /run/netns
    ls /sys/class/net | grep -vx -e cni0 -e keelson.probe
    find "$1/kubelet" -maxdepth 2 -path '*/pods/*'
    find /var/lib/cni /run/cni* /run/keelson* "$1/cni" -name '[0-9]*.*.*.*' \
        ! -exec grep -q keelson-probe {} ';' -print 2> /dev/null || true
"#;

pub fn node_resources(dir: &Path) -> anyhow::Result<BTreeSet<String>> {
    let output = Command::new("sh")
        .args(["-c", LIST_NODE_RESOURCES, "sh"])
        .arg(dir)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Retries `check` until it succeeds or the timeout passes.
pub async fn eventually(check: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        match check().await {
            Err(_) if start.elapsed() < TIMEOUT => tokio::time::sleep(RETRY).await,
            outcome => return outcome,
        }
    }
}

/// Waits for pending deletions, deletes the remaining objects, and compares the node with its state `before`.
pub async fn check(client: &Client, dir: &Path, before: &BTreeSet<String>) -> anyhow::Result<()> {
    for kind in Kind::NAMESPACED.into_iter().chain([Kind::Namespace]) {
        eventually(async || {
            let mut stuck = list(client, kind).await?;
            stuck.retain(|object| object["metadata"]["deletionTimestamp"].is_string());
            ensure!(
                stuck.is_empty(),
                "{} of kind {kind:?} are still terminating, such as {}",
                stuck.len(),
                stuck[0]
            );
            Ok(())
        })
        .await?;
    }
    for kind in [Kind::Namespace, Kind::Volume] {
        delete_all(client, kind).await?;
    }
    for kind in Kind::NAMESPACED {
        wait_until_gone(client, kind).await?;
    }
    eventually(async || {
        let leaked = &node_resources(dir)? - before;
        ensure!(leaked.is_empty(), "left on the node: {leaked:#?}");
        Ok(())
    })
    .await?;
    eventually(async || {
        let first = request_counters(client).await?;
        tokio::time::sleep(QUIET).await;
        let rising = &request_counters(client).await? - &first;
        ensure!(rising.is_empty(), "API traffic continues: {rising:#?}");
        Ok(())
    })
    .await
}

async fn delete_all(client: &Client, kind: Kind) -> anyhow::Result<()> {
    for object in list(client, kind).await? {
        let path = format!("{}/{}", kind.collection(None), name(&object));
        send(
            client,
            Request {
                method: "DELETE",
                path,
                body: json!({}),
            },
        )
        .await?;
    }
    wait_until_gone(client, kind).await
}

async fn wait_until_gone(client: &Client, kind: Kind) -> anyhow::Result<()> {
    eventually(async || {
        let left = list(client, kind).await?;
        ensure!(
            left.is_empty(),
            "{} of kind {kind:?} are left, such as {}",
            left.len(),
            left[0]
        );
        Ok(())
    })
    .await
}

async fn list(client: &Client, kind: Kind) -> anyhow::Result<Vec<Value>> {
    let mut list: Value = serde_json::from_str(&get(client, &kind.collection(None)).await?)?;
    let mut items: Vec<Value> = serde_json::from_value(list["items"].take())?;
    items.retain(|object| name(object).starts_with(PREFIX));
    Ok(items)
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The request counters of the API server, without watches and the heartbeats of an idle cluster.
async fn request_counters(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    let idle = [r#"verb="WATCH""#, r#",resource="leases""#, r#",resource="""#];
    let metrics = get(client, "/metrics").await?;
    let counters = metrics
        .lines()
        .filter(|line| line.starts_with("apiserver_request_total{"));
    let counters: BTreeSet<String> = counters
        .filter(|line| !idle.iter().any(|label| line.contains(label)))
        .map(str::to_owned)
        .collect();
    ensure!(!counters.is_empty(), "the API server exposes no request counters");
    Ok(counters)
}
