//! ComponentStatuses, computed on each read.
//!
//! As upstream, the scheduler and controller manager are probed on localhost at their default ports, without verifying TLS.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use keelson_machinery::{Status, Value};
use keelson_schema::json;
use keelson_streams::{Backend, BodyError, Tls};
use serde_json::json;

use crate::handlers::Api;
use crate::handlers::streams;
use crate::storage::codec;

/// Names and ports of what is asked.
const COMPONENTS: [(&str, u16); 2] = [("controller-manager", 10_257), ("scheduler", 10_259)];
const HOST: &str = "127.0.0.1";
const PATH: &str = "/healthz";
/// How long a component may take to answer, as upstream.
const PROBE: Duration = Duration::from_secs(20);
/// What a component may have to say.
const ANSWER_BYTES_MAX: usize = 10 * 1024;

/// Brings the resource's cache up to date: it is fed by nobody else.
pub async fn refresh(api: &Api) -> Result<(), Status> {
    let Some(served) = api.registry.find("", "v1", "componentstatuses") else {
        return Err(Status::no_such_path());
    };
    let [(first, first_port), (second, second_port)] = COMPONENTS;
    let (first_state, second_state) = tokio::join!(probe(first_port), probe(second_port));
    let etcd = match api.feed.is_connected() {
        true => (true, "ok".to_owned()),
        false => (false, String::new()),
    };
    let revision = api.progress.revision();
    let states = [(first, first_state), ("etcd-0", etcd), (second, second_state)];
    let entries = states.into_iter().filter_map(|(name, state)| {
        let bytes = json::to_vec(&object(name, &state), &served.def);
        codec::with_revision(&bytes, revision).map(|ready| served.hub.entry_of(name, revision, ready))
    });
    served.hub.cache.replace(entries.collect(), revision);
    Ok(())
}

/// Whether the component is healthy, and what it, or the attempt to reach it, says.
async fn probe(port: u16) -> (bool, String) {
    let config = match streams::any_server() {
        Ok(config) => config,
        Err(error) => return (false, error.to_string()),
    };
    let backend = Backend {
        host: HOST.to_owned(),
        port,
        tls: Some(Tls {
            config,
            server_name: None,
        }),
    };
    let answer = tokio::time::timeout(PROBE, backend.get(PATH, ANSWER_BYTES_MAX)).await;
    let late = || Err(BodyError::from("context deadline exceeded"));
    outcome(port, answer.unwrap_or_else(|_| late()))
}

fn outcome(port: u16, answer: Result<(StatusCode, Bytes), BodyError>) -> (bool, String) {
    match answer {
        Ok((code, body)) if code.is_success() || code.is_redirection() => {
            (true, String::from_utf8_lossy(&body).into_owned())
        }
        Ok((code, _)) => (
            false,
            format!("HTTP probe failed with statuscode: {}", code.as_u16()),
        ),
        Err(error) => {
            let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
            let why = match error.downcast_ref::<io::Error>().is_some_and(refused) {
                true => format!("dial tcp {HOST}:{port}: connect: connection refused"),
                false => error.to_string(),
            };
            (false, format!("Get \"https://{HOST}:{port}{PATH}\": {why}"))
        }
    }
}

fn object(name: &str, (healthy, message): &(bool, String)) -> Value {
    json!({
        "kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
        "conditions": [{
            "type": "Healthy",
            "status": if *healthy { "True" } else { "False" },
            "message": message,
        }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_component_answers_is_told_as_upstream_tells_it() {
        let answer = |code: u16, body: &'static str| {
            let code = StatusCode::from_u16(code).unwrap();
            Ok((code, Bytes::from_static(body.as_bytes())))
        };
        let refused = io::Error::new(io::ErrorKind::ConnectionRefused, "dial tcp: refused");
        for (answer, healthy, message) in [
            (answer(200, "ok"), true, "ok"),
            (answer(500, "no"), false, "HTTP probe failed with statuscode: 500"),
            (
                Err(BodyError::from(refused)),
                false,
                "Get \"https://127.0.0.1:10259/healthz\": dial tcp 127.0.0.1:10259: connect: connection refused",
            ),
        ] {
            assert_eq!(outcome(10_259, answer), (healthy, message.to_owned()));
        }
    }
}
