//! Computes replicas from per-pod metrics.
//!
//! Pods without metrics dampen a change: they count as fully used on scale-down and as idle on scale-up. If that
//! cancels or reverses the change, the scale stays.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{MetricTarget, MetricValueStatus};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_machinery::quantity::Quantity;
use keelson_rules::resources::{PodResources, is_pod_level};

/// A pod's figures count from this long after its start on, or once it was ready (`--horizontal-pod-autoscaler-cpu-
/// initialization-period`).
const CPU_INITIALIZATION_S: i64 = 300;
/// Within this long after its start a pod that is not ready was never ready.
const INITIAL_READINESS_S: i64 = 30;

/// What a pod used.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Thousandths of the resource's unit.
    pub milli: i64,
    /// When it was taken.
    pub at: Timestamp,
    /// Over how long.
    pub window_s: i64,
}

/// The resource a metric is about.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// "cpu", "memory"; empty for what is no resource.
    pub resource: &'a str,
    /// One container of each pod; all where absent.
    pub container: Option<&'a str>,
}

/// What use each pod shall have.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Goal {
    /// Percent of what it requests.
    Utilization(i64),
    /// Thousandths of the unit.
    Average(i64),
}

/// The number of pods, and what was found.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub replicas: i32,
    pub current: MetricValueStatus,
}

type Figures<'a> = BTreeMap<&'a str, i64>;

/// Pods by what their figures are worth.
#[derive(Default)]
struct Groups<'a> {
    ready: usize,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
    figures: Figures<'a>,
}

fn name_of(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

fn group<'a>(
    pods: &'a [Arc<Pod>],
    samples: &BTreeMap<String, Sample>,
    resource: &str,
    now: Timestamp,
) -> Groups<'a> {
    let mut groups = Groups::default();
    for pod in pods {
        let (name, status) = (name_of(pod), pod.status.as_ref());
        let phase = status.and_then(|status| status.phase.as_deref());
        if pod.metadata.deletion_timestamp.is_some() || phase == Some("Failed") {
            continue;
        }
        match samples.get(name) {
            _ if phase == Some("Pending") => groups.unready.push(name),
            None => groups.missing.push(name),
            Some(sample) if resource == "cpu" && is_starting(pod, sample, now) => groups.unready.push(name),
            Some(sample) => {
                groups.ready += 1;
                groups.figures.insert(name, sample.milli);
            }
        }
    }
    groups
}

