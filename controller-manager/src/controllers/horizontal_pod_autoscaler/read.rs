//! Fetches each metric of an autoscaler and computes its replica proposal.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricSource, HorizontalPodAutoscalerSpec, MetricSpec, ObjectMetricSource,
};
use kube::Client;

use super::error::{FetchError, MetricError};
use super::metrics_api::{self, PodMetrics};
use super::reading::{self, Reading};
use super::totals;
use super::usage::{Proposal, Subject, Tolerances, propose};
use crate::pod_cache::CachedPod;
use crate::pods;
use crate::selector_text::selector_text;

/// The most metrics that are read for one autoscaler. Each can take several requests and a pass over its pods.
const METRICS_MAX: usize = 100;

/// The state of the scale target.
pub struct ScaleTarget<'a> {
    pub namespace: &'a str,
    pub selector: &'a str,
    pub pods: Vec<Arc<CachedPod>>,
    /// `spec.replicas` and `status.replicas`.
    pub replicas: (i32, i32),
    pub tolerances: Tolerances,
    pub now: Timestamp,
}

impl ScaleTarget<'_> {
    fn shared(&self) -> totals::Pods {
        let is_ready = |pod: &&Arc<CachedPod>| pods::phase(pod) == "Running" && pods::is_ready(pod);
        totals::Pods {
            desired_by_spec: self.replicas.0,
            counted: self.replicas.1,
            ready: (!self.pods.is_empty()).then(|| self.pods.iter().filter(is_ready).count()),
        }
    }
}

/// The proposal of each metric.
pub async fn all(
    client: &Client,
    spec: &HorizontalPodAutoscalerSpec,
    scale_target: &ScaleTarget<'_>,
) -> Vec<Reading> {
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    // One response holds all resources.
    let resources = match metrics.iter().any(|metric| reading::subject(metric).is_some()) {
        true => metrics_api::resources(client, scale_target.namespace, scale_target.selector).await,
        false => Ok(Vec::new()),
    };
    let mut readings = Vec::new();
    for metric in metrics.iter().take(METRICS_MAX) {
        readings.push(Reading::of(
            metric,
            proposal(client, metric, &resources, scale_target).await,
        ));
    }
    // As after any failed metric, the target can still grow, but not shrink.
    let unread = metrics.get(METRICS_MAX);
    readings.extend(unread.map(|metric| Reading::of(metric, Err(MetricError::TooMany(METRICS_MAX)))));
    readings
}

async fn proposal(
    client: &Client,
    metric: &MetricSpec,
    resources: &Result<Vec<PodMetrics>, FetchError>,
    scale_target: &ScaleTarget<'_>,
) -> Result<Proposal, MetricError> {
    let use_of = |subject, target, samples| {
        propose(
            scale_target.replicas.0,
            subject,
            target,
            &scale_target.pods,
            &samples,
            scale_target.tolerances,
            scale_target.now,
        )
    };
    if let Some((subject, target)) = reading::subject(metric) {
        let what = if target.average_value.is_some() {
            "usage"
        } else {
            "utilization"
        };
        let found = resources.as_ref().map_err(|error| {
            MetricError::Fetch(
                format!("metrics for resource {}", subject.resource),
                error.clone(),
            )
        });
        let samples = |all: &Vec<PodMetrics>| all.iter().filter_map(|one| one.sample(subject)).collect();
        let found = found.and_then(|all| use_of(subject, target, samples(all)));
        found.map_err(|error| MetricError::Resource(subject.resource.to_owned(), what, Box::new(error)))
    } else if let Some(source) = &metric.pods {
        let samples = metrics_api::pods(
            client,
            scale_target.namespace,
            scale_target.selector,
            &source.metric,
        )
        .await;
        let samples =
            samples.map_err(|error| MetricError::Fetch(format!("metric {}", source.metric.name), error))?;
        let subject = Subject {
            resource: "",
            container: None,
        };
        use_of(subject, &source.target, samples)
    } else if let Some(source) = &metric.object {
        of_object(client, source, scale_target).await
    } else if let Some(source) = &metric.external {
        of_external(client, source, scale_target).await
    } else {
        Err(MetricError::UnknownType(metric.type_.clone()))
    }
}

