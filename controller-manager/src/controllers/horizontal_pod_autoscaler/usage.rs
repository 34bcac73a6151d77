//! Computes replicas from per-pod metrics.
//!
//! Pods without metrics dampen a change: they count as fully used on scale-down and as idle on scale-up. If that
//! cancels or reverses the change, the scale stays.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{MetricTarget, MetricValueStatus};
use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_machinery::quantity::Quantity;
use keelson_rules::resources::{PodResources, is_pod_level};

use super::error::MetricError;
use crate::pod_cache::CachedPod;

/// For this long after a pod's start, its CPU samples count only if they were taken while it was ready.
const CPU_INITIALIZATION_S: i64 = 300;
/// A pod whose Ready condition last changed within this time of its start has never been ready.
const INITIAL_READINESS_S: i64 = 30;

/// One pod's usage.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Thousandths of the resource's unit.
    pub milli: i64,
    /// When it was taken.
    pub at: Timestamp,
    /// The sampling window.
    pub window_s: i64,
}

/// The resource a metric is about.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// "cpu" or "memory"; empty for a custom metric.
    pub resource: &'a str,
    /// One container of each pod, or all for `None`.
    pub container: Option<&'a str>,
}

/// The target usage per pod.
#[derive(Clone, Copy, Debug, PartialEq)]
enum UsageTarget {
    /// Percent of what it requests.
    Utilization(i64),
    /// Thousandths of the unit.
    Average(i64),
}

/// The proposed replica count and the current value.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub replicas: i32,
    pub current: MetricValueStatus,
}

type ValuesByPod<'a> = BTreeMap<&'a str, i64>;

/// Pods grouped by whether their samples count.
#[derive(Default)]
struct Groups<'a> {
    ready: usize,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
    values: ValuesByPod<'a>,
}

fn name_of(pod: &CachedPod) -> &str {
    pod.identity.name.as_deref().unwrap_or_default()
}

fn group<'a>(
    pods: &'a [Arc<CachedPod>],
    samples: &'a BTreeMap<String, Sample>,
    resource: &str,
    now: Timestamp,
) -> Groups<'a> {
    let mut groups = Groups::default();
    // As upstream does, keep the samples of pods that are not in the list.
    groups
        .values
        .extend(samples.iter().map(|(name, sample)| (name.as_str(), sample.milli)));
    for pod in pods {
        let name = name_of(pod);
        groups.values.remove(name);
        let phase = crate::pods::phase(pod);
        if pod.identity.deletion_timestamp.is_some() || phase == "Failed" {
            continue;
        }
        match samples.get(name) {
            _ if phase == "Pending" => groups.unready.push(name),
            None => groups.missing.push(name),
            Some(sample) if resource == "cpu" && is_starting(pod, sample, now) => groups.unready.push(name),
            Some(sample) => {
                groups.ready += 1;
                groups.values.insert(name, sample.milli);
            }
        }
    }
    groups
}

/// Whether a pod's CPU sample reflects its startup and must be ignored.
fn is_starting(pod: &CachedPod, sample: &Sample, now: Timestamp) -> bool {
    let (Some(started), Some(ready)) = (&pod.start_time, crate::pods::condition(pod, "Ready")) else {
        return true;
    };
    let (started_s, is_ready) = (started.0.as_second(), ready.status != "False");
    let changed_s = ready
        .last_transition_time
        .as_ref()
        .map_or(0, |time| time.0.as_second());
    if started_s + CPU_INITIALIZATION_S > now.as_second() {
        !is_ready || sample.at.as_second() < changed_s + sample.window_s
    } else {
        !is_ready && started_s + INITIAL_READINESS_S > changed_s
    }
}

/// What a pod requests of the subject, in thousandths. Pod-level requests count unless the subject is one container.
fn request(pod: &CachedPod, subject: Subject<'_>) -> Result<i64, MetricError> {
    let has_pod_level_requests = |spec: &&PodSpec| {
        let requests = spec
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        requests.is_some_and(|requests| requests.keys().any(|name| is_pod_level(name)))
    };
    match Some(pod.spec.decoded()).filter(has_pod_level_requests) {
        Some(spec) if subject.container.is_none() => PodResources::from_spec(spec)
            .requests()
            .get(subject.resource)
            .map(Quantity::milli_value)
            .ok_or_else(|| MetricError::NoPodRequest {
                resource: subject.resource.to_owned(),
                pod: name_of(pod).to_owned(),
            }),
        _ => container_requests(pod, subject),
    }
}

fn container_requests(pod: &CachedPod, subject: Subject<'_>) -> Result<i64, MetricError> {
    let spec = pod.spec.decoded();
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let counted = |container: &&Container| subject.container.is_none_or(|only| only == container.name);
    let mut sum = 0_i64;
    let mut found = false;
    for container in spec.containers.iter().chain(sidecars).filter(counted) {
        let requests = container
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        let quantity = requests.and_then(|requests| requests.get(subject.resource));
        let quantity = quantity
            .and_then(|quantity| Quantity::parse(&quantity.0).ok())
            .ok_or_else(|| MetricError::NoContainerRequest {
                resource: subject.resource.to_owned(),
                container: container.name.clone(),
                pod: name_of(pod).to_owned(),
            })?;
        sum = sum.saturating_add(quantity.milli_value());
        found = true;
    }
    match subject.container {
        Some(container) if !found => Err(MetricError::NoContainer {
            container: container.to_owned(),
            pod: name_of(pod).to_owned(),
        }),
        _ => Ok(sum),
    }
}

