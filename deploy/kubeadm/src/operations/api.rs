//! Connections to the API server, and bounded waits.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::{Api, Client};
pub(crate) use kubeadm_model::api::maintain;
pub use kubeadm_model::api::{api_of, ensure, ensure_all};
use tokio::time::timeout;

use crate::certificates::kubeconfig::AGENT_CONF;
use crate::certificates::{chain, pki};
use crate::host::certs;
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::Settings;

/// The time one attempt of [`retry`] may take.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(30);

/// Connects with a kubeconfig's credentials, to `server` if given.
pub async fn connect(kubeconfig: &Path, server: Option<&str>) -> anyhow::Result<Client> {
    let config = keelson_client::load_config_at(Some(kubeconfig), server).await?;
    Ok(keelson_client::connect_config(config, "kubeadm")?)
}

/// Whether this control node has a valid kubeconfig of its own. A rollback to a release that does not know the file
/// can leave one that has expired, or whose CA has been replaced.
pub(crate) fn has_identity(layout: &Layout) -> bool {
    let Ok(pem) = certs::embedded_certificate(&layout.conf(AGENT_CONF)) else {
        return false;
    };
    let now = jiff::Timestamp::now();
    let is_signed = |bundle: String| chain::is_signed_by(&pem, &bundle) == Some(true);
    // An external CA may sign through an intermediate that this node does not have.
    pki::Validity::of(&pem).is_ok_and(|validity| (validity.start..validity.end).contains(&now))
        && (!layout.pki_file("ca.key").exists()
            || files::read(&layout.pki_file("ca.crt")).is_ok_and(is_signed))
}

/// The kubeconfig of a control node's agent and commands: their own, or `admin.conf` until they have one.
pub(crate) fn own_conf(layout: &Layout) -> PathBuf {
    layout.conf(if has_identity(layout) { AGENT_CONF } else { "admin" })
}

/// The administrator's kubeconfig that is most likely to have its rights.
pub(super) fn administrator_conf(layout: &Layout) -> PathBuf {
    Some(layout.conf("super-admin"))
        .filter(|path| path.exists())
        .unwrap_or_else(|| layout.conf("admin"))
}

/// Connects to this control node's API server with every right. The endpoint may not be reachable yet.
pub async fn admin(settings: &Settings) -> anyhow::Result<Client> {
    let layout = &settings.layout;
    let conf = if has_identity(layout) {
        layout.conf(AGENT_CONF)
    } else {
        administrator_conf(layout)
    };
    connect(&conf, Some(&settings.local_server())).await
}

/// Connects to one control node with every right.
pub async fn admin_at(settings: &Settings, server: std::net::SocketAddr) -> anyhow::Result<Client> {
    connect(&own_conf(&settings.layout), Some(&format!("https://{server}"))).await
}

/// Connects to the first other control node that is ready.
pub async fn admin_of_other_node(settings: &Settings) -> anyhow::Result<Client> {
    for server in Servers::other_control_nodes(settings) {
        let client = admin_at(settings, server).await?;
        if probe(&client).await.is_ok() {
            return Ok(client);
        }
    }
    Err(anyhow!("no other control node is ready"))
}

/// Connects to this control node or, if it is not ready, to another that is.
pub async fn any_admin(settings: &Settings) -> anyhow::Result<Client> {
    let own = admin(settings).await?;
    if probe(&own).await.is_ok() {
        return Ok(own);
    }
    Ok(admin_of_other_node(settings).await.unwrap_or(own))
}

/// Connects with a kubeconfig that kubeadm rendered and has not written to disk.
pub async fn connect_text(kubeconfig: &str) -> anyhow::Result<Client> {
    let config = kube::Config::from_custom_kubeconfig(
        crate::io::yaml::parse(kubeconfig)?,
        &kube::config::KubeConfigOptions::default(),
    )
    .await?;
    Ok(keelson_client::connect_config(config, "kubeadm")?)
}

/// Connects as this node's kubelet.
pub async fn kubelet(settings: &Settings) -> anyhow::Result<Client> {
    connect(&settings.layout.conf("kubelet"), None).await
}

