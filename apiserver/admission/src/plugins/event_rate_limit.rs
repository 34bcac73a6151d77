//! EventRateLimit (off by default): how many events the server, a namespace, a user or a source and object may write.

use std::collections::HashMap;

use jiff::Timestamp;
use keelson_machinery::{ObjectReader, Status};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use crate::section::{Error, require, versioned};
use crate::value::str_of;
use crate::{Admission, AdmissionAttributes, Operation};

/// The default `cacheSize`. Beyond it the least recently used bucket is dropped.
const BUCKETS_MAX: usize = 4096;

/// How events are grouped into buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum LimitType {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

/// One limit of the plugin's configuration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limit {
    pub kind: LimitType,
    /// Events per second in the long run.
    pub qps: f64,
    /// Events at once.
    pub burst: f64,
}

/// One entry of `limits` in the configuration file.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LimitSettings {
    #[serde(rename = "type")]
    kind: LimitType,
    qps: u32,
    burst: u32,
    #[serde(default)]
    cache_size: usize,
}

impl LimitSettings {
    pub(crate) fn from_section(section: Value) -> Result<Vec<Self>, Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Section {
            limits: Vec<LimitSettings>,
        }
        let Section { limits } = versioned(
            section,
            &[("eventratelimit.admission.k8s.io/v1alpha1", "Configuration")],
        )?;
        require(!limits.is_empty(), "limits", "must not be empty")?;
        for (index, limit) in limits.iter().enumerate() {
            require(limit.qps > 0, &format!("limits[{index}].qps"), "must be positive")?;
            require(
                limit.burst > 0,
                &format!("limits[{index}].burst"),
                "must be positive",
            )?;
        }
        Ok(limits)
    }
}

/// The fields that select a bucket. Joined, those of different events could be equal.
type Key = Vec<String>;

/// Tokens left, and when they were counted.
type Buckets = HashMap<Key, (f64, Timestamp)>;

/// Token buckets per limit; the time is the request's.
pub struct EventRateLimit {
    /// Each with its cache size.
    limits: Vec<(Limit, usize, Mutex<Buckets>)>,
}

impl EventRateLimit {
    pub fn new(limits: Vec<Limit>) -> Self {
        let limits = limits
            .into_iter()
            .map(|limit| (limit, BUCKETS_MAX, Mutex::default()));
        Self {
            limits: limits.collect(),
        }
    }

    pub(crate) fn with(mut self, settings: &[LimitSettings]) -> Self {
        for &LimitSettings {
            kind,
            qps,
            burst,
            cache_size,
        } in settings
        {
            let limit = Limit {
                kind,
                qps: qps.into(),
                burst: burst.into(),
            };
            let cache_size = if cache_size == 0 { BUCKETS_MAX } else { cache_size };
            self.limits.push((limit, cache_size, Mutex::default()));
        }
        self
    }
}

fn key(kind: LimitType, namespace: &str, user: &str, event: &Value) -> Key {
    match kind {
        LimitType::Server => Key::new(),
        LimitType::Namespace => vec![namespace.to_owned()],
        LimitType::User => vec![user.to_owned()],
        LimitType::SourceAndObject => {
            let object = match event["involvedObject"].is_object() {
                true => &event["involvedObject"],
                false => &event["regarding"],
            };
            let source = &event["source"];
            let parts = [
                &source["component"],
                &source["host"],
                &event["reportingComponent"],
                &object["kind"],
            ];
            let more = [
                &object["namespace"],
                &object["name"],
                &object["uid"],
                &object["apiVersion"],
            ];
            parts
                .into_iter()
                .chain(more)
                .map(|part| str_of(part).to_owned())
                .collect()
        }
    }
}

fn make_room(buckets: &mut Buckets, cache_size: usize, key: &Key) {
    if buckets.len() >= cache_size && !buckets.contains_key(key) {
        let oldest = buckets
            .iter()
            .min_by_key(|(_, (_, used))| *used)
            .map(|(key, _)| key.clone());
        buckets.remove(&oldest.unwrap_or_default());
    }
}

fn take(limit: &Limit, buckets: &mut Buckets, key: Key, now: Timestamp) -> bool {
    let (tokens, since) = buckets.entry(key).or_insert((limit.burst, now));
    let elapsed_s = now.duration_since(*since).as_secs_f64().max(0.0);
    *tokens = (*tokens + elapsed_s * limit.qps).min(limit.burst);
    *since = now.max(*since);
    let granted = *tokens >= 1.0;
    if granted {
        *tokens -= 1.0;
    }
    granted
}

impl Admission for EventRateLimit {
    fn name(&self) -> &'static str {
        "EventRateLimit"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        let write = matches!(a.operation, Operation::Create | Operation::Update);
        write && !a.dry_run && (a.is("", "events") || a.is("events.k8s.io", "events"))
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        event: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let mut reached = Vec::new();
        for (limit, cache_size, buckets) in &self.limits {
            let (key, mut buckets) = (key(limit.kind, a.namespace, &a.user.name, event), buckets.lock());
            make_room(&mut buckets, *cache_size, &key);
            if !take(limit, &mut buckets, key.clone(), a.now) {
                let key = key.concat();
                reached.push(format!("limit reached on type {:?} for key {key}", limit.kind));
            }
        }
        let message = match &reached[..] {
            [] => return Ok(()),
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        // No Retry-After: clients should drop the event, not send it again.
        Err(Status::new(
            429,
            "TooManyRequests",
            format!("Too many requests: {message}"),
            Value::Null,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_drops_only_the_oldest_bucket() {
        let mut buckets = Buckets::from([
            (vec!["old".to_owned()], (0.0, Timestamp::MIN)),
            (vec!["recent".to_owned()], (0.0, Timestamp::MAX)),
        ]);
        make_room(&mut buckets, 2, &Key::new());
        assert_eq!(Vec::from_iter(buckets.keys().flatten()), ["recent"]);
    }

    #[test]
    fn buckets_fill_with_time() {
        let limit = Limit {
            kind: LimitType::Server,
            qps: 1.0,
            burst: 2.0,
        };
        let mut buckets = Buckets::new();
        let at = |second| Timestamp::from_second(second).unwrap();
        let answers =
            [0, 0, 0, 1, 1, 9, 9, 9].map(|second| take(&limit, &mut buckets, Key::new(), at(second)));
        assert_eq!(answers, [true, true, false, true, false, true, true, false]);
    }

    #[test]
    fn objects_with_the_same_joined_name_have_their_own_buckets() {
        let [one, two] = [("a", "bc"), ("ab", "c")].map(|(namespace, name)| {
            let event = serde_json::json!({"involvedObject": {"namespace": namespace, "name": name}});
            key(LimitType::SourceAndObject, namespace, "", &event)
        });
        assert_ne!(one, two);
    }
}
