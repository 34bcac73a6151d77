//! The server's paths.

use super::path::RequestPath;
use super::{Answer, Server, json, log_query, logs, metrics, streams, system_logs, text, with_type};
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::shares::Owner;
use crate::rules::pod;
use crate::rules::units::stand_in::StandIn;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json as object;
use std::sync::Arc;

/// The paths that `enableDebuggingHandlers: false` turns off.
const DEBUGGING: [&str; 9] = [
    "attach",
    "configz",
    "containerLogs",
    "exec",
    "flagz",
    "logs",
    "portForward",
    "run",
    "runningpods",
];
const NOT_FOUND: &str = "404 page not found\n";

/// With `DEBUGGING`, the paths that metrics name. Others count together, which bounds the series.
const MEASURED: [&str; 5] = ["healthz", "metrics", "pods", "stats", "statusz"];

/// Routes a request and records it in the metrics.
pub(super) async fn measured(
    server: Arc<Server>,
    path: &RequestPath<'_>,
    request: Request<Incoming>,
) -> Answer {
    let name = match *path.segments() {
        ["metrics", page @ ("cadvisor" | "probes" | "resource" | "slis")] => &format!("metrics/{page}"),
        [first, ..] if DEBUGGING.contains(&first) || MEASURED.contains(&first) => first,
        _ => "other",
    };
    let is_known = matches!(*request.method(), Method::GET | Method::HEAD | Method::POST);
    let labels = activity::labels(&[
        ("long_running", &path.is_stream().to_string()),
        (
            "method",
            if is_known {
                request.method().as_str()
            } else {
                "other"
            },
        ),
        ("path", name),
        ("server_type", "readwrite"),
    ]);
    ACTIVITY.requests.get_or_create(&labels).inc();
    ACTIVITY.requests_in_flight.get_or_create(&labels).inc();
    let _in_flight = InFlight(labels, std::time::Instant::now());
    match *path.segments() {
        [
            "attach" | "containerLogs" | "exec" | "portForward" | "run",
            namespace,
            ..,
        ] => route_stream(server, namespace, path, request).await,
        _ => route(server, path, request).await,
    }
}

