//! Collects what the verdict needs, from the API and from the components themselves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use serde_json::json;

use super::verdict::{ControlNode, LEASES, Member, Observations};
use super::workloads::Workloads;
use super::{checks, conditions, heartbeat, local};
use crate::host::health::Endpoint;
use crate::host::store_client;
use crate::host::store_client::Store;
use crate::io::process;
use crate::io::text::describe;
use crate::model::checks::ENDPOINT;
use crate::model::cluster::{Cluster, ControlNodes};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::live_cluster::{Search, Sign};
use crate::operations::{api, cluster};

const LIST_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const CONCURRENT_PROBES: usize = 256;
const CONCURRENT_REQUESTS: usize = 32;
/// The Lease in `kube-system` that is written to see whether writes work.
const PROBE_LEASE: &str = "keelson-status-probe";
const NO_CONTAINER: &str = "kube-node-lease/keelson-status-probe/none";

async fn within<T>(limit: Duration, call: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let outcome = tokio::time::timeout(limit, call).await;
    outcome.unwrap_or_else(|_| Err(anyhow!("no response in {} s", limit.as_secs())))
}

/// What the API says about all nodes. Nothing is probed or written.
pub(crate) async fn through_api(client: &Client) -> anyhow::Result<Observations> {
    let read = async {
        let nodes = Api::<Node>::all(client.clone())
            .list(&ListParams::default())
            .await?;
        let leases = |namespace| Api::<Lease>::namespaced(client.clone(), namespace);
        let heartbeats = match heartbeat::leases(client).list(&ListParams::default()).await {
            // A restricted kubeconfig still gets the nodes' conditions.
            Err(kube::Error::Api(status)) if status.code == 403 => {
                tracing::warn!(
                    "cannot list the Leases in kube-node-lease; running agents may show as Unknown"
                );
                Vec::new()
            }
            listed => listed?.items,
        };
        let mut leaders = Vec::new();
        for (name, _) in LEASES {
            leaders.extend(leases("kube-system").get_opt(name).await?);
        }
        Ok(Observations {
            nodes: nodes.items,
            heartbeats: heartbeats
                .into_iter()
                .map(|lease| (lease.name_any(), lease))
                .collect(),
            leaders,
            ..Observations::at(Timestamp::now())
        })
    };
    within(LIST_TIMEOUT, read).await
}

/// As [`through_api`], with what the pods say about their nodes.
pub(crate) async fn with_workloads(client: &Client) -> anyhow::Result<Observations> {
    let (seen, workloads) = tokio::join!(through_api(client), Box::pin(Workloads::observe(client, None)));
    Ok(Observations { workloads, ..seen? })
}

/// A worker may read only its own Node and pods.
async fn own_node(client: &Client, name: &str) -> anyhow::Result<Observations> {
    let node = Api::<Node>::all(client.clone()).get_opt(name).await?;
    let lease = heartbeat::leases(client).get_opt(name).await?;
    Ok(Observations {
        nodes: Vec::from_iter(node),
        heartbeats: BTreeMap::from_iter(lease.map(|lease| (name.to_owned(), lease))),
        workloads: Box::pin(Workloads::observe(client, Some(name))).await,
        ..Observations::at(Timestamp::now())
    })
}

/// What [`from_node`] finds out about one node, which is this one unless this is a control node. It needs the API.
pub(crate) async fn one_node(
    client: &Client,
    settings: &Settings,
    name: &str,
) -> anyhow::Result<Observations> {
    let mut seen = within(REQUEST_TIMEOUT, own_node(client, name)).await?;
    if name != settings.node.name {
        seen.unreached_by_api = unreached_by_api(Some(client), &seen.nodes).await;
        seen.unreachable_kubelets = unreachable_kubelets(&seen.nodes).await;
        return Ok(seen);
    }
    seen.own = Some((name.to_owned(), local::measure(settings).await?));
    if !settings.node.control_plane {
        return Ok(seen);
    }
    let own = ControlNodes::from([(name.to_owned(), settings.api_address())]);
    Ok(add_probes(settings, Some(client.clone()), &own, seen).await)
}

