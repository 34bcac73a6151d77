//! Plain HTTP routes: /health, /livez, /readyz, /version, /metrics and the JSON gateway.

use ::http::{Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::compact;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prost::Message;
use tonic::body::Body;

use super::{Services, gateway};
use crate::limits::BODY_PASSED_OVER_BYTES;
use crate::metrics::Labels;
use crate::service::Connection;
use crate::service::maintenance::{CLUSTER_VERSION, ETCD_VERSION};
use crate::service::unary;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// A readiness check that etcd lacks. It is listed only when it fails.
const DISK_SPACE: &str = "disk_space";
/// etcd's words.
const MISNAMED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// Answers a request.
pub async fn answer(services: &Services, request: Request<Body>, connection: &Connection) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or("").to_owned();
    let endpoint = path.trim_start_matches('/').split('/').next().unwrap_or("");
    let is_misnamed = endpoint == "v3" && path != "/v3" && is_misnamed(services, connection);
    if endpoint == "v3" && !is_misnamed && !services.metrics_only && services.has_gateway {
        return gateway::call(services, request).await;
    }
    pass_over(request.into_body()).await;
    match endpoint {
        "health" => health(services, &query).await,
        "healthz" | "livez" | "readyz" => probe(services, &path, &query).await,
        "version" => {
            let body = format!(
                "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{CLUSTER_VERSION}\",\"storage\":\"{CLUSTER_VERSION}\"}}"
            );
            text(StatusCode::OK, JSON, body)
        }
        "metrics" => {
            refresh(services);
            text(
                StatusCode::OK,
                keelson_base::metrics::CONTENT_TYPE,
                services.registry.render(),
            )
        }
        _ if is_misnamed => text(StatusCode::BAD_REQUEST, TEXT, format!("{MISNAMED}\n")),
        _ => text(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned()),
    }
}

/// Reads a body that nobody asks for: curl may lose an answer that comes before its request is over.
async fn pass_over(body: Body) {
    let _ = Limited::new(body, BODY_PASSED_OVER_BYTES).collect().await;
}

/// Whether a client of the gateway has a certificate that it may take for its login. Only tokens are one there.
fn is_misnamed(services: &Services, connection: &Connection) -> bool {
    let name = connection.common_name.as_deref();
    let api = &services.api;
    api.options.client_cert_auth && api.shared.auth_enabled() && name.is_some_and(|name| !name.is_empty())
}

/// etcd's answer: no alarms (that are not excluded), a leader, and a read that works.
async fn health(services: &Services, query: &str) -> Response<Body> {
    let serializable = query.split('&').any(|pair| pair == "serializable=true");
    let excluded: Vec<&str> = query
        .split('&')
        .filter_map(|pair| pair.strip_prefix("exclude="))
        .collect();
    let reason = match unhealthy(services, serializable, &excluded).await {
        None => {
            services.api.shared.metrics.health_successes.inc();
            return text(
                StatusCode::OK,
                TEXT,
                r#"{"health":"true","reason":""}"#.to_owned(),
            );
        }
        Some(reason) => reason,
    };
    services.api.shared.metrics.health_failures.inc();
    let body = serde_json::json!({"health": "false", "reason": reason}).to_string();
    text(StatusCode::SERVICE_UNAVAILABLE, TEXT, body)
}

async fn unhealthy(services: &Services, serializable: bool, excluded: &[&str]) -> Option<String> {
    let shared = &services.api.shared;
    for alarm in shared.state.read().alarms().list(0) {
        let name = alarm.alarm().as_str_name();
        if !excluded.contains(&name) {
            return Some(format!("ALARM {name}"));
        }
    }
    // A liveness probe that tolerates the quota alarm must tolerate this too: a restart frees nothing.
    let disk = shared.disk_problem().filter(|_| !excluded.contains(&"NOSPACE"));
    let disk = disk.map(|problem| format!("DISK FULL: {problem}"));
    let leader = (!serializable && *shared.leader.borrow() == 0).then(|| "RAFT NO LEADER".to_owned());
    let reasons = Vec::from_iter(leader.into_iter().chain(disk));
    if !reasons.is_empty() {
        return Some(reasons.join("; "));
    }
    if !serializable && let Err(error) = services.api.linearize().await {
        return Some(format!("RANGE ERROR:{}", error.text()));
    }
    None
}