async fn of_object(
    client: &Client,
    source: &ObjectMetricSource,
    scale_target: &ScaleTarget<'_>,
) -> Result<Proposal, MetricError> {
    let (object, metric, namespace) = (&source.described_object, &source.metric, scale_target.namespace);
    let value = metrics_api::object(client, namespace, object, metric).await;
    // Upstream's order of words, which users search for.
    let value = value.map_err(|error| {
        let (metric, kind, name) = (&metric.name, &object.kind, &object.name);
        MetricError::FetchOfObject(format!("{metric}: {kind} on {namespace} {name}"), error)
    })?;
    totals::propose(
        "object",
        value,
        &reading::object_target(source),
        scale_target.shared(),
        scale_target.tolerances,
    )
}

async fn of_external(
    client: &Client,
    source: &ExternalMetricSource,
    scale_target: &ScaleTarget<'_>,
) -> Result<Proposal, MetricError> {
    let (metric, namespace) = (&source.metric, scale_target.namespace);
    let value = metrics_api::external(client, namespace, metric).await;
    let value = value.map_err(|error| {
        let selector = selector_text(metric.selector.as_ref());
        let what = format!("external metric {namespace}/{}/{selector}", metric.name);
        MetricError::Fetch(what, error)
    })?;
    totals::propose(
        "external",
        value,
        &source.target,
        scale_target.shared(),
        scale_target.tolerances,
    )
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// The responses of the three metrics APIs, by path and query.
    fn answer(desired_by_spec: &str) -> Option<Value> {
        let metric = |name: &str, value: &str| {
            let at = "2030-01-01T00:00:00Z";
            json!({"describedObject": {"name": name}, "metric": {"name": "m"}, "timestamp": at, "value": value})
        };
        Some(match desired_by_spec {
            "/apis/custom.metrics.k8s.io?" => {
                let version = |version: &str| {
                    json!({"groupVersion": format!("custom.metrics.k8s.io/{version}"),
                        "version": version})
                };
                let versions = [version("v1beta2"), version("v1beta1")];
                json!({"name": "custom.metrics.k8s.io", "versions": versions, "preferredVersion": version("v1beta1")})
            }
            "/apis/custom.metrics.k8s.io/v1beta1/namespaces/ns/pods/*/requests?labelSelector=app%3Dweb" => {
                json!({"items": [metric("a", "30"), metric("b", "30")]})
            }
            "/apis/custom.metrics.k8s.io/v1beta1/namespaces/ns/ingresses.networking.k8s.io/main/hits?metricLabelSelector=verb%3DGET" =>
            {
                json!({"items": [metric("main", "2k")]})
            }
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/queue?labelSelector=topic%3Din" => {
                json!({"items": [{"value": "20"}, {"value": "21"}]})
            }
            "/api?" => json!({"kind": "APIGroupDiscoveryList", "items": []}),
            "/apis?" => {
                let resource = json!({"resource": "ingresses", "scope": "Namespaced",
                    "responseKind": {"kind": "Ingress"}});
                json!({"kind": "APIGroupDiscoveryList", "items": [{"metadata": {"name": "networking.k8s.io"},
                       "versions": [{"version": "v1", "resources": [resource]}]}]})
            }
            _ => return None,
        })
    }

    fn client() -> Client {
        let serve = |request: Request<Body>| async move {
            let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
            let (code, body) = match answer(&format!("{path}?{query}")) {
                Some(body) => (200, body),
                None => (
                    404,
                    json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound",
                                     "message": "the server could not find the requested resource"}),
                ),
            };
            let response = Response::builder()
                .status(code)
                .body(Body::from(body.to_string().into_bytes()));
            Ok::<_, Infallible>(response.unwrap())
        };
        Client::new(tower::service_fn(serve), "default")
    }

    async fn readings(metrics: Value) -> Vec<Reading> {
        let pod = |name: &str| {
            let ready = json!({"type": "Ready", "status": "True"});
            let status = json!({"phase": "Running", "conditions": [ready]});
            Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap())
        };
        let scale_target = ScaleTarget {
            namespace: "ns",
            selector: "app=web",
            pods: vec![pod("a"), pod("b")],
            replicas: (2, 2),
            tolerances: (0.1, 0.1),
            now: Timestamp::UNIX_EPOCH,
        };
        let target = json!({"kind": "Deployment", "name": "web"});
        let spec = json!({"maxReplicas": 9, "scaleTargetRef": target, "metrics": metrics});
        all(&client(), &serde_json::from_value(spec).unwrap(), &scale_target).await
    }

    #[tokio::test]
    async fn every_kind_of_metric_is_read_and_named() {
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "main"});
        let found = readings(json!([
            {"type": "Pods", "pods": {"metric": {"name": "requests"},
                "target": {"type": "AverageValue", "averageValue": "20"}}},
            {"type": "Object", "object": {"describedObject": ingress,
                "metric": {"name": "hits", "selector": {"matchLabels": {"verb": "GET"}}},
                "target": {"type": "Value", "value": "1k"}}},
            {"type": "External", "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"topic": "in"}}},
                "target": {"type": "AverageValue", "averageValue": "10"}}},
        ]))
        .await;
        let conditions = |reading: &Reading| (reading.name.clone(), reading.result.as_ref().ok().copied());
        let conditions: Vec<_> = found.iter().map(conditions).collect();
        let queue = "external metric queue(&LabelSelector{MatchLabels:map[string]string{topic: in,},\
                     MatchExpressions:[]LabelSelectorRequirement{},})";
        let expected = [
            ("pods metric requests", 3),
            ("Ingress metric hits", 4),
            (queue, 5),
        ];
        assert_eq!(
            conditions,
            expected.map(|(name, replicas)| (name.to_owned(), Some(replicas)))
        );
        let to_status = serde_json::to_value(found[2].status.as_ref().unwrap()).unwrap();
        assert_eq!(
            to_status["external"]["current"],
            json!({"averageValue": "20500m"})
        );
        assert_eq!(to_status["external"]["metric"]["name"], "queue");
    }

    #[tokio::test]
    async fn type_selects_the_target_of_an_object_metric() {
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "main"});
        let hits = json!({"name": "hits", "selector": {"matchLabels": {"verb": "GET"}}});
        for (type_, expected) in [
            ("Value", Some(4)),
            ("AverageValue", Some(1)),
            ("Utilization", None),
        ] {
            let target = json!({"type": type_, "value": "1k", "averageValue": "2k"});
            let source = json!({"describedObject": ingress, "metric": hits, "target": target});
            let found = readings(json!([{"type": "Object", "object": source}])).await;
            assert_eq!(found[0].result.as_ref().ok().copied(), expected, "{type_}");
        }
    }

    #[tokio::test]
    async fn metric_errors_match_upstream() {
        let value = || json!({"type": "Value", "value": "1"});
        let found = readings(json!([
            {"type": "External", "external": {"metric": {"name": "none"}, "target": value()}},
            {"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "s", "apiVersion": "v1"},
                "metric": {"name": "m"}, "target": value()}},
            {"type": "Pods", "pods": {"metric": {"name": "none"},
                "target": {"type": "AverageValue", "averageValue": "20"}}},
            {"type": "Resource", "resource": {"name": "cpu",
                "target": {"type": "Utilization", "averageUtilization": 50}}},
        ]))
        .await;
        let failures: Vec<_> = found
            .into_iter()
            .map(|reading| reading.result.unwrap_err())
            .collect();
        let missing = "the server could not find the requested resource";
        assert_eq!(failures[0].reason, "FailedGetExternalMetric");
        assert_eq!(
            failures[0].message,
            format!(
                "unable to get external metric ns/none/nil: unable to fetch metrics from external metrics \
                 API: {missing}"
            )
        );
        assert!(failures[0].prefixed_message.starts_with(
            "failed to get none external metric value: failed to get external metric none: unable"
        ));
        assert_eq!(failures[1].reason, "FailedGetObjectMetric");
        assert!(
            failures[1]
                .message
                .starts_with("unable to get metric m: Service on ns s/unable to"),
            "{:?}",
            failures[1]
        );
        assert_eq!(failures[2].reason, "FailedGetPodsMetric");
        assert_eq!(failures[3].reason, "FailedGetResourceMetric");
        assert!(
            failures[3]
                .message
                .starts_with("failed to get cpu utilization: unable to get metrics for resource cpu: unable")
        );
    }
}