/// Everything that this node can find out, with or without the API.
pub(crate) async fn from_node(settings: &Settings) -> anyhow::Result<Observations> {
    let read = async {
        if settings.node.control_plane {
            let client = api::any_admin(settings).await?;
            anyhow::Ok((with_workloads(&client).await?, client))
        } else {
            let client = api::kubelet(settings).await?;
            let own = within(REQUEST_TIMEOUT, own_node(&client, &settings.node.name)).await?;
            Ok((own, client))
        }
    };
    let (own, read) = tokio::join!(local::measure(settings), read);
    let mut control_nodes = Servers::recorded_control_nodes(settings);
    let (mut seen, client) = match read {
        Ok((seen, client)) => (seen, Some(client)),
        Err(error) => {
            let api_error = Some(describe(&error));
            (
                Observations {
                    api_error,
                    ..Observations::at(Timestamp::now())
                },
                None,
            )
        }
    };
    seen.own = Some((settings.node.name.clone(), own?));
    if let Some(client) = &client {
        let (listed, wanted) = tokio::join!(
            within(REQUEST_TIMEOUT, cluster::control_nodes(client)),
            settings_hash(client, settings)
        );
        control_nodes = listed.unwrap_or(control_nodes);
        seen.settings_hash = wanted;
    }
    if settings.node.control_plane {
        control_nodes.insert(settings.node.name.clone(), settings.api_address());
    } else if client.is_some() || add_changed_ca(settings, &mut seen).await {
        return Ok(seen);
    }
    let mut seen = add_probes(settings, client, &control_nodes, seen).await;
    if settings.has_store() && control_nodes.len() > 1 && !seen.has_quorum() {
        let signs = Box::pin(Search::of_node(settings, settings).signs()).await;
        seen.runs_elsewhere = signs.iter().any(Sign::shows_quorum);
    }
    Ok(seen)
}

/// Probes the control plane, the kubelets and the cluster's endpoint directly.
async fn add_probes(
    settings: &Settings,
    client: Option<Client>,
    control_nodes: &ControlNodes,
    mut seen: Observations,
) -> Observations {
    let write = async { write_probe(client.as_ref()?).await.err() };
    // The agent's own result may be outdated, or missing if it cannot reach the API.
    let endpoint = async {
        client.as_ref()?;
        checks::endpoint(settings).await
    };
    let requests = async {
        within(REQUEST_TIMEOUT, conditions::pending_requests(client.as_ref()?))
            .await
            .ok()
    };
    let (requests, unreached_by_api, endpoint, control, write, kubelets, external) = tokio::join!(
        requests,
        unreached_by_api(client.as_ref(), &seen.nodes),
        endpoint,
        control_plane(settings, control_nodes),
        write,
        unreachable_kubelets(&seen.nodes),
        external_members(settings)
    );
    if let Some(((_, own), check)) = seen.own.as_mut().zip(endpoint) {
        own.facts.checks.insert(ENDPOINT.to_owned(), check);
    }
    Observations {
        control_nodes: control,
        pod_range: super::pod_range::PodRange::of(&settings.cluster),
        write_error: write.as_ref().map(describe),
        unreachable_kubelets: kubelets,
        unreached_by_api,
        pending_requests: requests.unwrap_or_default(),
        external_members: external,
        ..seen
    }
}

/// The hash that a node has once it runs with the cluster's current settings.
pub(crate) async fn settings_hash(client: &Client, settings: &Settings) -> Option<String> {
    let cluster = within(REQUEST_TIMEOUT, Cluster::fetch(client)).await.ok()?;
    local::settings_hash(&Settings {
        cluster,
        ..settings.clone()
    })
}

/// Probes each control node's API server and, from a control node, its store member.
pub(super) async fn control_plane(
    settings: &Settings,
    nodes: &ControlNodes,
) -> BTreeMap<String, ControlNode> {
    let probe = async |(name, address): (&String, &SocketAddr)| {
        let member = async {
            if !settings.has_store() {
                return None;
            }
            members(Store::on(settings, [address])).await.pop()
        };
        let (server, member) = tokio::join!(api_server(settings, *address), member);
        let api_error = server.err().as_ref().map(describe);
        (name.clone(), ControlNode { api_error, member })
    };
    futures::future::join_all(nodes.iter().map(&probe))
        .await
        .into_iter()
        .collect()
}

