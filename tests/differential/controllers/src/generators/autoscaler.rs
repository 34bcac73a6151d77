//! HorizontalPodAutoscalers. The target has no controller, so its pods stay the same while it is scaled.

use serde_json::{Value, json};

use super::Script;
use super::objects::{named_pod, patch_spec, pod, push};
use super::random::Random;
use crate::case::{Operation, PodAction};

const KIND: &str = "HorizontalPodAutoscaler";
const SAMPLE_TIME: &str = "2100-01-01T00:00:00Z";

#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// CPU and memory, which share one response.
    Resources,
    Pods,
    Object,
    External,
}

pub fn generate(script: &mut Script) {
    let case = script.case.name.clone();
    let pods = script.random.between(1, 4);
    for index in 0..pods {
        prepare_pod(script, index);
    }
    let target = json!({
        "metadata": {"name": "web"},
        "spec": {"replicas": pods},
        "status": {"replicas": pods, "selector": "app=web"},
    });
    script.prepare(Operation::create("Widget", target));
    let random = &mut script.random;
    let metrics: Vec<(Source, Value)> = (0..random.pick(&[1, 1, 2])).map(|_| metric(random)).collect();
    let spec = json!({
        "scaleTargetRef": {"apiVersion": "example.com/v1", "kind": "Widget", "name": "web"},
        "minReplicas": random.between(1, 2),
        "maxReplicas": random.between(3, 9),
        "metrics": metrics.iter().map(|(_, metric)| metric.clone()).collect::<Value>(),
        "behavior": if random.chance(65) { json!({"scaleUp": rules(random),
            "scaleDown": rules(random)}) } else { Value::Null },
    });
    let mut first: Vec<_> = metrics
        .iter()
        .map(|(source, _)| samples(&case, *source, pods, random))
        .collect();
    first.push(Operation::create(
        KIND,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    ));
    script.step(first);
    script.fill(0, |random| match random.below(15) {
        0 => patch_spec(KIND, json!({"maxReplicas": random.between(2, 12)})),
        1 => patch_spec("Widget", json!({"replicas": random.pick(&[0, 1, 1, 5, 5, 14])})),
        2..=3 => {
            let failed = PodAction::Exit {
                code: 1,
                disrupted: false,
            };
            let action = random.pick(&[PodAction::Unready { restarts: 0 }, PodAction::Delete, failed]);
            named_pod(&format!("pod-{}", random.between(0, pods - 1)), action)
        }
        _ => {
            let (source, _) = random.pick(&metrics);
            vec![samples(&case, source, pods, random)]
        }
    });
}

/// An autoscaler that follows a queue to zero replicas and back.
pub fn to_zero(script: &mut Script) {
    let path = format!(
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/{}/queue",
        script.case.name
    );
    let length = |value: &str| Operation::Metrics {
        path: path.clone(),
        response: json!({
            "apiVersion": "external.metrics.k8s.io/v1beta1", "kind": "ExternalMetricValueList", "metadata": {},
            "items": [{"metricName": "queue", "timestamp": SAMPLE_TIME, "value": value}],
        }),
    };
    let status = json!({"replicas": 1, "selector": "app=web"});
    let target = json!({"metadata": {"name": "web"}, "spec": {"replicas": 1}, "status": status});
    script.prepare(Operation::create("Widget", target));
    let metric =
        json!({"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "5"}});
    let spec = json!({
        "scaleTargetRef": {"apiVersion": "example.com/v1", "kind": "Widget", "name": "web"},
        "minReplicas": 0,
        "maxReplicas": 3,
        "metrics": [{"type": "External", "external": metric}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
    });
    let autoscaler = Operation::create(KIND, json!({"metadata": {"name": "sleeper"}, "spec": spec}));
    script.step(vec![length("5"), autoscaler]);
    script.step(vec![length("0")]);
    script.step(vec![length("10")]);
    script.step(vec![length("0")]);
    script.fill(0, |_| Vec::new());
}

fn prepare_pod(script: &mut Script, index: i64) {
    let random = &mut script.random;
    let name = format!("pod-{index}");
    let mut pod = pod(&name);
    let requests = |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "100Mi"}});
    pod["spec"]["containers"][0]["resources"] = requests(random.pick(&["100m", "200m"]));
    let side = json!({"name": "side", "image": "side", "resources": random.maybe(97, requests("50m"))});
    if random.chance(30) {
        pod["spec"]["initContainers"] = json!([side]);
        pod["spec"]["initContainers"][0]["restartPolicy"] = "Always".into();
    } else {
        push(&mut pod["spec"]["containers"], side);
    }
    pod["spec"]["resources"] = random.maybe(15, json!({"requests": {"cpu": "400m", "memory": "300Mi"}}));
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2000-01-01T00:00:00Z"});
    let status =
        json!({"status": {"phase": "Running", "startTime": "1980-01-01T00:00:00Z", "conditions": [ready]}});
    let starts = random.chance(85);
    script.prepare(Operation::create("Pod", pod));
    if starts {
        script.prepare(Operation::patch("Pod", &format!("{name}/status"), status));
    }
}

