//! Health endpoints for load balancers: of the proxy (port 10256) and per Service (`healthCheckNodePort`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use jiff::Timestamp;
use keelson_base::Shutdown;
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::model::{Entry, Family, ServiceName};
use crate::server::{self, Answer, Handler};

/// Longer than this with changes that are not in the kernel is unhealthy (upstream: twice the sync period).
const LATE: Duration = Duration::from_secs(60);

/// What the answers are made of.
#[derive(Debug)]
struct State {
    updated: Timestamp,
    /// Since when changes wait that are not in the kernel.
    behind_since: Option<Instant>,
    eligible: bool,
    /// Endpoints on this node, per service that is health-checked.
    local_endpoints: BTreeMap<ServiceName, usize>,
}

/// Shared by the loop and the servers.
#[derive(Clone, Debug)]
pub struct Health {
    /// Guards the state; held for a read or a write of it.
    state: Arc<Mutex<State>>,
}

impl Default for Health {
    fn default() -> Self {
        let state = State {
            updated: Timestamp::now(),
            behind_since: None,
            eligible: true,
            local_endpoints: BTreeMap::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }
}

impl Health {
    /// Changes arrived that the kernel does not have yet.
    pub fn behind(&self) {
        self.state.lock().behind_since.get_or_insert_with(Instant::now);
    }

    /// The kernel has everything.
    pub fn updated(&self) {
        let mut state = self.state.lock();
        state.behind_since = None;
        state.updated = Timestamp::now();
    }

    /// Whether load balancers may use this node.
    pub fn set_eligible(&self, eligible: bool) {
        self.state.lock().eligible = eligible;
    }

    fn is_working(&self) -> bool {
        self.state
            .lock()
            .behind_since
            .is_none_or(|since| since.elapsed() < LATE)
    }

    /// `/healthz` says whether this node should get traffic, `/livez` whether the process works.
    pub fn answer(&self, path: &str) -> Answer {
        if !matches!(path, "/healthz" | "/livez" | "/readyz") {
            return Answer::not_found();
        }
        let working = self.is_working();
        let state = self.state.lock();
        let good = working && (state.eligible || path != "/healthz");
        let status = if good {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let now = Timestamp::now();
        let body = json!({
            "lastUpdated": (if working { now } else { state.updated }).to_string(),
            "currentTime": now.to_string(),
            "healthy": working,
            "nodeEligible": state.eligible,
        });
        Answer::json(status, &body)
    }

    fn answer_service(&self, name: &ServiceName) -> Answer {
        let working = self.is_working();
        let count = self.state.lock().local_endpoints.get(name).copied().unwrap_or(0);
        let good = working && count > 0;
        let status = if good {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let body = json!({
            "service": {"namespace": name.namespace, "name": name.name},
            "localEndpoints": count,
            "serviceProxyHealthy": working,
        });
        Answer {
            weight: Some(count),
            ..Answer::json(status, &body)
        }
    }
}

/// A service that is health-checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    pub port: u16,
    pub local_endpoints: usize,
}

impl Checked {
    /// `None` without a `healthCheckNodePort`. Terminating endpoints do not count, so load balancers drain the node.
    pub fn new(entry: &Entry) -> Option<Self> {
        let info = entry
            .info
            .as_ref()
            .filter(|info| info.health_check_node_port > 0)?;
        let by_port = entry.endpoints_by_port();
        // One server answers for both families.
        let counts = info.cluster_ips.iter().map(|ip| {
            let endpoints = info
                .ports
                .iter()
                .flat_map(|port| by_port.of(port, Family::of(*ip)));
            BTreeSet::from_iter(endpoints.filter(|e| e.local && e.ready).map(|e| e.ip)).len()
        });
        Some(Self {
            port: info.health_check_node_port,
            local_endpoints: counts.max()?,
        })
    }
}

/// The servers of `healthCheckNodePort`s.
pub struct ServiceServers {
    health: Health,
    ports: BTreeMap<ServiceName, u16>,
    running: BTreeMap<ServiceName, (u16, JoinHandle<()>)>,
    shutdown: Shutdown,
}

impl ServiceServers {
    /// None yet.
    pub fn new(health: Health, shutdown: Shutdown) -> Self {
        Self {
            health,
            ports: BTreeMap::new(),
            running: BTreeMap::new(),
            shutdown,
        }
    }

