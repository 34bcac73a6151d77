//! Starts the reconcile loops, and stops them when another pod network takes over.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus};
use keelson_base::Shutdown;
use keelson_client::informer::informer_trimmed;
use keelson_hostnet::loopback;
use kube::Api;
use kube::runtime::watcher;
use tokio::sync::Notify;

use crate::flags::Flags;
use crate::policy::Enforcer;
use crate::{cleanup, cni, forwarding, routing, sysctl};

/// Runs until shutdown; with `--cleanup`, once.
pub async fn run(flags: Flags, shutdown: Shutdown) -> Result<()> {
    if flags.cleanup {
        return cleanup::cleanup(&flags.cni_conf_dir, &flags.cni_state_dir).await;
    }
    // Also after a withdrawal, because `portmap` never resets `route_localnet`.
    tokio::spawn(loopback::guard());
    let file = tokio::select! {
        biased;
        () = shutdown.wait() => return Ok(()),
        file = cni::superseded(&flags.cni_conf_dir) => file?,
        outcome = serve(&flags) => return outcome,
    };
    tracing::warn!(
        file,
        "another CNI configuration takes precedence: removing this network's routes and rules, including \
         NetworkPolicy enforcement. Recreate this node's pods to move them to the new network"
    );
    cleanup::withdraw(&flags.cni_conf_dir).await?;
    // Only a restart resumes, because the other network may remove its file briefly during an upgrade.
    keelson_base::notify::ready();
    shutdown.wait().await;
    Ok(())
}

async fn serve(flags: &Flags) -> Result<()> {
    let host = || std::fs::read_to_string("/proc/sys/kernel/hostname").map(|h| h.trim().to_lowercase());
    let name = match flags.node_name.clone() {
        Some(name) => name,
        None => host().context("cannot read the hostname")?,
    };
    sysctl::prepare(&flags.cluster_cidr).await?;
    let enforcer = Enforcer::new(flags, &name).await?;
    let user_agent = concat!("keelson-network/", env!("CARGO_PKG_VERSION"));
    let client = keelson_client::connect(flags.kubeconfig.as_deref(), user_agent).await?;
    let nodes = informer_trimmed(Api::all(client.clone()), watcher::Config::default(), trim);
    keelson_base::notify::ready();
    let pods_may_start = Notify::new();
    let routing = async {
        pods_may_start.notified().await;
        routing::run(flags, &name, &nodes).await
    };
    let policy = enforcer.run(client, &nodes, &pods_may_start);
    tokio::try_join!(policy, routing, forwarding::run(&flags.cluster_cidr)).map(drop)
}

/// Only what `Member` reads stays in memory.
fn trim(node: &mut Node) {
    node.metadata.annotations = None;
    node.metadata.labels = None;
    let spec = node.spec.take().unwrap_or_default();
    node.spec = Some(NodeSpec {
        pod_cidr: spec.pod_cidr,
        pod_cidrs: spec.pod_cidrs,
        ..NodeSpec::default()
    });
    let addresses = node.status.take().and_then(|s| s.addresses);
    node.status = Some(NodeStatus {
        addresses,
        ..NodeStatus::default()
    });
}
