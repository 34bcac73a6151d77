//! `/healthz`, `/livez`, `/readyz`, `/version` and `/metrics`.

use http::StatusCode;
use http_body_util::BodyExt;

use crate::build_info;
use crate::limits::{PROBE_BOOTSTRAP_WAIT, STORE_SIZE_WAIT};
use crate::long_work::{aside, aside_if};
use crate::request::context::Context;
use crate::server::Server;
use crate::wire::body::{self, Body, Response};

const PROBES: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// Whether the path is asked to learn how the server is, so that it must be answered in every state.
pub fn tells_state(path: &str) -> bool {
    PROBES.iter().any(|probe| {
        path.strip_prefix(probe)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// The answer, where the path is one of these.
pub async fn serve(server: &Server, context: &Context) -> Option<Response> {
    if !matches!(context.info.verb.as_str(), "get" | "head") {
        return None;
    }
    let path = context.info.path.trim_end_matches('/');
    if path == "/metrics" {
        refresh_gauges(server).await;
        let registry = server.api.metrics.registry();
        if let Some(response) = aside(|| registry.respond_in_protobuf(&context.parts.headers, &[])) {
            return Some(response.map(Body::wrap));
        }
    }
    if path == "/version" {
        let text = serde_json::to_string_pretty(&build_info::version()).unwrap_or_default();
        return Some(body::response(
            StatusCode::OK,
            "application/json",
            Body::whole(text),
        ));
    }
    if PROBES.contains(&path) && server.api.feed.is_ready() {
        // The start is about to end, and a failure would cost the caller a whole polling interval.
        server.bootstrapped.wait_done(PROBE_BOOTSTRAP_WAIT).await;
    }
    let query = context.parts.uri.query();
    let respond =
        || keelson_base::health::respond(path, query, &server.checks, server.api.metrics.registry());
    let response = aside_if(path == "/metrics", respond)?;
    let failed = response.status().is_server_error();
    let Some(refusal) = server.api.store.refusal().filter(|_| failed) else {
        return Some(response.map(Body::wrap));
    };
    // Without its store the server cannot authorize a request for the single check, which would give the reason.
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await;
    let text = String::from_utf8_lossy(&body.to_bytes()).replace(
        "[-]etcd failed: reason withheld",
        &format!("[-]etcd failed: {refusal}"),
    );
    Some(Response::from_parts(head, Body::whole(text)))
}

/// Updates the gauges that are computed at scrape time.
async fn refresh_gauges(server: &Server) {
    let api = &server.api;
    api.metrics.set_in_flight(server.filters.in_flight.in_use());
    super::stale_series::remove(api);
    let minor = &api.registry.minor;
    api.metrics.versions.set(minor.get(), &minor.awaited());
    for hub in api.registry.hubs().iter().filter(|hub| !hub.cache.is_loading()) {
        api.metrics.observe_cache(hub.kind.info(), &hub.cache);
    }
    // An unresponsive store must not block the scrape: the last size stays.
    if let Ok(Ok(bytes)) = tokio::time::timeout(STORE_SIZE_WAIT, api.store.size()).await {
        api.metrics.store.set_size(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_are_told_from_other_paths() {
        for path in ["/healthz", "/livez", "/readyz", "/readyz/", "/readyz/etcd"] {
            assert!(tells_state(path), "{path}");
        }
        for path in ["/", "/api", "/metrics", "/version", "/healthzz", "/api/healthz"] {
            assert!(!tells_state(path), "{path}");
        }
    }
}
