//! Discovery and checks that a joining machine runs before it changes anything.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::Api;

use crate::io::output::say;
use crate::model::cluster::{Cluster, ControlNodes};
use crate::operations::addons::selection;
use crate::operations::shared_keys::{self, SharedKeys};
use crate::operations::{api, cluster, discovery};
use crate::phase::preflight::{self as host, Failure};
use crate::phase::{Found, Run};

/// Certificates are backdated by five minutes at least; tokens have less leeway.
const CLOCK_SKEW_SECONDS_MAX: i64 = 60;
/// How long the agents may take to drop a control node whose member and Node were just removed.
const DEPARTURE_LIMIT: Duration = Duration::from_secs(15);

pub async fn preflight(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    say(phase, "Running pre-flight checks");
    host::report(host::machine(run), &run.options.ignore_preflight_errors)?;
    discover(run).await?;
    // A cluster of an earlier release may not let joining nodes read its add-ons.
    run.options.addons = selection::fetch(&super::found(run)?.client).await.ok().flatten();
    let mut failures = host::components(run).await;
    let response = super::found(run)?
        .client
        .send(http::Request::get("/version").body(Vec::new().into())?)
        .await?;
    let date = response
        .headers()
        .get(http::header::DATE)
        .and_then(|date| date.to_str().ok());
    failures.extend(date.and_then(|date| clock_skew(date, Timestamp::now())));
    host::report(failures, &run.options.ignore_preflight_errors)
}

fn clock_skew(server_date: &str, now: Timestamp) -> Option<Failure> {
    let skew = now
        .duration_since(jiff::fmt::rfc2822::parse(server_date).ok()?.timestamp())
        .as_secs()
        .abs();
    let why =
        format!("this machine's clock differs from the API server's by {skew}s: synchronize both with NTP");
    (skew > CLOCK_SKEW_SECONDS_MAX).then(|| Failure::new("ClockSkew", why))
}

/// Finds the cluster and reads its model, once.
pub async fn discover(run: &mut Run) -> anyhow::Result<()> {
    if run.found.is_some() {
        return Ok(());
    }
    let (target, credentials) = discovery::find(&run.options.discovery, &run.settings.node.timeouts)
        .await
        .context("couldn't validate the identity of the API Server")?;
    let client = api::connect_text(&target.render("bootstrap", &credentials)).await?;
    say(
        "preflight",
        "Reading configuration from the \"kubeadm-config\" ConfigMap in namespace \"kube-system\"...",
    );
    let mut cluster = Cluster::fetch(&client).await?;
    let control_nodes = match cluster.agentless {
        true => control_nodes_if_permitted(&client).await?,
        false => cluster::control_nodes(&client).await?,
    };
    cluster.require_all_documents(!control_nodes.is_empty())?;
    let endpoint = target.server.trim_start_matches("https://").trim_end_matches('/');
    cluster
        .config
        .control_plane_endpoint
        .get_or_insert_with(|| endpoint.to_owned());
    run.settings.cluster = cluster;
    let mut found = Found {
        target,
        credentials,
        client,
        control_nodes,
        keys: SharedKeys::new(),
        registered: false,
    };
    if !run.options.resuming {
        await_departures(&mut found, &run.settings.node).await;
        refuse_taken_name(&found, &run.settings.node).await?;
    }
    if run.settings.node.control_plane {
        ensure!(
            !run.settings.cluster.agentless,
            "this cluster cannot take more control nodes yet: run 'kubeadm upgrade apply' on its control node"
        );
        match &run.options.certificate_key {
            Some(key) => found.keys = shared_keys::download(&found.client, key).await?,
            None => shared_keys::require_present(&run.settings)?,
        }
    }
    run.found = Some(found);
    Ok(())
}

/// A cluster without agents does not let joining nodes read the list.
async fn control_nodes_if_permitted(client: &kube::Client) -> anyhow::Result<ControlNodes> {
    match cluster::listed(client).await {
        Err(error) if matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403) => {
            Ok(ControlNodes::new())
        }
        listed => Ok(listed?.unwrap_or_default()),
    }
}

fn collides(own: &crate::model::settings::Node, name: &str, address: SocketAddr) -> bool {
    name == own.name || (own.control_plane && address.ip() == own.address)
}

/// Waits while the list has a control node with this machine's name or address, but without a Node.
async fn await_departures(found: &mut Found, own: &crate::model::settings::Node) {
    let nodes = Api::<Node>::all(found.client.clone());
    // `refuse_taken_name` reports a node that stays.
    _ = api::retry(DEPARTURE_LIMIT, async || {
        let mut listed = found.control_nodes.iter();
        let Some((name, _)) = listed.find(|(name, address)| collides(own, name, **address)) else {
            return Ok(());
        };
        if nodes.get_opt(name).await?.is_some() {
            return Ok(());
        }
        found.control_nodes = cluster::control_nodes(&found.client).await?;
        anyhow::bail!("a control node without a Node was still listed")
    })
    .await;
}

async fn refuse_taken_name(found: &Found, own: &crate::model::settings::Node) -> anyhow::Result<()> {
    let name = &own.name;
    // Deleting a control node's Node would not be enough, so this advice comes first.
    for (other, address) in &found.control_nodes {
        ensure!(
            !collides(own, other, *address),
            "control node {other} at {address} has this machine's name or address; join with another \
             --node-name or address. Only if {other} is gone for good, \
             run 'kubeadm remove-control-node {other}' and 'kubectl delete node {other}' on another control node"
        );
    }
    let node = Api::<Node>::all(found.client.clone())
        .get_opt(name)
        .await
        .context("check the node name")?;
    ensure!(
        !node.as_ref().is_some_and(api::is_ready),
        "a Node with name {name:?} and status \"Ready\" already exists in the cluster. You must delete the \
         existing Node or change the name of this new joining Node"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_skewed_clock() {
        let refused = |now: &str| clock_skew("Mon, 01 Jun 2026 12:00:00 GMT", now.parse().unwrap()).is_some();
        assert!(!refused("2026-06-01T12:00:59Z"));
        assert!(refused("2026-06-01T12:01:01Z") && refused("2026-06-01T11:58:00Z"));
    }
}