async fn api_server(settings: &Settings, address: SocketAddr) -> anyhow::Result<()> {
    let endpoint = Endpoint {
        address,
        tls: true,
        path: "/readyz",
    };
    endpoint.check().await?;
    // This request verifies the server's certificate, and passes where anonymous ones are refused.
    let verified = async {
        if settings.node.control_plane {
            api::get(&api::admin_at(settings, address).await?, "/readyz")
                .await
                .map(drop)
        } else {
            api::probe(&api::probe_client(
                &address.to_string(),
                &settings.layout.pki_file("ca.crt"),
            )?)
            .await
        }
    };
    within(REQUEST_TIMEOUT, verified).await
}

/// Returns whether the CA has changed. Probes from this node would then blame healthy servers.
async fn add_changed_ca(settings: &Settings, seen: &mut Observations) -> bool {
    let outcome = crate::host::trust::require_current_ca(settings).await;
    if let (Err(changed), Some((_, own))) = (&outcome, &mut seen.own) {
        own.report
            .problems
            .insert("certificates".to_owned(), changed.to_string());
    }
    outcome.is_err()
}

async fn external_members(settings: &Settings) -> Vec<Member> {
    if settings.node.control_plane && !settings.has_store() {
        members(Store::of(settings)).await
    } else {
        Vec::new()
    }
}

/// Asks each endpoint for its state. If that is impossible, the result is one unhealthy member.
pub(crate) async fn members(store: Store) -> Vec<Member> {
    let ask = move || {
        let flags = store.flags(["endpoints", "cacert", "cert", "key"]);
        let output = process::output(store_client::command()?.arg("status").args(flags))?;
        serde_json::from_str(&output).context("parse the output of kube-store")
    };
    let asked = tokio::task::spawn_blocking(ask)
        .await
        .unwrap_or_else(|error| Err(error.into()));
    asked.unwrap_or_else(|error| {
        vec![Member {
            errors: vec![describe(&error)],
            ..Member::default()
        }]
    })
}

/// Reads can succeed while every write fails.
pub(crate) async fn write_probe(client: &Client) -> anyhow::Result<()> {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": PROBE_LEASE, "namespace": "kube-system"},
        "spec": {"renewTime": MicroTime(Timestamp::now())},
    });
    within(REQUEST_TIMEOUT, api::ensure(client, &lease)).await
}

/// The kubelets for which the API server returns an error. Those that do not answer in time are left out.
async fn unreached_by_api(client: Option<&Client>, nodes: &[Node]) -> BTreeMap<String, String> {
    let probe = async |node: &Node| {
        // This takes the way of `kubectl logs`. A kubelet that serves logs answers that there is no such pod.
        let path = format!(
            "/api/v1/nodes/{}/proxy/containerLogs/{NO_CONTAINER}",
            node.name_any()
        );
        let error = within(CONNECT_TIMEOUT, conditions::reach_kubelet(client?, &path))
            .await
            .err()?;
        let is_broken = error.downcast_ref::<conditions::Unreached>()?.is_general();
        is_broken.then(|| (node.name_any(), describe(&error)))
    };
    futures::stream::iter(nodes.iter().filter(|node| api::is_ready(node)))
        .map(&probe)
        .buffer_unordered(CONCURRENT_REQUESTS)
        .take_until(tokio::time::sleep(REQUEST_TIMEOUT))
        .filter_map(std::future::ready)
        .collect()
        .await
}

/// The kubelets that do not respond at the address that `kubectl logs` would use.
async fn unreachable_kubelets(nodes: &[Node]) -> BTreeMap<String, String> {
    let probe = async |node: &Node| {
        let status = node.status.as_ref()?;
        let host = *keelson_rules::node_addresses::host_ips(node).first()?;
        let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
        let port = u16::try_from(port).ok().filter(|port| *port != 0)?;
        let address = SocketAddr::new(host, port);
        // The node chooses this address, so nothing is sent to it.
        let connect = async { Ok(keelson_base::dial::connect(address).await?) };
        let error = within(CONNECT_TIMEOUT, connect).await.err()?;
        Some((
            node.name_any(),
            format!("cannot connect to {address}: {}", describe(&error)),
        ))
    };
    futures::stream::iter(nodes.iter().filter(|node| api::is_ready(node)))
        .map(&probe)
        .buffer_unordered(CONCURRENT_PROBES)
        .filter_map(std::future::ready)
        .collect()
        .await
}
