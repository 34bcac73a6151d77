//! Starts the reconcile loops, and stops them when another pod network takes over.

use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::{Node, NodeAddress, NodeSpec, NodeStatus};
use keelson_base::Shutdown;
use keelson_client::Recorder;
use keelson_client::informer::informer_trimmed;
use keelson_hostnet::loopback;
use kube::Api;
use kube::runtime::watcher;
use tokio::sync::{Notify, watch};

use crate::encryption::{Encryption, annotations};
use crate::flags::{CommandLine, Flags, HEALTH_PORT, INGRESS_USER};
use crate::holds::Holds;
use crate::netlink::Netlink;
use crate::policy::Enforcer;
use crate::prober::Prober;
use crate::readiness::Readiness;
use crate::routing::Router;
use crate::{cleanup, cni, forwarding, peers, plan, portmap, repairs, sysctl, takeover};

/// [`run_command`] with the default health port.
pub async fn run(flags: Flags, shutdown: Shutdown) -> Result<()> {
    let command = CommandLine {
        flags,
        health_port: HEALTH_PORT,
        encryption: None,
        node_kubeconfig: None,
        ingress_user: INGRESS_USER.to_owned(),
    };
    run_command(command, shutdown).await
}

/// Runs until shutdown; with `--cleanup`, once.
pub async fn run_command(command: CommandLine, shutdown: Shutdown) -> Result<()> {
    let flags = &command.flags;
    if flags.cleanup {
        return cleanup::cleanup(&flags.cni_conf_dir, &flags.cni_state_dir).await;
    }
    // Also after a withdrawal, because `portmap` never resets `route_localnet`.
    tokio::spawn(loopback::guard());
    let ready = Readiness::serve(command.health_port, &shutdown).await;
    let changed = Arc::new(Notify::new());
    let file = tokio::select! {
        biased;
        () = shutdown.wait() => return Ok(()),
        file = takeover::superseded(flags, &changed, &ready.precedence) => file?,
        outcome = serve(&command, &changed, &ready) => return outcome,
    };
    tracing::warn!(
        file,
        "another CNI configuration takes precedence: removing this network's routes and rules, including \
         NetworkPolicy enforcement. Recreate this node's pods to move them to the new network"
    );
    for check in [&ready.policy, &ready.host_ports, &ready.key, &ready.encryption] {
        check.pass();
    }
    ready.precedence.fail(format!(
        "withdrawn: the CNI configuration {file} takes precedence; to return, remove it and restart keelson-network; \
         for DNS pods under it, set network.disabled to true and run 'kubeadm init phase addon coredns'"
    ));
    let owns_bridge = !cni::configured_ranges(&flags.cni_conf_dir).is_empty();
    cleanup::withdraw(&flags.cni_conf_dir).await?;
    if owns_bridge {
        Netlink::connect()?.delete_unused_bridge().await?;
    }
    // Only a restart resumes, because the other network may remove its file briefly during an upgrade.
    keelson_base::notify::ready();
    shutdown.wait().await;
    Ok(())
}

async fn serve(command: &CommandLine, changed: &Arc<Notify>, ready: &Readiness) -> Result<()> {
    let flags = &command.flags;
    let name = match flags.node_name.clone() {
        Some(name) => name,
        None => keelson_base::host::node_name()?,
    };
    let publication = watch::Sender::default();
    let encryption = Encryption::new(flags, command.encryption, publication.clone()).await?;
    let holds = Holds::beside(flags.kubeconfig.as_deref());
    sysctl::prepare(&flags.cluster_cidr, &holds).await?;
    let enforcer = Enforcer::new(flags, &name, &command.ingress_user).await?;
    let user_agent = concat!("keelson-network/", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let client = keelson_client::connect_node_program(config, user_agent)?;
    let client = keelson_client::relevant_changes_only(client);
    let nodes = informer_trimmed(Api::all(client.clone()), watcher::Config::default(), trim);
    let recorder = Recorder::new(client.clone(), "keelson-network", Some(&name));
    let events = repairs::report(recorder.clone(), &nodes, &name);
    let prober = Prober::default();
    let router = Router::new(flags, &name, &nodes, &prober, encryption, recorder)?;
    keelson_base::notify::ready();
    let pods_may_start = Notify::new();
    let routing = router.run(&pods_may_start, changed, ready);
    let as_node = command.node_kubeconfig.as_deref().or(flags.kubeconfig.as_deref());
    let key = annotations::publish(as_node, &name, &nodes, publication.subscribe(), &ready.key);
    let policy = enforcer.run(client, &nodes, &pods_may_start, &ready.policy);
    let sysctls = sysctl::keep(&flags.cluster_cidr, &holds, &ready.sysctls);
    let host_ports = portmap::keep(&flags.cni_conf_dir, &flags.cni_state_dir, &ready.host_ports);
    let forwarding = forwarding::run(&flags.cluster_cidr, &holds);
    tokio::try_join!(
        policy,
        routing,
        prober.run(changed),
        key,
        sysctls,
        host_ports,
        forwarding,
        events
    )
    .map(drop)
}

/// Only what `Member`, `peers` and `annotations` read stays in memory. It must all count as a relevant change; see
/// [`keelson_client::relevant_changes_only`].
fn trim(node: &mut Node) {
    let probe = peers::trimmed_annotations(node).into_iter().flatten();
    node.metadata.annotations = Some(probe.chain(annotations::trimmed(node)).collect());
    node.metadata.labels = None;
    node.metadata.finalizers = None;
    let spec = node.spec.take().unwrap_or_default();
    node.spec = Some(NodeSpec {
        pod_cidr: spec.pod_cidr,
        pod_cidrs: spec.pod_cidrs,
        ..NodeSpec::default()
    });
    let addresses = plan::primary_ips(node).into_iter().map(|ip| NodeAddress {
        type_: "InternalIP".to_owned(),
        address: ip.to_string(),
    });
    node.status = Some(NodeStatus {
        addresses: Some(addresses.collect()),
        ..NodeStatus::default()
    });
}
