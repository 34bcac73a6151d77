//! Classifies requests and makes them wait for seats.
//!
//! A request that finds free seats takes its level's lock on arrival and on release. It allocates nothing.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName, HeaderValue};
use keelson_base::metrics::Registry;
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Notify;

use crate::level::{Level, Rejection, Seat};
use crate::metrics::{FlowMetrics, Metrics};
use crate::schema::{Request, SchemaSpec};
use crate::seats::{LevelSpec, plan_limits};

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// A FlowSchema together with its priority level.
pub struct Class {
    name: String,
    spec: SchemaSpec,
    level: Arc<Level>,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
    metrics: OnceLock<Arc<FlowMetrics>>,
}

impl Class {
    /// The FlowSchema's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Adds the response headers that tell a client how its request was classified.
    pub fn add_headers(&self, headers: &mut HeaderMap) {
        headers.insert(SCHEMA_UID, self.schema_uid.clone());
        headers.insert(LEVEL_UID, self.level_uid.clone());
    }
}

#[derive(Default)]
struct Configuration {
    /// In matching order.
    classes: Vec<Arc<Class>>,
    levels: BTreeMap<String, Arc<Level>>,
}

/// Priority and fairness for one API server.
pub struct Dispatcher {
    server_seats: usize,
    configuration: RwLock<Configuration>,
    metrics: Metrics,
    contention: Notify,
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn uid(object: &Value) -> HeaderValue {
    let uid = object["metadata"]["uid"]
        .as_str()
        .and_then(|uid| uid.parse().ok());
    uid.unwrap_or(HeaderValue::from_static(""))
}

impl Dispatcher {
    pub fn new(server_seats: usize, registry: &Registry) -> Self {
        Self {
            server_seats: server_seats.min(u32::MAX as usize),
            configuration: RwLock::default(),
            metrics: Metrics::new(registry),
            contention: Notify::new(),
        }
    }

    /// Replaces the FlowSchemas and PriorityLevelConfigurations. A schema whose level is missing is skipped.
    /// Requests that wait in a removed level are still served.
    pub fn configure(&self, schemas: &[Arc<Value>], levels: &[Arc<Value>]) {
        let objects: BTreeMap<&str, (&Value, LevelSpec)> = levels
            .iter()
            .map(|level| (name(level), (&**level, LevelSpec::read(&level["spec"]))))
            .collect();
        let all_shares = objects.values().map(|(_, spec)| spec.shares).sum();
        let mut configuration = self.configuration.write();
        let mut previous = std::mem::take(&mut configuration.levels);
        for (&name, (_, spec)) in &objects {
            let level = previous.remove(name).unwrap_or_default();
            let bounds = spec.bounds(self.server_seats, all_shares);
            level.configure(*spec, bounds);
            self.metrics.set_limits(name, bounds, bounds.nominal);
            configuration.levels.insert(name.to_owned(), level);
        }
        previous.keys().for_each(|name| self.metrics.remove_limits(name));
        let classes = schemas.iter().filter_map(|schema| {
            let spec = SchemaSpec::deserialize(&schema["spec"]).ok()?;
            let level = spec.priority_level_configuration.name.as_str();
            Some(Arc::new(Class {
                name: name(schema).to_owned(),
                level: configuration.levels.get(level)?.clone(),
                schema_uid: uid(schema),
                level_uid: uid(objects.get(level)?.0),
                metrics: OnceLock::new(),
                spec,
            }))
        });
        let mut classes: Vec<_> = classes.collect();
        classes.sort_by_cached_key(|class| (class.spec.matching_precedence, class.name.clone()));
        configuration.classes = classes;
    }

    /// The first matching schema, or else `catch-all`; `None` if that is not configured either.
    pub fn classify(&self, request: &Request<'_>) -> Option<Arc<Class>> {
        let classes = &self.configuration.read().classes;
        let matching = classes.iter().find(|class| class.spec.matches(request));
        matching
            .or_else(|| classes.iter().find(|class| class.name == "catch-all"))
            .cloned()
    }

    /// Waits up to `timeout` for the seats to read `objects` objects. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// The level does not queue, the flow's queues are full, or the wait timed out.
    pub async fn admit(
        &self,
        class: &Class,
        request: &Request<'_>,
        objects: usize,
        timeout: Duration,
    ) -> Result<Seat, Rejection> {
        let level_name = &class.spec.priority_level_configuration.name;
        let metrics = class
            .metrics
            .get_or_init(|| Arc::new(self.metrics.flow(&class.name, level_name)));
        let flow = (&class.name, class.spec.distinguisher(request));
        let flow_hash = || BuildHasherDefault::<DefaultHasher>::new().hash_one(flow);
        let (reason, waited) = match class.level.arrive(objects, flow_hash, metrics) {
            Ok((seat, None)) => return Ok(seat.start(Duration::ZERO)),
            Ok((seat, Some(dispatched))) => {
                self.contention.notify_one();
                let queued = Instant::now();
                match tokio::time::timeout(timeout, dispatched).await {
                    Ok(Ok(())) => return Ok(seat.start(queued.elapsed())),
                    _ => (Rejection::TimeOut, queued.elapsed()),
                }
            }
            Err(reason) => (reason, Duration::ZERO),
        };
        self.contention.notify_one();
        self.metrics.rejected(metrics, reason, waited);
        Err(reason)
    }

    /// Completes once a request has been queued or rejected since the last call.
    pub async fn contended(&self) {
        self.contention.notified().await;
    }

    /// Moves unused seats to the levels that lacked them since the last call, or returns all seats to their owners
    /// if `may_borrow` is false. Returns whether any level now holds borrowed seats.
    pub fn rebalance(&self, may_borrow: bool) -> bool {
        let levels = &self.configuration.read().levels;
        let demands = levels.values().map(|level| level.take_demand());
        let demands: Vec<_> = demands
            .map(|(bounds, demand)| (bounds, if may_borrow { demand } else { 0 }))
            .collect();
        let mut has_borrowed = false;
        for (((name, level), (bounds, _)), limit) in levels.iter().zip(&demands).zip(plan_limits(&demands)) {
            level.set_limit(limit);
            self.metrics.set_limits(name, *bounds, limit);
            has_borrowed |= limit > bounds.nominal;
        }
        has_borrowed
    }
}