fn metric(random: &mut Random) -> (Source, Value) {
    let utilization = json!({"type": "Utilization", "averageUtilization": random.pick(&[50, 80])});
    let average = |value: &str| json!({"type": "AverageValue", "averageValue": value});
    let total = random.one_of(json!([{"type": "Value", "value": "10"}, average("5")]));
    let service = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
    let queue =
        json!({"name": "queue", "selector": random.maybe(50, json!({"matchLabels": {"topic": "a"}}))});
    let resource = |name: &str, target: &Value| {
        json!({"type": "Resource",
            "resource": {"name": name, "target": target}})
    };
    let container = json!({"name": "cpu", "container": "main", "target": utilization});
    random.pick(&[
        (Source::Resources, resource("cpu", &utilization)),
        (Source::Resources, resource("cpu", &average("120m"))),
        (Source::Resources, resource("memory", &utilization)),
        (Source::Resources, resource("memory", &average("100Mi"))),
        (
            Source::Resources,
            json!({"type": "ContainerResource", "containerResource": container}),
        ),
        (
            Source::Pods,
            json!({"type": "Pods", "pods": {"metric": {"name": "requests"}, "target": average("10")}}),
        ),
        (
            Source::Object,
            json!({"type": "Object",
                "object": {"describedObject": service, "metric": {"name": "hits"}, "target": total}}),
        ),
        (
            Source::External,
            json!({"type": "External", "external": {"metric": queue, "target": total}}),
        ),
    ])
}

/// Windows and periods are zero or outlast the run.
fn rules(random: &mut Random) -> Value {
    let policy = |kind: &str, value: i64| json!({"type": kind, "value": value, "periodSeconds": 1800});
    let (pods, percent) = (
        policy("Pods", random.between(1, 6)),
        policy("Percent", random.pick(&[30, 50, 100])),
    );
    json!({
        "stabilizationWindowSeconds": random.pick(&[0, 0, 0, 3600]),
        "selectPolicy": random.pick(&["Max", "Max", "Max", "Min", "Disabled"]),
        "policies": random.one_of(json!([[pods], [percent], [pods, percent], [policy("Pods", 100)]])),
        "tolerance": random.one_of(json!([null, null, "0", "0.5"])),
    })
}

/// New values for one source. Some pods have none, and sometimes the metric does not exist.
fn samples(case: &str, source: Source, pods: i64, random: &mut Random) -> Operation {
    let level = random.pick(&[1, 3, 6, 10, 11, 15, 30]);
    let mut items = Vec::new();
    for index in 0..if source == Source::Object { 1 } else { pods } {
        let (name, load) = (format!("pod-{index}"), level + random.between(0, 1));
        let usage = |share: i64| json!({"cpu": format!("{}m", load * share), "memory": format!("{}Mi", load * share)});
        let item = match source {
            Source::Resources => json!({
                "metadata": {"name": name, "namespace": case}, "timestamp": SAMPLE_TIME, "window": "30s",
                "containers": [{"name": "main", "usage": usage(9)}, {"name": "side", "usage": usage(2)}],
            }),
            Source::Pods | Source::Object => json!({
                "describedObject": {"name": name, "namespace": case}, "metric": {"name": "any"},
                "timestamp": SAMPLE_TIME, "value": load.to_string(),
            }),
            Source::External => {
                json!({"metricName": "queue", "timestamp": SAMPLE_TIME, "value": format!("{}m", load * 500)})
            }
        };
        if source == Source::Object || random.chance(88) {
            items.push(item);
        }
    }
    let (version, kind, resource) = match source {
        Source::Resources => ("metrics.k8s.io/v1beta1", "PodMetricsList", "pods"),
        Source::Pods => (
            "custom.metrics.k8s.io/v1beta2",
            "MetricValueList",
            "pods/*/requests",
        ),
        Source::Object => (
            "custom.metrics.k8s.io/v1beta2",
            "MetricValueList",
            "services/web/hits",
        ),
        Source::External => (
            "external.metrics.k8s.io/v1beta1",
            "ExternalMetricValueList",
            "queue",
        ),
    };
    Operation::Metrics {
        path: format!("/apis/{version}/namespaces/{case}/{resource}"),
        response: random.maybe(
            94,
            json!({"apiVersion": version, "kind": kind, "metadata": {}, "items": items}),
        ),
    }
}
