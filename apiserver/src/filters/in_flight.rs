//! Limits concurrent long-running requests, and reads and writes when priority and fairness is off.
//!
//! Heartbeats have slots of their own, so that writes stuck on a webhook cannot block nodes and leader election.
//! `system:masters` is exempt.

use std::sync::Arc;

use keelson_auth::user::MASTERS;
use keelson_machinery::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Filters;
use crate::limits::LONG_RUNNING_MAX;
use crate::request::context::Context;
use crate::wire::RequestInfo;

/// The places for requests in flight; `None`: no limit.
#[derive(Clone, Debug)]
pub struct InFlight {
    reads: Option<Places>,
    writes: Option<Places>,
    heartbeats: Option<Places>,
    long_running: Option<Places>,
}

#[derive(Clone, Debug)]
struct Places {
    limit: usize,
    free: Arc<Semaphore>,
}

impl InFlight {
    /// 0 is no limit.
    pub fn new(reads: usize, writes: usize) -> Self {
        let places = |limit: usize| {
            (limit > 0).then(|| Places {
                limit,
                free: Arc::new(Semaphore::new(limit)),
            })
        };
        Self {
            reads: places(reads),
            writes: places(writes),
            heartbeats: places(writes),
            long_running: places(LONG_RUNNING_MAX),
        }
    }

    /// Counts reads and writes for the metrics without limiting them.
    pub fn counting() -> Self {
        Self::new(Semaphore::MAX_PERMITS, Semaphore::MAX_PERMITS)
    }

    /// A place for the request; `None`: it needs none.
    ///
    /// # Errors
    /// 429 where all are taken.
    fn take(&self, info: &RequestInfo) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let places = match info.verb.as_str() {
            _ if info.is_long_running() => &self.long_running,
            "get" | "list" | "watch" | "head" => &self.reads,
            _ if is_heartbeat(info) => &self.heartbeats,
            _ => &self.writes,
        };
        let Some(places) = places else { return Ok(None) };
        places.free.clone().try_acquire_owned().map(Some).map_err(|_| {
            Status::too_many_requests(
                "The apiserver is currently overloaded, please try again later.",
                1,
            )
        })
    }

    /// Places taken now, of reads and of writes; 0 where there is no limit.
    pub fn in_use(&self) -> (usize, usize) {
        let used = |places: &Option<Places>| {
            let places = places.as_ref();
            places.map_or(0, |places| {
                places.limit.saturating_sub(places.free.available_permits())
            })
        };
        (used(&self.reads), used(&self.writes) + used(&self.heartbeats))
    }
}

/// Leases, and nodes with their status.
fn is_heartbeat(info: &RequestInfo) -> bool {
    matches!(
        (info.group.as_str(), info.resource.as_str()),
        ("coordination.k8s.io", "leases") | ("", "nodes")
    )
}

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    if !context.user.in_group(MASTERS) {
        context.permit = filters.in_flight.take(&context.info)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::wire::Query;

    fn info(method: &Method, path: &str) -> RequestInfo {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        RequestInfo::parse(method, path, &Query::parse(Some(query)))
    }

    #[test]
    fn each_sort_of_request_has_its_own_places() {
        let mut in_flight = InFlight::new(2, 1);
        in_flight.long_running = InFlight::new(3, 0).reads;
        let (pods, watch) = ("/api/v1/pods", "/api/v1/pods?watch=1");
        let log = "/api/v1/namespaces/a/pods/b/log";
        let mut taken = Vec::new();
        for (method, path, free) in [
            (Method::GET, pods, 2),
            (Method::POST, pods, 1),
            (Method::GET, watch, 3),
        ] {
            for _ in 0..free {
                taken.push(in_flight.take(&info(&method, path)).unwrap());
            }
            let refused = in_flight.take(&info(&method, path)).unwrap_err();
            assert_eq!(
                (refused.code, refused.details["retryAfterSeconds"].as_u64()),
                (429, Some(1))
            );
        }
        assert!(taken.iter().all(Option::is_some));
        assert_eq!(in_flight.in_use(), (2, 1));
        assert!(
            in_flight.take(&info(&Method::GET, log)).is_err(),
            "a log stays open too"
        );
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/a";
        for heartbeat in [lease, "/api/v1/nodes/a/status"] {
            let place = in_flight.take(&info(&Method::PUT, heartbeat));
            assert!(place.is_ok(), "other writes keep {heartbeat} out");
        }
        taken.clear();
        assert!(in_flight.take(&info(&Method::GET, log)).is_ok());
        assert!(
            InFlight::new(0, 0)
                .take(&info(&Method::GET, pods))
                .unwrap()
                .is_none()
        );
    }
}
