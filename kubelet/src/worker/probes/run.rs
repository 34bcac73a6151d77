//! Performs one probe, with the texts upstream puts into Unhealthy events.

use crate::resources::cri::{self, Cri};
use crate::rules::budget::{Budget, TooLarge};
use crate::rules::runtime::expansion::expand_words;
use crate::settings::limits;
use crate::worker::handlers;
use k8s_openapi::api::core::v1::{Container, Probe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A timeout that is noticed this late shows that the kubelet itself did not run.
const STALL: Duration = Duration::from_secs(1);
const REDIAL_PAUSE: Duration = Duration::from_secs(1);
const BODY_TIMEOUT: &str =
    "context deadline exceeded (Client.Timeout or context cancellation while reading body)";

/// What one probe found.
pub(super) enum Outcome {
    Success,
    /// A success that is reported in a `ProbeWarning` event.
    Warning(String),
    Failure(String),
    /// The probe could not be made; it counts neither way.
    Unknown(String),
}

/// `container_count` is the number of the pod's containers.
pub(super) async fn once(
    cri: &Cri,
    container: &Container,
    id: &str,
    ip: &str,
    probe: &Probe,
    container_count: usize,
) -> Outcome {
    let timeout_s = i64::from(probe.timeout_seconds.unwrap_or(1).max(1));
    let limit = Duration::from_secs(timeout_s.unsigned_abs());
    if let Some(exec) = &probe.exec {
        return match command(container, &exec.command, container_count) {
            Ok(command) => exec_once(cri, id, command, timeout_s).await,
            Err(error) => Outcome::Unknown(error.to_string()),
        };
    }
    let (deadline, has_reply) = (Instant::now() + limit, AtomicBool::new(false));
    let attempt = async {
        if let Some(get) = &probe.http_get {
            return match handlers::final_reply(container, get, ip, handlers::PROBE_AGENT).await {
                Ok(reply) => {
                    has_reply.store(true, Ordering::Relaxed);
                    http_outcome(handlers::read(reply).await)
                }
                Err(why @ (handlers::Error::PortName(_) | handlers::Error::PortNumber(_))) => {
                    Outcome::Unknown(why.to_string())
                }
                Err(why) => failure(why),
            };
        }
        if let Some(tcp) = &probe.tcp_socket {
            let host = tcp.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
            return match handlers::port(container, &tcp.port) {
                Err(why) => Outcome::Unknown(why.to_string()),
                Ok(port) => handlers::tcp(host, port)
                    .await
                    .map_or_else(failure, |()| Outcome::Success),
            };
        }
        if let Some(grpc) = &probe.grpc {
            let Ok(port) = u16::try_from(grpc.port) else {
                return Outcome::Unknown("invalid port".into());
            };
            let service = grpc.service.as_deref().unwrap_or_default();
            return grpc_once(ip, port, service, deadline).await;
        }
        Outcome::Unknown("missing probe handler".into())
    };
    match tokio::time::timeout_at(deadline, attempt).await {
        Ok(outcome) => outcome,
        // As upstream, no error after the reply's headers counts against the container.
        Err(_) if has_reply.load(Ordering::Relaxed) => Outcome::Unknown(BODY_TIMEOUT.into()),
        Err(_) if deadline.elapsed() > STALL => Outcome::Unknown("the kubelet was stalled".into()),
        Err(_) => Outcome::Failure(timed_out(container, ip, probe)),
    }
}

/// The probes of all containers may run at once, so they divide the bytes that expansion may add.
fn command(
    container: &Container,
    words: &Option<Vec<String>>,
    container_count: usize,
) -> Result<Vec<String>, TooLarge> {
    let written: usize = words.iter().flatten().map(String::len).sum();
    let budget = Budget::new(
        "the probe's command",
        written + limits::PROCESS_TEXT_BYTES_MAX / container_count.max(1),
    );
    // As upstream, only literal values are substituted.
    let variables = container.env.iter().flatten();
    let variables = variables.map(|var| (var.name.as_str(), var.value.as_deref().unwrap_or_default()));
    expand_words(words, &budget, &variables.collect())
}

async fn exec_once(cri: &Cri, id: &str, command: Vec<String>, timeout_s: i64) -> Outcome {
    match cri.exec_sync(id, command.clone(), timeout_s).await {
        Ok(answer) if answer.exit_code == 0 => Outcome::Success,
        Ok(answer) => {
            let mut output = answer.stdout.to_vec();
            output.extend_from_slice(&answer.stderr);
            output.truncate(limits::PROBE_BODY_BYTES_MAX);
            Outcome::Failure(String::from_utf8_lossy(&output).into_owned())
        }
        Err(status) if status.code() == tonic::Code::DeadlineExceeded => Outcome::Failure(format!(
            "command timed out: \"{}\" timed out after {}",
            command.join(" "),
            crate::rules::pod::go_duration_s(timeout_s)
        )),
        Err(status) => Outcome::Unknown(cri::describe(&status)),
    }
}

/// As upstream, a connection that fails is tried again until the probe's timeout.
async fn grpc_once(ip: &str, port: u16, service: &str, deadline: Instant) -> Outcome {
    loop {
        match handlers::grpc(ip, port, service).await {
            Err(handlers::Error::GrpcConnect(..)) if Instant::now() + REDIAL_PAUSE < deadline => {
                tokio::time::sleep(REDIAL_PAUSE).await;
            }
            result => return result.map_or_else(failure, |()| Outcome::Success),
        }
    }
}

fn http_outcome(answer: handlers::HttpAnswer) -> Outcome {
    match (answer.body_error, answer.status) {
        (Some(why), _) => Outcome::Unknown(why),
        (None, 200..300) => Outcome::Success,
        (None, 300..400) => Outcome::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            answer.body
        )),
        (None, status) => {
            tracing::debug!(status, body = %answer.body, "HTTP probe failed");
            Outcome::Failure(format!("HTTP probe failed with statuscode: {status}"))
        }
    }
}

