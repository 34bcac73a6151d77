//! Request metrics, with upstream's names and labels.
//!
//! A list's size is recorded after its last chunk. Watches and upgraded connections count as running until they end.

use std::sync::Arc;

use http::{HeaderMap, StatusCode, header};
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::HasResource;
use crate::request::Running;
use crate::request::context::Context;
use crate::wire::{Body, RequestInfo, Response, Rope};

/// What every metric of requests is labeled by.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    verb: String,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: &'static str,
    component: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    #[prometheus(flatten)]
    of: Labels,
    dry_run: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    #[prometheus(flatten)]
    of: DurationLabels,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TerminationLabels {
    #[prometheus(flatten)]
    of: Labels,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AbortLabels {
    verb: String,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DeprecationLabels {
    group: String,
    version: String,
    resource: String,
    subresource: String,
    removed_release: &'static str,
}

/// What the alerts' queries select by.
const COMPONENT: &str = "apiserver";

const DURATIONS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];

/// Answers by which the server defends itself.
const TERMINATED: [StatusCode; 2] = [StatusCode::TOO_MANY_REQUESTS, StatusCode::GATEWAY_TIMEOUT];

type Histograms<L> = Family<L, Histogram>;

/// Marks a request for a resource that is not served. The names in its path must not become labels.
#[derive(Clone)]
pub(crate) struct UnknownResource;

/// Counts of requests.
pub struct Requests {
    requests: Family<RequestLabels, Counter>,
    durations: Histograms<DurationLabels>,
    sli_durations: Histograms<Labels>,
    sizes: Histograms<Labels>,
    running: Family<Labels, Gauge>,
    terminations: Family<TerminationLabels, Counter>,
    aborts: Family<AbortLabels, Counter>,
    deprecated: Family<DeprecationLabels, Gauge>,
}

/// Counts that an answer was cut, if it is.
pub struct Abort {
    aborts: Family<AbortLabels, Counter>,
    of: AbortLabels,
}

impl Abort {
    pub fn count(self) {
        self.aborts.get_or_create(&self.of).inc();
    }
}

impl Requests {
    pub fn new(registry: &Registry) -> Self {
        let durations = || histogram(DURATIONS);
        let requests = Self {
            requests: Family::default(),
            durations: Histograms::new_with_constructor(durations),
            sli_durations: Histograms::new_with_constructor(durations),
            sizes: Histograms::new_with_constructor(|| histogram(exponential_buckets(1_000.0, 10.0, 7))),
            running: Family::default(),
            terminations: Family::default(),
            aborts: Family::default(),
            deprecated: Family::default(),
        };
        registry.register(
            "apiserver_request",
            "Counter of apiserver requests broken out for each verb, dry run value, group, version, \
             resource, scope, component, and HTTP response code",
            requests.requests.clone(),
        );
        registry.register(
            "apiserver_request_duration_seconds",
            "Response latency distribution in seconds for each verb, dry run value, group, version, \
             resource, subresource, scope and component",
            requests.durations.clone(),
        );
        registry.register(
            "apiserver_request_sli_duration_seconds",
            "Response latency distribution (not counting webhook duration and priority & fairness queue \
             wait times) in seconds for each verb, group, version, resource, subresource, scope and component",
            requests.sli_durations.clone(),
        );
        registry.register(
            "apiserver_response_sizes",
            "Response size distribution in bytes for each group, version, verb, resource, subresource, \
             scope and component",
            requests.sizes.clone(),
        );
        registry.register(
            "apiserver_longrunning_requests",
            "Gauge of all active long-running apiserver requests broken out by verb, group, version, \
             resource, scope and component",
            requests.running.clone(),
        );
        registry.register(
            "apiserver_request_terminations",
            "Number of requests which apiserver terminated in self-defense",
            requests.terminations.clone(),
        );
        registry.register(
            "apiserver_request_aborts",
            "Number of requests which apiserver aborted possibly due to a timeout, for each group, version, \
             verb, resource, subresource and scope",
            requests.aborts.clone(),
        );
        registry.register(
            "apiserver_requested_deprecated_apis",
            "Gauge of deprecated APIs that have been requested, broken out by API group, version, resource, \
             subresource, and removed_release",
            requests.deprecated.clone(),
        );
        requests
    }

    pub(super) fn retain(&self, exists: HasResource<'_>) {
        // Requests for unknown resources are counted without a name.
        let keep = |of: &Labels| of.resource.is_empty() || exists(&of.group, &of.resource);
        self.requests.retain(|labels| keep(&labels.of.of));
        self.durations.retain(|labels| keep(&labels.of));
        self.sli_durations.retain(keep);
        self.sizes.retain(keep);
        self.running.retain(keep);
        self.terminations.retain(|labels| keep(&labels.of));
        self.aborts
            .retain(|of| of.resource.is_empty() || exists(&of.group, &of.resource));
        self.deprecated.retain(|of| exists(&of.group, &of.resource));
    }

    /// A long-running request runs, from the first call on until the last holder lets go.
    pub fn running(&self, context: &mut Context) -> Arc<Running> {
        let running = context.running.take().unwrap_or_else(|| {
            let gauge = self.running.get_or_create(&labels_of(context));
            Arc::new(Running::new(gauge, context.permit.take()))
        });
        context.running.insert(running).clone()
    }

    /// One request was answered: it is counted, and its answer followed. Of long-running ones only the start counts.
    pub fn answered(&self, context: &mut Context, response: Response) -> Response {
        let code = response.status();
        if !context.info.is_resource || code == StatusCode::NOT_FOUND {
            return response;
        }
        let long_running = context.info.is_long_running();
        if long_running {
            self.running(context);
        }
        let labels = labels_of(context);
        let of = DurationLabels {
            of: labels.clone(),
            dry_run: match context.dry_run() {
                Ok(true) => "All",
                Ok(false) => "",
                Err(_) => "invalid",
            },
        };
        if TERMINATED.contains(&code) {
            let of = labels.clone();
            let termination = TerminationLabels {
                of,
                code: code.as_u16(),
            };
            self.terminations.get_or_create(&termination).inc();
        }
        let response = if long_running {
            response
        } else {
            // Neither webhooks nor queues delay a request here yet, so both histograms see the same time.
            let took = context.received.elapsed().as_secs_f64();
            self.durations.get_or_create(&of).observe(took);
            self.sli_durations.get_or_create(&labels).observe(took);
            match code == StatusCode::OK && matches!(labels.verb.as_str(), "GET" | "LIST") {
                true => {
                    let sizes = self.sizes.get_or_create(&labels);
                    response.map(|body| measured(body, sizes))
                }
                false => response,
            }
        };
        self.requests
            .get_or_create(&RequestLabels {
                of,
                code: code.as_u16(),
            })
            .inc();
        response
    }

    /// For an answer that may be cut.
    pub fn abort(&self, context: &Context) -> Abort {
        let labels = labels_of(context);
        Abort {
            aborts: self.aborts.clone(),
            of: AbortLabels {
                verb: labels.verb,
                group: labels.group,
                version: labels.version,
                resource: labels.resource,
                subresource: labels.subresource,
                scope: labels.scope,
            },
        }
    }

    /// A resource was asked for that clients are to move away from.
    pub fn deprecated(&self, info: &RequestInfo) {
        let labels = DeprecationLabels {
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
            subresource: info.subresource.clone(),
            // None of what is served has a release named for its end.
            removed_release: "",
        };
        self.deprecated.get_or_create(&labels).set(1);
    }
}

fn labels_of(context: &Context) -> Labels {
    let labels = labels(&context.info, &context.parts.headers);
    if context.parts.extensions.get::<UnknownResource>().is_none() {
        return labels;
    }
    Labels {
        group: String::new(),
        version: String::new(),
        resource: String::new(),
        subresource: String::new(),
        ..labels
    }
}

fn labels(info: &RequestInfo, headers: &HeaderMap) -> Labels {
    Labels {
        verb: verb(info, headers),
        group: info.group.clone(),
        version: info.version.clone(),
        resource: info.resource.clone(),
        subresource: info.subresource.clone(),
        scope: match (info.name.is_empty(), info.namespace.is_empty()) {
            _ if info.verb == "create" => "resource",
            (false, _) => "resource",
            (true, false) => "namespace",
            (true, true) => "cluster",
        },
        component: COMPONENT,
    }
}

/// The method by upstream's names for it.
fn verb(info: &RequestInfo, headers: &HeaderMap) -> String {
    if matches!(
        info.subresource.as_str(),
        "exec" | "attach" | "portforward" | "proxy"
    ) {
        return "CONNECT".to_owned();
    }
    let applies = || {
        let content_type = headers.get(header::CONTENT_TYPE);
        content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/apply-patch"))
    };
    match info.verb.as_str() {
        "create" => "POST".to_owned(),
        "update" => "PUT".to_owned(),
        "patch" if applies() => "APPLY".to_owned(),
        verb @ ("get" | "list" | "watch" | "patch" | "delete" | "deletecollection") => {
            verb.to_ascii_uppercase()
        }
        _ => "other".to_owned(),
    }
}

/// The body, whose size is observed at its end; one that is cut off is not.
fn measured(body: Body, sizes: Histogram) -> Body {
    match body {
        Body::Pieces(mut pieces) => {
            // The end is told as often as it is asked for.
            let (mut total, mut sizes) = (0, Some(sizes));
            Body::pieces(move |out: &mut Rope| {
                let before = out.len();
                let more = pieces(out);
                total += out.len() - before;
                if !more && let Some(sizes) = sizes.take() {
                    sizes.observe(total as f64);
                }
                more
            })
        }
        body => {
            let size = http_body::Body::size_hint(&body).exact();
            if let Some(size) = size {
                sizes.observe(size as f64);
            }
            body
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderValue, Method};
    use http_body_util::BodyExt;

    use crate::wire::Query;

    fn label(method: &Method, path: &str, content_type: &'static str) -> (String, &'static str) {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let info = RequestInfo::parse(method, path, &Query::parse(Some(query)));
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        let labels = labels(&info, &headers);
        (labels.verb, labels.scope)
    }

    #[test]
    fn requests_are_told_apart_as_upstream_does() {
        let pods = "/api/v1/namespaces/d/pods";
        for (method, path, content_type, verb, scope) in [
            (Method::GET, "/api/v1/pods", "", "LIST", "cluster"),
            (Method::GET, pods, "", "LIST", "namespace"),
            (Method::GET, &format!("{pods}/a"), "", "GET", "resource"),
            (Method::GET, &format!("{pods}?watch=1"), "", "WATCH", "namespace"),
            (Method::POST, pods, "", "POST", "resource"),
            (Method::POST, &format!("{pods}/a/exec"), "", "CONNECT", "resource"),
            (
                Method::PATCH,
                &format!("{pods}/a"),
                "application/merge-patch+json",
                "PATCH",
                "resource",
            ),
            (
                Method::PATCH,
                &format!("{pods}/a"),
                "application/apply-patch+yaml",
                "APPLY",
                "resource",
            ),
            (Method::DELETE, pods, "", "DELETECOLLECTION", "namespace"),
        ] {
            assert_eq!(
                label(&method, path, content_type),
                (verb.to_owned(), scope),
                "{path}"
            );
        }
    }

    #[tokio::test]
    async fn a_list_counts_once_with_all_its_pieces() {
        let registry = Registry::default();
        let sizes = histogram([5_000.0]);
        registry.register("sizes", "Sizes.", sizes.clone());
        let mut left = 3;
        let pieces = Body::pieces(move |out: &mut Rope| {
            if left == 0 {
                return false;
            }
            left -= 1;
            out.put(&[0; 1_000]);
            true
        });
        let body = measured(pieces, sizes.clone());
        assert!(registry.render().contains("sizes_count 0\n"));
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), 3_000);
        measured(Body::whole("whole"), sizes);
        let text = registry.render();
        assert!(
            text.contains("sizes_sum 3005.0\n") && text.contains("sizes_count 2\n"),
            "{text}"
        );
    }
}
