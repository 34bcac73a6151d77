//! The health port. `/readyz/NAME` gives the reason of a failed check in one line, and `/peers` the probes to try.
//! `/tunnels` says which nodes are reached through VXLAN.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use keelson_base::Shutdown;
use keelson_base::health::{self, Checks, Condition};
use keelson_base::listener::{self, Policy};
use keelson_base::metrics::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Probe addresses by node; `None` until the Nodes are known.
type Peers = Option<BTreeMap<String, Vec<IpAddr>>>;

pub struct Readiness {
    /// Whether the runtime uses our CNI configuration.
    pub precedence: Condition,
    pub routing: Condition,
    pub policy: Condition,
    pub sysctls: Condition,
    pub host_ports: Condition,
    /// Whether the Node has this node's public key.
    pub key: Condition,
    pub encryption: Condition,
    pub peers: watch::Sender<Peers>,
    pub tunnels: watch::Sender<String>,
}

impl Readiness {
    /// Serves the checks on loopback. The pod network does not depend on the port, so a failure is only logged.
    pub async fn serve(port: u16, shutdown: &Shutdown) -> Self {
        let [precedence, routing, policy, sysctls, host_ports, key, encryption] =
            std::array::from_fn(|_| Condition::default());
        let (peers, tunnels) = (watch::Sender::new(None), watch::Sender::new(String::new()));
        routing.fail("waiting for the API server to list Nodes and NetworkPolicies");
        let (has_precedence, is_routed) = (precedence.check(), routing.check());
        let (has_key, is_encrypted) = (key.check(), encryption.check());
        let checks = Checks::default()
            .ready("pod-network", move || has_precedence().and_then(|()| is_routed()))
            .ready("sysctls", sysctls.check())
            .ready("host-ports", host_ports.check())
            .ready("network-policy", policy.check())
            // Last, so that a notice never comes before a failure.
            .ready("encryption", move || has_key().and_then(|()| is_encrypted()));
        if port != 0 {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            match TcpListener::bind(address).await {
                Ok(listener) => {
                    tokio::spawn(serve(
                        listener,
                        checks,
                        peers.subscribe(),
                        tunnels.subscribe(),
                        shutdown.clone(),
                    ));
                }
                Err(error) => tracing::warn!(%address, %error, "cannot open the health port"),
            }
        }
        Self {
            precedence,
            routing,
            policy,
            sysctls,
            host_ports,
            key,
            encryption,
            peers,
            tunnels,
        }
    }
}

async fn serve(
    port: TcpListener,
    checks: Checks,
    peers: watch::Receiver<Peers>,
    tunnels: watch::Receiver<String>,
    shutdown: Shutdown,
) {
    let respond = move |request: http::Request<_>| {
        std::future::ready(match request.uri().path() {
            "/peers" => http::Response::new(serde_json::json!(*peers.borrow()).to_string().into()),
            "/tunnels" => http::Response::new(tunnels.borrow().clone().into()),
            path => health::answer(path, request.uri().query(), &checks, &Registry::default()),
        })
    };
    listener::accept(
        port,
        Policy::new(health::CONNECTIONS_MAX),
        shutdown,
        |stream, connection| {
            let respond = respond.clone();
            async move { connection.serve_http(stream, respond).await }
        },
    )
    .await;
}
