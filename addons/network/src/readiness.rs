//! The health port. `/readyz/NAME` gives the reason of a failed check in one line.

use std::net::{Ipv4Addr, SocketAddr};

use keelson_base::Shutdown;
use keelson_base::health::{self, Checks, Condition};
use keelson_base::metrics::Registry;
use tokio::net::TcpListener;

pub struct Readiness {
    /// Whether the runtime uses our CNI configuration.
    pub precedence: Condition,
    pub routing: Condition,
    pub policy: Condition,
}

impl Readiness {
    /// Serves the checks on loopback. The pod network does not depend on the port, so a failure is only logged.
    pub async fn serve(port: u16, shutdown: &Shutdown) -> Self {
        let [precedence, routing, policy] = std::array::from_fn(|_| Condition::default());
        routing.fail("waiting for the API server to list Nodes and NetworkPolicies");
        let (has_precedence, is_routed) = (precedence.check(), routing.check());
        let checks = Checks::default()
            .ready("pod-network", move || has_precedence().and_then(|()| is_routed()))
            .ready("network-policy", policy.check());
        if port != 0 {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            match TcpListener::bind(address).await {
                Ok(listener) => {
                    tokio::spawn(health::serve(
                        listener,
                        checks,
                        Registry::default(),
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
        }
    }
}
