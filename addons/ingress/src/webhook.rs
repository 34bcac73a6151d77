//! The admission webhook that makes kubectl print warnings about annotations. It refuses nothing.
//!
//! Each API server calls the instance on its own node. The port is closed until the settings are known, so that a call to an
//! instance that cannot answer fails at once.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Body;
use http_body_util::{BodyExt, Full, Limited};
use k8s_openapi::api::networking::v1::Ingress;
use keelson_base::Shutdown;
use keelson_base::listener::{self, Policy};
use keelson_base::tls::ServerTls;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;

use crate::check::annotation_warnings;
use crate::limits::{RETRY_INTERVAL, REVIEW_BYTES_MAX, REVIEW_TIMEOUT, REVIEWS_MAX, WEBHOOK_CONNECTIONS_MAX};
use crate::routing::configuration::Configuration;
use crate::watches::blocking;

#[derive(clap::Args)]
pub(crate) struct Webhook {
    /// Certificate of the admission webhook that warns about annotations. Without it, the webhook is off.
    #[arg(long, requires = "webhook_key_file")]
    webhook_cert_file: Option<PathBuf>,
    /// Private key for --webhook-cert-file.
    #[arg(long, requires = "webhook_cert_file")]
    webhook_key_file: Option<PathBuf>,
    /// Address and port of the webhook, which does not authenticate its clients.
    #[arg(long, default_value = "127.0.0.80:10267", requires = "webhook_cert_file")]
    webhook_address: SocketAddr,
}

impl Webhook {
    /// Serves until shutdown. A port or certificate that is unusable is tried again, and does not affect the proxy.
    pub(crate) async fn serve(self, configuration: watch::Receiver<Arc<Configuration>>, shutdown: Shutdown) {
        let (Some(cert), Some(key)) = (self.webhook_cert_file, self.webhook_key_file) else {
            return;
        };
        let (address, mut reported) = (self.webhook_address, false);
        let files = ServerTls {
            cert,
            key,
            client_ca: None,
        };
        let (tls, port) = loop {
            match open(&files, address).await {
                Ok(opened) => break opened,
                Err(_) if std::mem::replace(&mut reported, true) => {}
                Err(error) => tracing::warn!(%address, "cannot serve the webhook; retrying: {error:#}"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        let (turns, policy) = (
            Arc::new(Semaphore::new(REVIEWS_MAX)),
            Policy::new(WEBHOOK_CONNECTIONS_MAX),
        );
        listener::accept(port, policy, shutdown, |stream, connection| {
            let (handshake, configuration, turns) =
                (tls.accept(stream), configuration.clone(), turns.clone());
            async move {
                if let Some(stream) = connection.handshake(handshake).await {
                    let handler =
                        move |request| respond(request, configuration.borrow().clone(), turns.clone());
                    connection.serve_http(stream, handler).await;
                }
            }
        })
        .await;
    }
}

async fn open(files: &ServerTls, address: SocketAddr) -> anyhow::Result<(TlsAcceptor, TcpListener)> {
    Ok((
        files.config(&["http/1.1"])?.into(),
        TcpListener::bind(address).await?,
    ))
}

/// After an error, the API server accepts the Ingress without warnings.
async fn respond<B>(
    body: B,
    configuration: Arc<Configuration>,
    turns: Arc<Semaphore>,
) -> Response<Full<Bytes>>
where
    B: Body<Error: std::error::Error + Send + Sync + 'static>,
{
    let received = tokio::time::timeout(REVIEW_TIMEOUT, async {
        let turn = turns.acquire_owned().await;
        let body = Limited::new(body, REVIEW_BYTES_MAX).collect().await;
        body.ok().map(|body| (body.to_bytes(), turn))
    });
    let outcome = match received.await {
        Ok(Some((body, turn))) => {
            blocking(move || {
                let _turn = turn;
                answer(&body, &configuration).map_err(|_| StatusCode::BAD_REQUEST)
            })
            .await
        }
        Ok(None) => Err(StatusCode::PAYLOAD_TOO_LARGE),
        Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
    };
    let mut response = Response::default();
    match outcome {
        Ok(review) => {
            *response.body_mut() = Full::from(review.to_string());
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        Err(status) => *response.status_mut() = status,
    }
    response
}

#[derive(Deserialize)]
struct Review {
    request: ReviewRequest,
}

#[derive(Deserialize)]
struct ReviewRequest {
    uid: String,
    object: Ingress,
}

fn answer(review: &[u8], configuration: &Arc<Configuration>) -> serde_json::Result<Value> {
    let Review { request } = serde_json::from_slice(review)?;
    let warnings = annotation_warnings(request.object, configuration);
    Ok(json!({
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "response": {"uid": request.uid, "allowed": true, "warnings": warnings},
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::tests::{annotated, config_map, ingress, objects, table};

    fn warnings(ingress: &Value, settings: Value) -> Vec<String> {
        let configuration = Configuration::read(&config_map("settings", settings), &objects(&[]).classes);
        let review = json!({"request": {"uid": "7", "object": ingress}}).to_string();
        let response = &answer(review.as_bytes(), &Arc::new(configuration)).unwrap()["response"];
        assert!(response["allowed"] == true && response["uid"] == "7");
        Vec::deserialize(&response["warnings"]).unwrap()
    }

    #[test]
    fn warnings_repeat_the_events_of_our_classes() {
        for (name, value, count) in [
            ("enable-cors", "true", 0),
            ("proxy-buffering", "on", 1),
            ("proxy-read-timeout", "soon", 1),
            ("whitelist-source-range", ",", 1),
            ("server-snippet", "deny all;", 1),
            ("canary-by-header-pattern", "(?u)a", 1),
            ("ssl-passthrough", "true", 1),
        ] {
            let mut ingress = annotated(ingress("a/web", "", &["/"]), name, value);
            let table = table(std::slice::from_ref(&ingress));
            let events = Vec::from_iter(
                table
                    .warnings()
                    .map(|note| format!("Ingress web: {}", note.message)),
            );
            assert_eq!(events.len(), count, "{name}");
            assert_eq!(warnings(&ingress, json!({})), events);
            ingress["spec"]["ingressClassName"] = "other".into();
            assert!(warnings(&ingress, json!({})).is_empty(), "{name}");
        }
    }

    #[test]
    fn settings_apply_and_their_problems_are_not_shown() {
        let ingress = annotated(ingress("a/web", "a.test", &["/"]), "auth-type", "basic");
        assert_eq!(warnings(&ingress, json!({})).len(), 1);
        assert!(warnings(&ingress, json!({"auth-secret": "users", "typo": "1"})).is_empty());
    }

    #[tokio::test]
    async fn malformed_large_and_surplus_reviews_get_errors() {
        for (bytes, turns, status) in [(1, 1, 400), (REVIEW_BYTES_MAX + 1, 1, 413), (1, 0, 503)] {
            let body = Full::<Bytes>::from(vec![b'{'; bytes]);
            let response = respond(body, Arc::default(), Arc::new(Semaphore::new(turns))).await;
            assert_eq!(response.status(), status);
        }
    }
}