    /// Starts and stops servers so that exactly these run.
    pub async fn update(&mut self, wanted: BTreeMap<ServiceName, Checked>) {
        self.want(wanted);
        for (name, error) in self.reconcile().await {
            tracing::warn!(service = %name, "cannot open the health check node port: {error:#}");
        }
    }

    pub(crate) fn want(&mut self, wanted: BTreeMap<ServiceName, Checked>) {
        self.ports = wanted
            .iter()
            .map(|(name, checked)| (name.clone(), checked.port))
            .collect();
        self.health.state.lock().local_endpoints = wanted
            .into_iter()
            .map(|(name, checked)| (name, checked.local_endpoints))
            .collect();
    }

    /// Starts the wanted servers that do not run, and stops the others. Returns those that could not be started.
    pub(crate) async fn reconcile(&mut self) -> Vec<(ServiceName, anyhow::Error)> {
        let ended = self.running.extract_if(.., |name, (port, task)| {
            self.ports.get(name) != Some(port) || task.is_finished()
        });
        for (_, (_, task)) in Vec::from_iter(ended) {
            task.abort();
            // Another Service may have the port now, and it is free only once the task has ended.
            _ = task.await;
        }
        let mut failures = Vec::new();
        for (name, port) in &self.ports {
            if self.running.contains_key(name) {
                continue;
            }
            let (health, service) = (self.health.clone(), name.clone());
            let handler: Handler = Arc::new(move |_| health.answer_service(&service));
            let serve = |address| server::serve(address, handler.clone(), self.shutdown.clone());
            // The IPv6 wildcard serves both families, unless the kernel has no IPv6.
            let mut served = serve((Ipv6Addr::UNSPECIFIED, *port).into()).await;
            if served.as_ref().is_err_and(|error| !is_in_use(error)) {
                served = serve((Ipv4Addr::UNSPECIFIED, *port).into()).await;
            }
            match served {
                Ok(task) => _ = self.running.insert(name.clone(), (*port, task)),
                Err(error) => failures.push((name.clone(), error)),
            }
        }
        failures
    }
}

fn is_in_use(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<std::io::Error>();
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::AddrInUse)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ServiceInfo, Slice};

    #[test]
    fn a_leaving_node_is_alive_but_gets_no_traffic() {
        let health = Health::default();
        assert_eq!(health.answer("/healthz").status, StatusCode::OK);
        health.set_eligible(false);
        assert_eq!(health.answer("/healthz").status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(health.answer("/livez").status, StatusCode::OK);
        assert!(health.answer("/healthz").body.contains("\"nodeEligible\":false"));
        assert!(health.answer("/healthz").body.contains("\"healthy\":true"));
    }

    #[test]
    fn a_service_without_endpoints_here_is_unhealthy() {
        let health = Health::default();
        let name = ServiceName {
            namespace: "ns".into(),
            name: "web".into(),
        };
        assert_eq!(
            health.answer_service(&name).status,
            StatusCode::SERVICE_UNAVAILABLE
        );
        health.state.lock().local_endpoints.insert(name.clone(), 2);
        let answer = health.answer_service(&name);
        assert_eq!((answer.status, answer.weight), (StatusCode::OK, Some(2)));
    }

    #[test]
    fn endpoints_of_either_family_count_and_a_pod_with_both_counts_once() {
        let service = json!({"metadata": {"namespace": "ns", "name": "web"},
            "spec": {"clusterIPs": ["fd00::1", "10.96.0.1"], "ports": [{"port": 80}], "healthCheckNodePort": 30000}});
        let mut entry = Entry {
            info: ServiceInfo::new(&serde_json::from_value(service).unwrap()),
            ..Entry::default()
        };
        for (family, ip) in [("IPv4", "10.0.0.1"), ("IPv6", "fd01::1")] {
            let slice = json!({"addressType": family, "ports": [{"port": 80}],
                "endpoints": [{"addresses": [ip], "nodeName": "n"}]});
            let slice = Slice::new(&serde_json::from_value(slice).unwrap(), "n");
            entry.slices.insert(family.to_owned(), slice);
            assert_eq!(Checked::new(&entry).unwrap().local_endpoints, 1, "{family}");
        }
    }
}