/// The timeout message of Go's clients.
fn timed_out(container: &Container, ip: &str, probe: &Probe) -> String {
    if let Some(get) = &probe.http_get {
        let host = get.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
        let port = handlers::port(container, &get.port).unwrap_or(0);
        let scheme = if get.scheme.as_deref() == Some("HTTPS") {
            "https"
        } else {
            "http"
        };
        let path = crate::rules::http_get::target(get.path.as_deref().unwrap_or_default());
        return format!(
            "Get \"{scheme}://{}{path}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
            handlers::join(host, port)
        );
    }
    if let Some(tcp) = &probe.tcp_socket {
        let host = tcp.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
        let port = handlers::port(container, &tcp.port).unwrap_or(0);
        return format!("dial tcp {}: i/o timeout", handlers::join(host, port));
    }
    "timeout: health rpc did not complete within the timeout".into()
}

fn failure(error: handlers::Error) -> Outcome {
    if error.is_local() {
        Outcome::Unknown(error.to_string())
    } else {
        Outcome::Failure(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_while_the_kubelet_is_stalled_is_no_failure() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let probe = serde_json::json!({"httpGet": {"port": server.local_addr().unwrap().port()}});
        let probe = serde_json::from_value(probe).unwrap();
        let stall = tokio::spawn(async move {
            let connection = server.accept().await;
            // The test has one thread, so this stops the probe too.
            std::thread::sleep(Duration::from_millis(2100));
            connection
        });
        let config = crate::settings::RuntimeConfig {
            socket: "unused".into(),
            image_socket: None,
            timeout: Duration::ZERO,
            cgroup_driver: None,
        };
        let cri = Cri::new(
            &config,
            crate::resources::metrics::Metrics::new(Default::default()),
        );
        let outcome = once(&cri, &Container::default(), "c", "127.0.0.1", &probe, 1).await;
        assert!(matches!(outcome, Outcome::Unknown(_)));
        stall.await.unwrap().unwrap();
    }

    #[test]
    fn lack_of_descriptors_is_no_failure() {
        let dial = |code| {
            failure(handlers::Error::Dial(
                String::new(),
                std::io::Error::from_raw_os_error(code),
            ))
        };
        assert!(matches!(dial(libc::EMFILE), Outcome::Unknown(_)));
        assert!(matches!(dial(libc::ECONNREFUSED), Outcome::Failure(_)));
    }

    async fn probe_loopback(probe: serde_json::Value) -> Outcome {
        let config = crate::settings::RuntimeConfig {
            socket: "unused".into(),
            image_socket: None,
            timeout: Duration::ZERO,
            cgroup_driver: None,
        };
        let cri = Cri::new(
            &config,
            crate::resources::metrics::Metrics::new(Default::default()),
        );
        let probe = serde_json::from_value(probe).unwrap();
        once(&cri, &Container::default(), "c", "127.0.0.1", &probe, 1).await
    }

    #[tokio::test]
    async fn timeout_while_reading_the_body_is_no_failure() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let answering = tokio::spawn(async move {
            let (mut stream, _) = server.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
                .await
                .unwrap();
            stream
        });
        let outcome = probe_loopback(serde_json::json!({"httpGet": {"port": port}})).await;
        assert!(matches!(outcome, Outcome::Unknown(why) if why.contains("while reading body")));
        answering.await.unwrap();
    }

    #[tokio::test]
    async fn grpc_probe_dials_again_within_its_timeout() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let late_server = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            socket.listen(1).unwrap().accept().await.is_ok()
        };
        let probe = serde_json::json!({"grpc": {"port": port}, "timeoutSeconds": 60});
        let was_dialed = tokio::select! {
            biased;
            accepted = late_server => accepted,
            _ = probe_loopback(probe) => false,
        };
        assert!(was_dialed);
    }

    #[test]
    fn containers_divide_the_bytes_for_probe_commands() {
        let container =
            serde_json::json!({"name": "c", "env": [{"name": "A", "value": "x".repeat(100_000)}]});
        let (container, words) = (
            serde_json::from_value(container).unwrap(),
            Some(vec!["$(A)".to_owned(); 10]),
        );
        assert_eq!(command(&container, &words, 1).unwrap().concat().len(), 1_000_000);
        assert!(command(&container, &words, 10).is_err());
    }
}
