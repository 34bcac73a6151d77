//! Renews the Leases of the nodes that are not silent, as their kubelets would.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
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
    state: Arc<Mutex<State>>,
    _thread: Background,
}

#[derive(Default)]
struct State {
    silent: BTreeSet<String>,
    error: Option<anyhow::Error>,
}

impl Heartbeats {
    pub fn start(api: Api, nodes: Vec<String>) -> Result<Self> {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let thread = Background::start(async move {
            let error = keep_renewing(&api, &nodes, &shared).await.err();
            shared.lock().error = error;
        })?;
        Ok(Self {
            state,
            _thread: thread,
        })
    }

    /// Returns whether any node has just fallen silent.
    pub fn set_silent(&self, nodes: BTreeSet<String>) -> bool {
        let mut state = self.state.lock();
        let has_more = !nodes.is_subset(&state.silent);
        state.silent = nodes;
        has_more
    }

    /// Fails if the heartbeats have stopped or were late. The run then has no verdict.
    pub fn check(&self) -> Result<()> {
        self.state.lock().error.take().map_or(Ok(()), Err)
    }
}

async fn keep_renewing(api: &Api, nodes: &[String], state: &Mutex<State>) -> Result<()> {
    let mut previous_start = Instant::now();
    loop {
        let start = Instant::now();
        let silent = state.lock().silent.clone();
        let alive = nodes.iter().filter(|node| !silent.contains(*node));
        try_join_all(alive.map(|node| renew(api, node))).await?;
        let gap = std::mem::replace(&mut previous_start, start).elapsed();
        ensure!(
            gap < GAP_MAX,
            "the machine is too slow for these days: two rounds of heartbeats took {gap:?}"
        );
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
