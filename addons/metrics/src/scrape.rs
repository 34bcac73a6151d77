//! Scrapes each kubelet in its own task, so that an unreachable node does not delay the others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_base::error::chain;
use keelson_base::metrics::Registry;
use keelson_client::{Event, Informer};
use kube::{Client, ResourceExt};
use parking_lot::RwLock;
use prometheus_client::metrics::{counter::Counter, family::Family};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::flags::Flags;
use crate::limits::{
    FIRST_WINDOW, SCRAPE_BYTES_MAX, SCRAPE_SLOW, SCRAPE_TIMEOUT, SCRAPES_MAX, SLOW_SCRAPES_MAX,
};
use crate::samples::{self, PerNode};
use crate::usage::{Reading, next_readings};

/// The readings of the nodes whose last scrape succeeded, by node name.
pub type Readings = Arc<RwLock<HashMap<String, PerNode<Reading>>>>;

#[derive(Debug, thiserror::Error)]
enum ScrapeError {
    #[error(transparent)]
    Connect(#[from] keelson_client::ConnectError),
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("the kubelet responded with {0}")]
    Status(StatusCode),
    #[error("cannot read the response")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("timed out")]
    Timeout,
}

pub struct Scraper {
    config: kube::Config,
    address_types: Vec<String>,
    resolution: Duration,
    permits: Semaphore,
    /// Slow and failing nodes wait for these, so that they cannot take the others' permits.
    slow_permits: Semaphore,
    scrapes: Family<[(&'static str, &'static str); 1], Counter>,
    pub readings: Readings,
}

impl Scraper {
    /// `config` holds the credentials and the CA.
    pub fn new(mut config: kube::Config, flags: &Flags, registry: &Registry) -> Self {
        config.tls_server_name = None;
        config.accept_invalid_certs = flags.kubelet_insecure_tls;
        let scrapes = Family::default();
        registry.register(
            "keelson_metrics_scrapes",
            "Scrapes of kubelets, by result",
            scrapes.clone(),
        );
        Self {
            config,
            address_types: flags.kubelet_preferred_address_types.clone(),
            resolution: flags.metric_resolution,
            permits: Semaphore::new(SCRAPES_MAX),
            slow_permits: Semaphore::new(SLOW_SCRAPES_MAX),
            scrapes,
            readings: Readings::default(),
        }
    }

    /// Starts and stops the tasks as nodes come, go and change their address.
    pub async fn run(self: Arc<Self>, nodes: Informer<Node>) {
        let mut tasks: HashMap<String, (Uri, JoinHandle<()>)> = HashMap::new();
        let mut events = nodes.subscribe();
        loop {
            let event = events.recv().await;
            let name = event.object().name_any();
            let url = kubelet_url(event.object(), &self.address_types)
                .filter(|_| !matches!(event, Event::Deleted(_)));
            if tasks.get(&name).map(|(url, _)| url) == url.as_ref() {
                continue;
            }
            let is_changed = tasks.contains_key(&name);
            if let Some((_, task)) = tasks.remove(&name) {
                task.abort();
                _ = task.await;
                self.readings.write().remove(&name);
            }
            if let Some(url) = url {
                let task = tokio::spawn(self.clone().follow(name.clone(), url.clone(), is_changed));
                tasks.insert(name, (url, task));
            }
        }
    }

