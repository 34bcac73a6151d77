//! Calls admission and conversion webhooks. Uses HTTP/1.1, as upstream, so that a Service balances the connections.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use hyper_rustls::HttpsConnector;
use keelson_admission::dynamic::webhook::Place;
use parking_lot::Mutex;
use serde_json::Value;

use super::dial::{Dial, Services};
use super::identities::{Identities, Identity};
use super::kubeconfig::present_certificate;
use super::proxy::ExternalDial;
use super::{Client, trust};
use crate::limits::{WEBHOOK_ANSWER_BYTES_MAX, WEBHOOK_CLIENTS_MAX};

/// The target and timeout of a webhook call.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub place: &'a Place,
    /// PEM; empty: the system's authorities.
    pub ca_bundle: &'a [u8],
    pub timeout: Duration,
    pub identities: Option<&'a Identities>,
}

/// Whether the webhook is a Service, its CA bundle, and the identity presented to it.
type Key = (bool, Vec<u8>, Option<String>);

/// One pooled client per CA bundle and identity.
pub struct Clients {
    services: Services,
    /// Never locked during a call.
    by_bundle: Mutex<HashMap<Key, Client>>,
}

impl Clients {
    pub fn new(services: Services) -> Self {
        Self {
            services,
            by_bundle: Mutex::default(),
        }
    }

    fn client(&self, call: Call<'_>, identity: Option<&Identity>) -> Result<Client, String> {
        let by_service = matches!(call.place, Place::Service { .. });
        let key = (
            by_service,
            call.ca_bundle.to_vec(),
            identity.map(|identity| identity.key.clone()),
        );
        let mut clients = self.by_bundle.lock();
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        if clients.len() >= WEBHOOK_CLIENTS_MAX {
            // CA bundles rotate, and nothing signals that an old one is unused.
            clients.clear();
        }
        let services = by_service.then(|| self.services.clone());
        let mut tls = trust::config(call.ca_bundle).map_err(|error| error.to_string())?;
        if let Some(identity) = identity {
            present_certificate(&mut tls, &identity.user)?;
        }
        let client = match services {
            Some(_) => Client::new(HttpsConnector::from((Dial { services }, tls))),
            None => Client::external(HttpsConnector::from((ExternalDial::from_environment(), tls))),
        };
        clients.insert(key, client.clone());
        Ok(client)
    }

    /// The body of the webhook's answer.
    ///
    /// # Errors
    /// The webhook is unreachable or returned an error.
    pub async fn post(&self, call: Call<'_>, review: &Value) -> Result<Bytes, Failure> {
        let address = address(call.place, call.timeout);
        let failed = |why: &str| Failure::new(why.to_owned());
        let broken = |why: &str| failed(&format!("Post {address:?}: {why}"));
        let identity = call.identities.and_then(|identities| identities.find(&address));
        let client = self.client(call, identity).map_err(|why| failed(&why))?;
        let body = serde_json::to_vec(review).map_err(|error| failed(&error.to_string()))?;
        let mut request = Request::post(&address)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, "kube-apiserver-admission")
            .body(Bytes::from(body))
            .map_err(|error| failed(&error.to_string()))?;
        if let Some(identity) = identity {
            let header = identity
                .credentials
                .authorization()
                .await
                .map_err(|error| failed(&error.to_string()))?;
            request
                .headers_mut()
                .extend(header.map(|value| (header::AUTHORIZATION, value)));
        }
        let response = client
            .fetch(request, call.timeout, WEBHOOK_ANSWER_BYTES_MAX)
            .await;
        let response = response.map_err(|error| broken(&error.to_string()))?;
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            status => Err(Failure {
                told: refused(status, response.body()),
                logged: format!("the webhook returned {status}"),
            }),
        }
    }
}

/// Why a webhook gave no answer.
pub struct Failure {
    /// For the client, whose object a webhook's own words may repeat.
    pub told: String,
    /// For the log, which must not hold them.
    pub logged: String,
}

impl Failure {
    pub fn new(why: String) -> Self {
        Self {
            told: why.clone(),
            logged: why,
        }
    }

    pub fn within(self, what: &str) -> Self {
        Self {
            told: format!("{what}: {}", self.told),
            logged: format!("{what}: {}", self.logged),
        }
    }
}

/// The webhook's URL, with the timeout in its query.
fn address(place: &Place, timeout: Duration) -> String {
    let base = match place {
        Place::Url(url) => url.clone(),
        Place::Service {
            namespace,
            name,
            path,
            port,
        } => format!(
            "https://{name}.{namespace}.svc:{port}/{}",
            path.trim_start_matches('/')
        ),
    };
    let slash = if base.matches('/').count() < 3 { "/" } else { "" };
    format!("{base}{slash}?timeout={}s", timeout.as_secs())
}

/// Bytes of a webhook's refusal that are shown.
const SHOWN_BYTES: usize = 1024;

/// Upstream's message for an error response.
fn refused(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES)]);
    match status.as_u16() {
        404 => "the server could not find the requested resource".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        500..600 => format!(
            "an error on the server ({:?}) has prevented the request from succeeding",
            text.trim()
        ),
        _ => format!("the server rejected our request for an unknown reason ({status})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_upstreams() {
        let service = |path: &str| Place::Service {
            namespace: "ns".to_owned(),
            name: "hook".to_owned(),
            path: path.to_owned(),
            port: 443,
        };
        for (place, wanted) in [
            (service("/mutate"), "https://hook.ns.svc:443/mutate?timeout=5s"),
            (service(""), "https://hook.ns.svc:443/?timeout=5s"),
            (
                Place::Url("https://a.example".to_owned()),
                "https://a.example/?timeout=5s",
            ),
            (
                Place::Url("https://a.example/b".to_owned()),
                "https://a.example/b?timeout=5s",
            ),
        ] {
            assert_eq!(address(&place, Duration::from_secs(5)), wanted);
        }
    }
}
