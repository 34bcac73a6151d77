//! A simulated worker's balancer in a cluster with several control nodes. It chooses the server of the worker's programs.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Method;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api::connection::{Cluster, Connection, length};

// These are the times of `kubeadm balancer`.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const SPREAD: Duration = Duration::from_millis(100);

pub struct Balancer {
    /// The worker without credentials.
    pub cluster: Cluster,
    pub servers: Vec<String>,
    pub choice: watch::Sender<String>,
    /// From 0 to 1: where in each period this worker acts.
    pub phase: f64,
}

impl Balancer {
    /// Probes the server in use, and changes to the first other one that is ready when it fails.
    pub async fn run(self) {
        sleep(PROBE_INTERVAL.mul_f64(self.phase)).await;
        let mut connection = None;
        loop {
            let current = self.choice.borrow().clone();
            connection = self.probe(&current, connection).await;
            if connection.is_none()
                && let Some((server, next)) = self.find_other(&current).await
            {
                self.choice.send_replace(server);
                connection = Some(next);
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn find_other(&self, current: &str) -> Option<(String, Connection)> {
        let others = self.servers.iter().filter(|server| *server != current);
        // Each worker asks them in another order.
        let delays = (1..).map(|turn| SPREAD.mul_f64((self.phase * f64::from(97 * turn)).fract()));
        let mut probes = FuturesUnordered::new();
        for (server, delay) in others.zip(delays) {
            probes.push(async move {
                sleep(delay).await;
                Some((server.clone(), self.probe(server, None).await?))
            });
        }
        while let Some(outcome) = probes.next().await {
            if outcome.is_some() {
                return outcome;
            }
        }
        None
    }

    /// Returns the connection if the server is ready.
    async fn probe(&self, server: &str, connection: Option<Connection>) -> Option<Connection> {
        let check = async {
            let connection = match connection {
                Some(connection) => connection,
                None => self.cluster.at(server).connect().await.ok()?,
            };
            let response = connection.send(Method::GET, "/readyz", &[], Default::default());
            let response = response.await.ok()?;
            let is_ready = !response.status().is_server_error();
            length(response.into_body()).await.ok()?;
            is_ready.then_some(connection)
        };
        timeout(PROBE_TIMEOUT, check).await.ok()?
    }
}
