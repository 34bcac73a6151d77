//! Renews the Leases of the nodes that are not silent, as their kubelets would.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::join_all;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::json;

use crate::api::Api;
use crate::server::Background;

/// The controller managers' `--node-monitor-grace-period`.
pub const GRACE: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(2);
/// A longer gap between renewals, together with a late watch, could make a healthy node look silent.
const GAP_MAX: Duration = Duration::from_secs(8);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

pub struct Heartbeats {
    silent: Arc<Mutex<BTreeSet<String>>>,
    _thread: Background,
}

impl Heartbeats {
    pub fn start(api: Api, nodes: Vec<String>) -> Result<Self> {
        let silent = Arc::<Mutex<_>>::default();
        Ok(Self {
            _thread: Background::start(keep_renewing(api, nodes, silent.clone()))?,
            silent,
        })
    }

    /// Returns whether any node has just fallen silent.
    pub fn set_silent(&self, nodes: BTreeSet<String>) -> bool {
        let mut silent = self.silent.lock();
        let has_more = !nodes.is_subset(&silent);
        *silent = nodes;
        has_more
    }
}

/// The next round makes up for a failed renewal.
async fn keep_renewing(api: Api, nodes: Vec<String>, silent: Arc<Mutex<BTreeSet<String>>>) {
    let mut previous_start = Instant::now();
    loop {
        let start = Instant::now();
        let silent = silent.lock().clone();
        let alive = nodes.iter().filter(|node| !silent.contains(*node));
        let results = join_all(alive.map(|node| renew(&api, node))).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            eprintln!("a heartbeat failed: {error:#}");
        }
        let gap = std::mem::replace(&mut previous_start, start).elapsed();
        if gap > GAP_MAX {
            eprintln!("heartbeats were up to {gap:?} apart, so healthy nodes may fail");
        }
        tokio::time::sleep_until((start + INTERVAL).into()).await;
    }
}

async fn renew(api: &Api, node: &str) -> Result<()> {
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string();
    let lease = json!({"metadata": {"name": node}, "spec": {"renewTime": now}});
    let response = api.send("PATCH", &format!("{LEASES}/{node}"), &lease).await?;
    if response.code == 404 {
        return api.require("POST", LEASES, &lease).await.map(drop);
    }
    ensure!(
        response.code < 300,
        "renew the Lease of {node}: {}",
        response.body
    );
    Ok(())
}