/// Whether a pod's use of CPU says how it starts, not how it works.
fn is_starting(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let status = pod.status.as_ref();
    let started = status.and_then(|status| status.start_time.as_ref());
    let conditions = status.and_then(|status| status.conditions.as_ref());
    let ready = conditions.and_then(|all| all.iter().find(|condition| condition.type_ == "Ready"));
    let (Some(started), Some(ready)) = (started, ready) else {
        return true;
    };
    let (started_s, is_ready) = (started.0.as_second(), ready.status == "True");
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
fn request(pod: &Pod, subject: Subject<'_>) -> Result<i64, String> {
    let has_pod_level_requests = |spec: &&PodSpec| {
        let requests = spec
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        requests.is_some_and(|requests| requests.keys().any(|name| is_pod_level(name)))
    };
    match pod.spec.as_ref().filter(has_pod_level_requests) {
        Some(spec) if subject.container.is_none() => PodResources::from_spec(spec)
            .requests()
            .get(subject.resource)
            .map(Quantity::milli_value)
            .ok_or_else(|| {
                format!(
                    "missing pod-level request for {} in Pod {}",
                    subject.resource,
                    name_of(pod)
                )
            }),
        _ => container_requests(pod, subject),
    }
}

fn container_requests(pod: &Pod, subject: Subject<'_>) -> Result<i64, String> {
    let spec = pod.spec.as_ref();
    let sidecars = spec
        .and_then(|spec| spec.init_containers.as_ref())
        .into_iter()
        .flatten();
    let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let containers = spec.map(|spec| spec.containers.iter()).into_iter().flatten();
    let counted = |container: &&Container| subject.container.is_none_or(|only| only == container.name);
    let mut sum = 0;
    let mut found = false;
    for container in containers.chain(sidecars).filter(counted) {
        let requests = container
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        let quantity = requests.and_then(|requests| requests.get(subject.resource));
        let quantity = quantity
            .and_then(|quantity| Quantity::parse(&quantity.0).ok())
            .ok_or_else(|| {
                format!(
                    "missing request for {} in container {} of Pod {}",
                    subject.resource,
                    container.name,
                    name_of(pod)
                )
            })?;
        sum += quantity.milli_value();
        found = true;
    }
    match subject.container {
        Some(container) if !found => Err(format!("container {container} not found in Pod {}", name_of(pod))),
        _ => Ok(sum),
    }
}

impl Goal {
    fn of(target: &MetricTarget) -> Result<Self, String> {
        let average = target.average_value.as_ref();
        let average = average.and_then(|value| Quantity::parse(&value.0).ok());
        match (average, target.average_utilization) {
            (Some(value), _) if value.sign() > 0 => Ok(Self::Average(value.milli_value())),
            (_, Some(percent)) if percent > 0 => Ok(Self::Utilization(percent.into())),
            _ => Err("invalid resource metric source: neither an average utilization target nor an average value (usage) target was set".to_owned()),
        }
    }

    /// How far the use is from the goal, and the use in percent; 1 is on it.
    fn ratio(self, figures: &Figures<'_>, requests: &Figures<'_>) -> Result<(f64, Option<i32>), String> {
        let total: i64 = figures.values().sum();
        match self {
            Self::Average(goal) => {
                let average = total / i64::try_from(figures.len()).unwrap_or(i64::MAX).max(1);
                Ok((average as f64 / goal as f64, None))
            }
            Self::Utilization(goal) => {
                let requested: i64 = figures.keys().filter_map(|name| requests.get(name)).sum();
                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                let percent = total.saturating_mul(100) / requested;
                let shown = i32::try_from(percent).unwrap_or(i32::MAX);
                Ok((percent as f64 / goal as f64, Some(shown)))
            }
        }
    }

    /// The use assumed of a pod that is not measured, when there would be fewer pods.
    fn fallback(self, request: i64) -> i64 {
        match self {
            Self::Average(goal) => goal,
            Self::Utilization(goal) => request.saturating_mul(goal.max(100)) / 100,
        }
    }
}

/// How far from 1 a ratio may be without a change: below, above.
pub type Tolerances = (f64, f64);

/// Whether a ratio asks for no change.
pub fn is_within(ratio: f64, (below, above): Tolerances) -> bool {
    (1.0 - below..=1.0 + above).contains(&ratio)
}

/// The number of pods at which each has the use that `target` says.
pub fn propose(
    current: i32,
    subject: Subject<'_>,
    target: &MetricTarget,
    pods: &[Arc<Pod>],
    samples: &BTreeMap<String, Sample>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Proposal, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let goal = Goal::of(target)?;
    let groups = group(pods, samples, subject.resource, now);
    if groups.figures.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let mut requests = Figures::new();
    if let Goal::Utilization(_) = goal {
        for pod in pods {
            requests.insert(name_of(pod), request(pod, subject)?);
        }
    }
    let (ratio, percent) = goal.ratio(&groups.figures, &requests)?;
    let count = i64::try_from(groups.figures.len()).unwrap_or(i64::MAX);
    let average = groups.figures.values().sum::<i64>() / count;
    let replicas = replicas(current, goal, ratio, groups, &requests, tolerances)?;
    Ok(Proposal {
        replicas,
        current: MetricValueStatus {
            average_utilization: percent,
            average_value: Some(ApiQuantity(Quantity::from_milli(average).to_string())),
            value: None,
        },
    })
}

fn replicas(
    current: i32,
    goal: Goal,
    ratio: f64,
    groups: Groups<'_>,
    requests: &Figures<'_>,
    tolerances: Tolerances,
) -> Result<i32, String> {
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
    let mut figures = groups.figures;
    for name in groups.missing {
        let assumed = match grows {
            true => 0,
            false => goal.fallback(requests.get(name).copied().unwrap_or(0)),
        };
        figures.insert(name, assumed);
    }
    if grows {
        figures.extend(groups.unready.into_iter().map(|name| (name, 0)));
    }
    let (dampened, _) = goal.ratio(&figures, requests)?;
    let turned = (dampened > 1.0) != grows;
    let replicas = needed(dampened, figures.len());
    let contrary = (dampened < 1.0 && replicas > current) || (dampened > 1.0 && replicas < current);
    Ok(if within(dampened) || turned || contrary {
        current
    } else {
        replicas
    })
}