impl UsageTarget {
    fn of(target: &MetricTarget) -> Result<Self, MetricError> {
        let average = target.average_value.as_ref();
        let average = average.and_then(|value| Quantity::parse(&value.0).ok());
        match (average, target.average_utilization) {
            (Some(value), _) if value.sign() > 0 => Ok(Self::Average(value.milli_value())),
            (_, Some(percent)) if percent > 0 => Ok(Self::Utilization(percent.into())),
            _ => Err(MetricError::NoUsageTarget),
        }
    }

    /// The ratio of usage to target, the average usage, and the utilization in percent. A utilization counts only
    /// pods whose requests are known.
    fn ratio(
        self,
        values: &ValuesByPod<'_>,
        requests: &ValuesByPod<'_>,
    ) -> Result<(f64, i64, Option<i32>), MetricError> {
        let counted = values
            .iter()
            .filter(|(name, _)| matches!(self, Self::Average(_)) || requests.contains_key(*name));
        let (total, count) = counted.fold((0_i64, 0), |(total, count), (_, value)| {
            (total.saturating_add(*value), count + 1)
        });
        let average = total / i64::max(count, 1);
        match self {
            Self::Average(target_value) => Ok((average as f64 / target_value as f64, average, None)),
            Self::Utilization(target_value) => {
                let requested = values
                    .keys()
                    .filter_map(|name| requests.get(name).copied())
                    .fold(0, i64::saturating_add);
                if requested == 0 {
                    return Err(MetricError::NoKnownPods);
                }
                let percent = total.saturating_mul(100) / requested;
                let to_status = i32::try_from(percent).unwrap_or(i32::MAX);
                Ok((percent as f64 / target_value as f64, average, Some(to_status)))
            }
        }
    }

    /// The usage assumed on scale-down for a pod without a sample.
    fn fallback(self, request: i64) -> i64 {
        match self {
            Self::Average(target_value) => target_value,
            Self::Utilization(target_value) => request.saturating_mul(target_value.max(100)) / 100,
        }
    }
}

/// How far a ratio may be below and above 1 without scaling.
pub type Tolerances = (f64, f64);

/// Whether a ratio is within the tolerances.
pub fn is_within(ratio: f64, (below, above): Tolerances) -> bool {
    (1.0 - below..=1.0 + above).contains(&ratio)
}

/// The replica count at which the usage per pod meets `target`.
pub fn propose(
    current: i32,
    subject: Subject<'_>,
    target: &MetricTarget,
    pods: &[Arc<CachedPod>],
    samples: &BTreeMap<String, Sample>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Proposal, MetricError> {
    if pods.is_empty() {
        return Err(MetricError::NoPods);
    }
    let target_value = UsageTarget::of(target)?;
    let groups = group(pods, samples, subject.resource, now);
    if groups.values.is_empty() {
        return Err(MetricError::NoSamples);
    }
    let mut requests = ValuesByPod::new();
    if let UsageTarget::Utilization(_) = target_value {
        for pod in pods {
            requests.insert(name_of(pod), request(pod, subject)?);
        }
    }
    let (ratio, average, percent) = target_value.ratio(&groups.values, &requests)?;
    let replicas = replicas(current, target_value, ratio, groups, &requests, tolerances)?;
    Ok(Proposal {
        replicas,
        current: MetricValueStatus {
            average_utilization: percent,
            average_value: Some(to_quantity(subject.resource, average)),
            value: None,
        },
    })
}

/// Memory is written with a binary suffix where one fits.
pub(super) fn to_quantity(resource: &str, milli: i64) -> ApiQuantity {
    let is_kibibytes = resource == "memory" && milli % (1024 * 1000) == 0;
    let quantity = if is_kibibytes {
        Quantity::from_bytes(milli / 1000)
    } else {
        Quantity::from_milli(milli)
    };
    ApiQuantity(quantity.to_string())
}

fn replicas(
    current: i32,
    target_value: UsageTarget,
    ratio: f64,
    groups: Groups<'_>,
    requests: &ValuesByPod<'_>,
    tolerances: Tolerances,
) -> Result<i32, MetricError> {
    let within = |ratio: f64| is_within(ratio, tolerances);
    let needed = |ratio: f64, pods: usize| (ratio * pods as f64).ceil() as i32;
    let grows = ratio > 1.0;
    if groups.missing.is_empty() && (groups.unready.is_empty() || !grows) {
        return Ok(if within(ratio) {
            current
        } else {
            needed(ratio, groups.ready)
        });
    }
    let mut values = groups.values;
    for name in groups.missing {
        let assumed = match grows {
            true => 0,
            false => target_value.fallback(requests.get(name).copied().unwrap_or(0)),
        };
        values.insert(name, assumed);
    }
    if grows {
        values.extend(groups.unready.into_iter().map(|name| (name, 0)));
    }
    let (dampened, ..) = target_value.ratio(&values, requests)?;
    let turned = (dampened > 1.0) != grows;
    let replicas = needed(dampened, values.len());
    let contrary = (dampened < 1.0 && replicas > current) || (dampened > 1.0 && replicas < current);
    Ok(if within(dampened) || turned || contrary {
        current
    } else {
        replicas
    })
}