/// `/livez` and `/readyz` with etcd's checks, each also under its own path; `/healthz`, as Kubernetes' components have it,
/// is `/readyz`.
async fn probe(services: &Services, path: &str, query: &str) -> Response<Body> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let endpoint = parts.next().unwrap_or("");
    let one = parts.next().filter(|name| !name.is_empty());
    let excluded: Vec<&str> = query
        .split('&')
        .filter_map(|pair| pair.strip_prefix("exclude="))
        .collect();
    let names: &[&str] = match endpoint {
        "livez" => &["serializable_read"],
        _ => &[
            "data_corruption",
            "serializable_read",
            "linearizable_read",
            "non_learner",
            DISK_SPACE,
        ],
    };
    let mut lines = String::new();
    let (mut failed, mut matched) = (false, false);
    for name in names.iter().filter(|name| one.is_none_or(|one| one == **name)) {
        matched = true;
        if excluded.contains(name) {
            continue;
        }
        match check(services, name).await {
            Ok(()) if *name == DISK_SPACE && one.is_none() => {}
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                failed = true;
                lines.push_str(&format!("[-]{name} failed: {reason}\n"));
            }
        }
    }
    if !matched {
        return text(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned());
    }
    if failed {
        return text(StatusCode::SERVICE_UNAVAILABLE, TEXT, lines + "\n");
    }
    let verbose = query
        .split('&')
        .any(|pair| pair == "verbose" || pair.starts_with("verbose="));
    let body = if verbose {
        format!("{lines}ok\n")
    } else {
        "ok\n".to_owned()
    };
    text(StatusCode::OK, TEXT, body)
}

async fn check(services: &Services, name: &str) -> Result<(), String> {
    let shared = &services.api.shared;
    match name {
        "data_corruption" if shared.state.read().alarms().any(pb::AlarmType::Corrupt) => {
            Err("alarm activated: CORRUPT".to_owned())
        }
        "linearizable_read" => services
            .api
            .linearize()
            .await
            .map_err(|error| error.text().to_owned()),
        DISK_SPACE => shared.disk_problem().map_or(Ok(()), Err),
        "non_learner" if shared.is_learner() => Err("not supported for learner".to_owned()),
        _ => Ok(()),
    }
}

/// Gauges are read when they are asked for.
fn refresh(services: &Services) {
    let shared = &services.api.shared;
    let (metrics, raft) = (&shared.metrics, shared.status());
    let as_i64 = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    metrics.has_leader.set(i64::from(raft.leader != 0));
    metrics.is_leader.set(i64::from(raft.leading));
    metrics.proposals_committed.set(as_i64(raft.committed));
    metrics.proposals_applied.set(as_i64(raft.applied));
    metrics.proposals_pending.set(as_i64(shared.waiting() as u64));
    let state = shared.state.read();
    metrics.is_learner.set(i64::from(shared.is_learner()));
    metrics.current_revision.set(state.revision());
    metrics.compact_revision.set(compact::told(state.compacted()));
    let one = |family: &Family<Labels, Gauge>, label, value: String| {
        family.get_or_create(&vec![(label, value)]).set(1);
    };
    one(&metrics.server_version, "server_version", ETCD_VERSION.to_owned());
    let cluster = CLUSTER_VERSION.trim_end_matches(".0");
    one(&metrics.cluster_version, "cluster_version", cluster.to_owned());
    one(&metrics.server_id, "server_id", format!("{:x}", shared.member_id));
    metrics.keys.set(as_i64(state.keys() as u64));
    metrics.leases.set(as_i64(state.leases().len() as u64));
    metrics.db_size.set(as_i64(state.engine().size_on_disk()));
    metrics.db_size_in_use.set(as_i64(state.bytes_in_use()));
}

/// `grpc.health.v1.Health`: serving, as long as anything answers. Who watches is told once, since that does not change.
pub fn grpc_health(method: &str) -> Response<Body> {
    #[derive(Clone, PartialEq, Message)]
    struct Health {
        #[prost(int32, tag = "1")]
        status: i32,
    }
    let message = Health { status: 1 }.encode_to_vec();
    let mut frame = vec![0, 0, 0, 0, message.len() as u8];
    frame.extend(message);
    let body = Full::new(Bytes::from(frame));
    let body = if method == "Watch" {
        Body::new(body.with_trailers(std::future::pending()))
    } else {
        Body::new(body.with_trailers(std::future::ready(Some(Ok(unary::trailers())))))
    };
    let mut response = Response::new(body);
    let kind = ::http::HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// A plain answer.
pub fn text(status: StatusCode, kind: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(body))));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, ::http::HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    /// The frames that are there at once, and whether the answer has ended.
    fn answered(method: &str) -> (usize, bool) {
        let mut body = grpc_health(method).into_body();
        let mut frames = 0;
        loop {
            match body.frame().now_or_never() {
                Some(Some(frame)) => frames += usize::from(frame.is_ok()),
                ended => return (frames, ended.is_some()),
            }
        }
    }

    #[test]
    fn a_request_is_over_before_it_is_answered() {
        let (pieces, received) = futures::channel::mpsc::unbounded::<Result<_, std::io::Error>>();
        let mut passed = Box::pin(pass_over(Body::new(StreamBody::new(received))));
        let piece = || Ok(Frame::data(Bytes::from_static(&[0; BODY_PASSED_OVER_BYTES])));
        assert_eq!((&mut passed).now_or_never(), None);
        pieces.unbounded_send(piece()).unwrap();
        assert_eq!((&mut passed).now_or_never(), None);
        pieces.unbounded_send(piece()).unwrap();
        assert_eq!(passed.now_or_never(), Some(()), "but not at any length");
    }

    #[test]
    fn health_watch_responds_once_and_stays_open() {
        assert_eq!(answered("Check"), (2, true), "a message and trailers");
        assert_eq!(answered("Watch"), (1, false), "a message alone");
    }
}