    /// A node that has changed its address starts late and as a slow one, so that it gains nothing by doing so often.
    async fn follow(self: Arc<Self>, node: String, url: Uri, is_changed: bool) {
        let (mut client, mut failures, mut is_slow) = (None, 0u32, is_changed);
        if is_changed {
            tokio::time::sleep(FIRST_WINDOW).await;
        }
        loop {
            let permits = if is_slow {
                &self.slow_permits
            } else {
                &self.permits
            };
            let permit = permits.acquire().await;
            let began = Instant::now();
            let fetched = tokio::time::timeout(SCRAPE_TIMEOUT, self.fetch(&mut client, &url)).await;
            let (result, pause) = match fetched.unwrap_or(Err(ScrapeError::Timeout)) {
                Ok(text) => {
                    failures = 0;
                    ("success", self.record(&node, &text))
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(node, %url, error = chain(&error), "cannot scrape the kubelet; retrying");
                    }
                    failures = failures.saturating_add(1);
                    self.readings.write().remove(&node);
                    ("error", self.resolution.min(FIRST_WINDOW * failures))
                }
            };
            drop(permit);
            is_slow = failures > 0 || began.elapsed() > SCRAPE_SLOW;
            self.scrapes.get_or_create(&[("result", result)]).inc();
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the time until the next scrape.
    fn record(&self, node: &str, text: &str) -> Duration {
        let samples = samples::parse(text, Timestamp::now());
        let mut all = self.readings.write();
        let pause = if all.contains_key(node) {
            self.resolution
        } else {
            FIRST_WINDOW
        };
        let readings = all.entry(node.to_owned()).or_default();
        *readings = next_readings(readings, samples);
        pause
    }

    /// Keeps the connection in `cached` only after a success.
    async fn fetch(&self, cached: &mut Option<Client>, url: &Uri) -> Result<String, ScrapeError> {
        let client = match cached.take() {
            Some(client) => client,
            None => {
                let mut config = self.config.clone();
                config.cluster_url = url.clone();
                keelson_client::connect_config(config, crate::user_agent::USER_AGENT)?
            }
        };
        let mut request = Request::new(kube::client::Body::empty());
        *request.uri_mut() = Uri::from_static("/metrics/resource");
        let response = client.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(ScrapeError::Status(response.status()));
        }
        let body = Limited::new(response.into_body(), SCRAPE_BYTES_MAX)
            .collect()
            .await
            .map_err(ScrapeError::Body)?;
        *cached = Some(client);
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }
}

fn kubelet_url(node: &Node, address_types: &[String]) -> Option<Uri> {
    let status = node.status.as_ref()?;
    let of_type = |wanted: &String| {
        status
            .addresses
            .iter()
            .flatten()
            .find(|address| address.type_ == *wanted)
    };
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    https_url(&address_types.iter().find_map(of_type)?.address, port)
}

/// `None` unless `host` and `port` are valid.
pub fn https_url(host: &str, port: i32) -> Option<Uri> {
    let authority = if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    };
    let url = Uri::builder()
        .scheme("https")
        .authority(authority)
        .path_and_query("/")
        .build();
    url.ok().filter(|_| port > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn failing_node_leaves_the_main_permits_to_others() {
        use clap::Parser;
        keelson_base::tls::install_provider();
        let kubelet = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = https_url("127.0.0.1", kubelet.local_addr().unwrap().port().into()).unwrap();
        let flags = Flags::parse_from([
            "test",
            "--node-name=n",
            "--node-ip=127.0.0.1",
            "--kubelet-insecure-tls",
        ]);
        let scraper = Arc::new(Scraper::new(
            kube::Config::new(url.clone()),
            &flags,
            &Registry::default(),
        ));
        tokio::spawn(scraper.clone().follow("n".to_owned(), url, false));
        let free = || {
            (
                scraper.permits.available_permits(),
                scraper.slow_permits.available_permits(),
            )
        };
        let first = kubelet.accept().await.unwrap();
        assert_eq!(free(), (SCRAPES_MAX - 1, SLOW_SCRAPES_MAX));
        drop(first);
        let _retry = kubelet.accept().await.unwrap();
        assert_eq!(free(), (SCRAPES_MAX, SLOW_SCRAPES_MAX - 1));
    }

    #[test]
    fn uses_the_first_preferred_address_type() {
        let node = serde_json::from_value(json!({"status": {
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
            "addresses": [{"type": "Hostname", "address": "one/path?"}, {"type": "InternalIP", "address": "fd00::1"}],
        }}))
        .unwrap();
        let types = ["ExternalIP", "InternalIP", "Hostname"].map(String::from);
        assert_eq!(kubelet_url(&node, &types).unwrap(), "https://[fd00::1]:10250/");
        assert_eq!(kubelet_url(&node, &types[2..]), None);
    }
}
