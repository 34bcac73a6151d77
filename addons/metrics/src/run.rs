//! Starts the watches, the scraper and the server.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::ensure;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use keelson_base::Shutdown;
use keelson_base::health::Checks;
use keelson_base::metrics::Registry;
use keelson_client::informer::informer_trimmed;
use keelson_serving::Component;
use kube::Api;
use kube::runtime::watcher;

use crate::api::MetricsApi;
use crate::endpoints::Endpoints;
use crate::flags::Flags;
use crate::limits::{DRAIN, FIRST_WINDOW, HISTORY_STEP};
use crate::scrape::Scraper;
use crate::user_agent::USER_AGENT;

/// Runs until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    ensure!(
        flags.metric_resolution >= FIRST_WINDOW,
        "--metric-resolution must be at least 1s"
    );
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let user = &config.auth_info;
    ensure!(
        !flags.kubelet_insecure_tls
            || (user.token.is_none() && user.token_file.is_none() && user.exec.is_none()),
        "--kubelet-insecure-tls would send a token to unverified servers: use a kubeconfig with a client certificate"
    );
    let client = keelson_client::connect_config(config.clone(), USER_AGENT)?;
    let registry = Registry::default();
    let scraper = Arc::new(Scraper::new(config, &flags, &registry));
    let running = watcher::Config::default().fields("status.phase=Running");
    let api = Arc::new(MetricsApi {
        nodes: informer_trimmed(
            Api::all(keelson_client::relevant_changes_only(client.clone())),
            watcher::Config::default(),
            trim_node,
        ),
        pods: informer_trimmed(Api::all(client.clone()), running, trim_pod),
        readings: scraper.readings.clone(),
        history: Default::default(),
    });
    tokio::spawn(scraper.run(api.nodes.clone()));
    serve(&flags, api.clone(), registry).await?;
    keelson_base::notify::ready();

    let mut endpoints = Endpoints::new(
        client,
        flags.node_name,
        SocketAddr::new(flags.node_ip, flags.secure_port),
    );
    let publish = async {
        tokio::join!(api.nodes.synced(), api.pods.synced());
        tokio::time::sleep(FIRST_WINDOW * 3 / 2).await;
        tokio::join!(endpoints.maintain(), record_history(&api));
    };
    tokio::select! {
        () = publish => {}
        () = shutdown.wait() => {}
    }
    match endpoints.withdraw().await {
        Ok(()) => tokio::time::sleep(DRAIN).await,
        Err(error) => tracing::warn!("cannot delete this node's EndpointSlice: {error:#}"),
    }
    Ok(())
}

async fn record_history(api: &MetricsApi) {
    loop {
        api.record_history();
        tokio::time::sleep(HISTORY_STEP).await;
    }
}

/// Serves until the process exits, which is after the endpoint is withdrawn.
async fn serve(flags: &Flags, api: Arc<MetricsApi>, registry: Registry) -> anyhow::Result<()> {
    let mut serving = flags.serving.clone();
    serving.authentication_kubeconfig = serving.authentication_kubeconfig.or(flags.kubeconfig.clone());
    serving.authorization_kubeconfig = serving.authorization_kubeconfig.or(flags.kubeconfig.clone());
    if serving.bind_address.is_unspecified() && flags.node_ip.is_ipv6() {
        serving.bind_address = std::net::Ipv6Addr::UNSPECIFIED.into();
    }
    let component = Component {
        user_agent: USER_AGENT.to_owned(),
        port: flags.secure_port,
        tolerates_lookup_failure: true,
    };
    let caches = api.clone();
    let checks = Checks::default().ready("synced", move || match caches.has_synced() {
        true => Ok(()),
        false => Err("the initial sync is not complete".to_owned()),
    });
    let server =
        keelson_serving::listen_with(&component, serving, checks, registry, api, Shutdown::default());
    tokio::spawn(server.await?);
    Ok(())
}

fn trim_node(node: &mut Node) {
    node.metadata.annotations = None;
    if let Some(status) = &mut node.status {
        (status.images, status.conditions) = (None, None);
    }
}

fn trim_pod(pod: &mut Pod) {
    (
        pod.metadata.annotations,
        pod.metadata.owner_references,
        pod.status,
    ) = (None, None, None);
    pod.spec = pod.spec.take().map(|spec| PodSpec {
        node_name: spec.node_name,
        ..PodSpec::default()
    });
}