/// GETs a path outside the resource API.
pub async fn get(client: &Client, path: &str) -> anyhow::Result<String> {
    let response = client
        .send(http::Request::get(path).body(Vec::new().into())?)
        .await?;
    let status = response.status();
    let text = String::from_utf8_lossy(&response.into_body().collect_bytes().await?).into_owned();
    anyhow::ensure!(
        status.is_success(),
        "GET {path} returned {status}: {}",
        text.trim()
    );
    Ok(text)
}

/// The Secrets of `kube-system`.
pub(crate) fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), "kube-system")
}

/// Whether the object of a request existed.
pub(crate) fn is_found<T>(outcome: kube::Result<T>) -> kube::Result<bool> {
    match outcome {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

/// The result of a write, or `None` if someone else has changed or deleted the object first.
pub(crate) fn unless_superseded<T>(outcome: kube::Result<T>) -> kube::Result<Option<T>> {
    match outcome {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The agent's client for this node's own API server. With it, a node that has left the store cannot write outdated data.
pub(crate) async fn connect_locally(settings: &Settings) -> anyhow::Result<Client> {
    connect(&own_conf(&settings.layout), Some(&settings.local_server())).await
}

/// Repeats an attempt until it succeeds; after `limit`, fails with the last error.
pub async fn retry<T>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let began = std::time::Instant::now();
    loop {
        let outcome = tokio::time::timeout(ATTEMPT_LIMIT.min(limit), attempt())
            .await
            .unwrap_or_else(|_| Err(anyhow!("no response")));
        if outcome.is_ok() || began.elapsed() >= limit {
            return outcome.with_context(|| format!("timed out after {limit:?}"));
        }
        tokio::time::sleep((began.elapsed() / 10).clamp(Duration::from_millis(25), Duration::from_secs(1)))
            .await;
    }
}

/// Waits until this control node's API server is ready.
pub async fn wait_ready(settings: &Settings) -> anyhow::Result<()> {
    let client = admin(settings).await?;
    let ready = retry(settings.node.timeouts.control_plane(), async || {
        get(&client, "/readyz").await
    })
    .await;
    ready.map(drop).with_context(|| {
        format!(
            "the API server is not ready; see {}",
            settings.log_of("kube-apiserver")
        )
    })
}

/// Waits for the kubelet to register this node.
pub async fn wait_registered(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let name = &settings.node.name;
    let watch = async || {
        let exists = |node: Option<&Node>| node.is_some();
        Ok(keelson_client::await_condition(Api::all(client.clone()), name, exists).await?)
    };
    let registered = retry(settings.node.timeouts.kubelet(), watch).await;
    registered.map(drop).with_context(|| {
        format!(
            "node {name} is not registered; see {}",
            settings.log_of("kubelet")
        )
    })
}

/// Whether a node's Ready condition is true.
pub fn is_ready(node: &Node) -> bool {
    ready_is(node, "True")
}

/// Whether a node has missed its heartbeat.
pub(crate) fn is_silent(node: &Node) -> bool {
    ready_is(node, "Unknown")
}

pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec
        .as_ref()
        .is_some_and(|spec| spec.unschedulable == Some(true))
}

fn ready_is(node: &Node, status: &str) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == status)
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// An anonymous client that accepts only API servers of this cluster.
pub fn probe_client(server: &str, ca_file: &Path) -> anyhow::Result<kube::Client> {
    let mut config = kube::Config::new(format!("https://{server}").parse()?);
    config.root_cert = Some(
        keelson_base::tls::load_certs(ca_file)?
            .iter()
            .map(|cert| cert.to_vec())
            .collect(),
    );
    config.tls_server_name = Some("kubernetes".to_owned());
    Ok(keelson_client::connect_config(
        config,
        crate::render::units::BALANCER,
    )?)
}

/// Checks `/readyz`. With anonymous access turned off, a refusal is the only sign of life.
pub async fn probe(client: &kube::Client) -> anyhow::Result<()> {
    let check = async {
        let response = client
            .send(http::Request::get("/readyz").body(Vec::new().into())?)
            .await?;
        let status = response.status();
        response.into_body().collect_bytes().await?;
        anyhow::ensure!(!status.is_server_error(), "/readyz returned {status}");
        Ok(())
    };
    timeout(PROBE_TIMEOUT, check).await.context("no response")?
}