/// Holds a share of the streams until the response's body ends. An upgraded connection takes it from the request.
async fn route_stream(
    server: Arc<Server>,
    namespace: &str,
    path: &RequestPath<'_>,
    mut request: Request<Incoming>,
) -> Answer {
    let share = match server.streams.take(Owner::namespace(namespace), 1) {
        Ok(share) => Arc::new(share),
        // API servers pass on the text of a 500 to the reader of a log, but not that of a 429.
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    request.extensions_mut().insert(share.clone());
    let hold = move |error: std::io::Error| {
        let _held = &share;
        error
    };
    route(server, path, request)
        .await
        .map(|body| body.map_err(hold).boxed())
}

/// Records the end of a request, also of one whose client has gone.
struct InFlight(activity::Labels, std::time::Instant);

impl Drop for InFlight {
    fn drop(&mut self) {
        ACTIVITY.requests_in_flight.get_or_create(&self.0).dec();
        ACTIVITY
            .request_seconds
            .get_or_create(&self.0)
            .observe(self.1.elapsed().as_secs_f64());
    }
}

async fn route(server: Arc<Server>, path: &RequestPath<'_>, request: Request<Incoming>) -> Answer {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    match path.segments() {
        [first, ..] if DEBUGGING.contains(first) && !server.inputs.config.server.debugging_handlers => {
            text(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n")
        }
        ["healthz"] | ["metrics", "slis"] if reads => {
            let answer = keelson_base::health::answer(
                &path.normalized(),
                request.uri().query(),
                &server.checks,
                &server.inputs.metrics.registry(),
            );
            answer.map(|body| body.map_err(|never| match never {}).boxed())
        }
        ["healthz", ..] if reads => text(StatusCode::OK, "ok"),
        ["pods"] if reads => pods(&server),
        ["runningpods"] if reads => pods(&server),
        ["configz"] if reads => configz(&server),
        ["flagz" | "statusz"] if reads => match server.pages.respond(&path.normalized(), request.headers()) {
            Some(Ok(page)) => with_type(StatusCode::OK, page.content_type, page.body),
            Some(Err(status)) => text(StatusCode::NOT_ACCEPTABLE, status.to_string()),
            None => text(StatusCode::NOT_FOUND, NOT_FOUND),
        },
        ["metrics"] if reads => metrics::own(&server, request.headers().clone()).await,
        ["metrics", "resource"] if reads => metrics::resource(&server).await,
        ["metrics", "cadvisor"] if reads => metrics::cadvisor(&server).await,
        ["metrics", "probes"] if reads => metrics::probes(&server),
        ["stats", "summary"] if reads => metrics::summary(server).await,
        ["logs", ..] if !server.inputs.config.server.system_logs => {
            text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n")
        }
        ["logs", rest @ ..] if reads => {
            let (root, path) = ("/var/log".as_ref(), rest.join("/"));
            let query = request.uri().query().filter(|_| server.answers_log_queries);
            let answer = query.and_then(|query| log_query::serve(root, &path, query));
            answer.unwrap_or_else(|| system_logs::serve(root, &path))
        }
        ["containerLogs", namespace, name, container] if reads => {
            logs::serve(
                server.clone(),
                (namespace, name, container),
                request.uri().query(),
            )
            .await
        }
        ["logs", ..] | ["containerLogs", _, _, _] => {
            let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed");
            answer
                .headers_mut()
                .insert(http::header::ALLOW, http::HeaderValue::from_static("GET"));
            answer
        }
        [first, ..] if path.is_stream() => match (request.method(), *first) {
            (&Method::POST, _) | (&Method::GET, "attach" | "exec" | "portForward") => {
                streams::serve(&server, path.segments(), request).await
            }
            _ => text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed"),
        },
        _ => text(StatusCode::NOT_FOUND, NOT_FOUND),
    }
}

impl Server {
    /// The pod of that name on this node; with a uid, that very one.
    pub(super) fn find(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<Arc<Pod>> {
        let mut pods = self.pods.staying();
        // A force-deleted pod may still be stopping beside its replacement of the same name.
        pods.extend(self.pods.list());
        pods.into_iter().find(|p| {
            pod::namespace(p) == namespace && pod::name(p) == name && uid.is_none_or(|uid| pod::uid(p) == uid)
        })
    }

    /// The unit's pod of that name, unless a real pod has the name. With a uid, that very one.
    pub(super) fn find_stand_in(
        &self,
        namespace: &str,
        name: &str,
        uid: Option<&str>,
    ) -> Option<Arc<StandIn>> {
        let is_named = |one: &&Arc<StandIn>| {
            let p = &one.pod;
            pod::namespace(p) == namespace && pod::name(p) == name && uid.is_none_or(|uid| pod::uid(p) == uid)
        };
        let found = self.inputs.stand_ins.borrow().iter().find(is_named).cloned();
        found.filter(|_| self.find(namespace, name, None).is_none())
    }
}

fn pods(server: &Server) -> Answer {
    let pods = server.pods.list();
    let mut items: Vec<Pod> = pods
        .iter()
        .map(|pod| server.inputs.sender.with_latest(pod))
        .collect();
    items.extend(server.inputs.stand_ins.borrow().iter().map(|one| one.pod.clone()));
    json(&object!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

fn configz(server: &Server) -> Answer {
    let config = &server.inputs.config;
    let effective = object!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "address": config.server.address, "port": config.server.port, "readOnlyPort": 0,
        "healthzPort": config.server.healthz_port, "clusterDNS": config.dns.servers, "clusterDomain": config.dns.domain,
        "cgroupDriver": server.inputs.cgroups.driver().as_str(), "cgroupRoot": config.cgroup_root,
        "cgroupsPerQOS": config.cgroups_per_qos,
        "maxPods": config.max_pods, "podLogsDir": config.pod_logs_dir, "seccompDefault": config.seccomp_default,
        "containerRuntimeEndpoint": format!("unix://{}", config.runtime.socket.display()),
        "rotateCertificates": config.rotate_certificates,
        "serverTLSBootstrap": config.server.tls_bootstrap,
        "nodeLeaseDurationSeconds": config.lease_duration_s, "containerLogMaxFiles": config.log_files_max,
        "authentication": {"anonymous": {"enabled": config.server.anonymous},
            "webhook": {"enabled": config.server.token_webhook}},
    });
    let mut shown = config.document.clone();
    // The headers may hold credentials.
    shown["staticPodURLHeader"].take();
    crate::settings::file::defaults::fill(&mut shown);
    crate::settings::file::merge(&mut shown, effective);
    json(&object!({"kubeletconfig": shown}))
}
