//! The connection of one simulated program, which is made again when it breaks, and the counts of what went wrong.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use keelson_base::headers::{DELIVERY, SHARED_DELIVERY};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::api::connection::{Cluster, Connection, JSON, length, refusal};
use crate::api::objects;

/// As `keelson_client` has it, with the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
const ERRORS_PRINTED_MAX: usize = 10;
/// How Keelson's API server answers on a connection for which it has no room.
const NO_ROOM: &str = "too many connections";

/// What the nodes have met.
#[derive(Clone, Copy, Debug, Default)]
pub struct Incidents {
    /// Handshakes that failed or timed out, and connections without room. A closed port does not count.
    pub refused_connections: usize,
    /// Connections that the server closed, also during their handshake.
    pub broken_connections: usize,
    /// Answers with the status 429, other than for lack of room.
    pub throttled_requests: usize,
    /// Watches that could not resume, and listed again.
    pub expired_watches: usize,
    pub lost_leases: usize,
}

/// What all links share.
#[derive(Default)]
pub struct Tally {
    pub incidents: Mutex<Incidents>,
    /// Of the writes that are stored.
    pub latencies: Mutex<Vec<Duration>>,
    /// Watches that have not been opened since they began or broke.
    pub unopened: AtomicUsize,
    errors: AtomicUsize,
}

/// A request without a successful answer. The link has already paused if trying again at once would not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Status(StatusCode),
    Transport,
}

pub struct Link {
    pub tally: Arc<Tally>,
    pub node: String,
    /// From 0 to 1: where in each period this node acts, so that the nodes' work is spread evenly.
    pub phase: f64,
    cluster: Cluster,
    /// Held while connecting, so that the program's tasks wait for one attempt.
    current: tokio::sync::Mutex<Option<Arc<Connection>>>,
}

impl Link {
    pub fn new(cluster: Cluster, tally: Arc<Tally>, node: String, phase: f64) -> Self {
        Self {
            tally,
            node,
            phase,
            cluster,
            current: tokio::sync::Mutex::new(None),
        }
    }

    pub async fn pause(&self) {
        sleep(Duration::from_secs_f64(1.0 + 2.0 * self.phase)).await;
    }

    async fn connection(&self) -> Arc<Connection> {
        let mut current = self.current.lock().await;
        loop {
            if let Some(connection) = current.as_ref() {
                return connection.clone();
            }
            // Boxed, because the state of a handshake would otherwise be part of every task.
            *current = Box::pin(self.connect()).await.map(Arc::new);
            if current.is_none() {
                self.pause().await;
            }
        }
    }

    async fn connect(&self) -> Option<Connection> {
        let error = match timeout(CONNECT_TIMEOUT, self.cluster.connect()).await {
            Ok(Ok(connection)) => return Some(connection),
            Ok(Err(error)) => error,
            Err(elapsed) => anyhow::Error::from(elapsed),
        };
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        match kind {
            Some(ErrorKind::ConnectionRefused) => {}
            // A server that is killed also ends the connections that it has not served yet.
            Some(ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe) => {
                self.tally.incidents.lock().broken_connections += 1;
            }
            _ => {
                self.tally.incidents.lock().refused_connections += 1;
                self.report(&format!("{error:#}"));
            }
        }
        None
    }

    /// Returns whether this connection was still the current one.
    async fn abandon(&self, connection: &Arc<Connection>) -> bool {
        let mut current = self.current.lock().await;
        current
            .take_if(|current| Arc::ptr_eq(current, connection))
            .is_some()
    }

    fn report(&self, error: &str) {
        if self.tally.errors.fetch_add(1, Ordering::Relaxed) < ERRORS_PRINTED_MAX {
            eprintln!("{}: {error}", self.node);
        }
    }

    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Incoming, Failure> {
        let (connection, delivery) = (self.connection().await, DELIVERY);
        let mut headers = headers.to_vec();
        if self.cluster.is_node_program {
            headers.push((delivery.as_str(), SHARED_DELIVERY));
        }
        let Ok(response) = Box::pin(connection.send(method, path, &headers, body)).await else {
            if self.abandon(&connection).await {
                self.tally.incidents.lock().broken_connections += 1;
            }
            self.pause().await;
            return Err(Failure::Transport);
        };
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let text = Box::pin(refusal(response)).await;
        if matches!(status.as_u16(), 404 | 409 | 410) {
            return Err(Failure::Status(status));
        }
        if text.contains(NO_ROOM) {
            if self.abandon(&connection).await {
                self.tally.incidents.lock().refused_connections += 1;
            }
        } else if status == StatusCode::TOO_MANY_REQUESTS {
            self.tally.incidents.lock().throttled_requests += 1;
        } else {
            self.report(&format!("{path}: {text}"));
        }
        self.pause().await;
        Err(Failure::Status(status))
    }

    /// Sends one anonymous request over a new connection.
    pub async fn probe(&self, path: &str) -> anyhow::Result<()> {
        let connection = self.cluster.anonymous()?.connect_http1().await?;
        length(connection.open(path, "*/*").await?).await.map(drop)
    }

    pub async fn get(&self, path: &str, accept: &str) -> Result<Value, Failure> {
        let headers = [("accept", accept)];
        let body = self.send(Method::GET, path, &headers, Bytes::new()).await?;
        parse(&collect(body).await?)
    }

    /// Sends a write that the server stores, and returns the text of the answer.
    pub async fn write(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<Bytes, Failure> {
        let (began, headers) = (Instant::now(), [("content-type", content_type), ("accept", JSON)]);
        let answer = self.send(method, path, &headers, objects::bytes(body)).await?;
        let answer = collect(answer).await?;
        self.tally.latencies.lock().push(began.elapsed());
        Ok(answer)
    }
}

pub async fn collect(body: Incoming) -> Result<Bytes, Failure> {
    let whole = body.collect().await.map_err(|_| Failure::Transport)?;
    Ok(whole.to_bytes())
}

pub fn parse(text: &[u8]) -> Result<Value, Failure> {
    serde_json::from_slice(text).map_err(|_| Failure::Transport)
}
