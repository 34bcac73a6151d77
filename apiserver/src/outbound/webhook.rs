//! Calls admission and conversion webhooks. As upstream, only a webhook on loopback is offered HTTP/2: HTTP/1.1 lets a
//! Service or a load balancer spread the calls.
//!
//! Where the server chooses the endpoint itself, it does so for each call, and keeps connections by endpoint.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use http::{Request, StatusCode, header};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector};
use keelson_admission::dynamic::webhook::Place;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use serde_json::Value;

use super::dial::{Dial, Services};
use super::identities::{Identities, Identity};
use super::kubeconfig::{UnusableConfig, present_certificate};
use super::own_slices::OwnSlices;
use super::proxy::{self, ExternalDial};
use super::{Client, OVERSIZED, rest, service, trust};
use crate::cache::ResourceCache;
use crate::limits::WEBHOOK_CLIENTS_MAX;

/// The target and timeout of a webhook call.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub place: &'a Place,
    /// PEM; empty: the system's authorities.
    pub ca_bundle: &'a [u8],
    pub timeout: Duration,
    pub identities: Option<&'a Identities>,
}

/// How a call reaches its webhook.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Route {
    Url,
    LoopbackUrl,
    /// Through the Service's cluster IP or external name.
    Service,
    /// To an endpoint, whose certificate must have this name.
    Endpoint(String),
}

/// The route, the CA bundle, and the identity presented to the webhook.
type Key = (Route, Vec<u8>, Option<String>);

/// One pooled client per CA bundle and identity.
pub struct Clients {
    services: Services,
    slices: Option<Arc<ResourceCache>>,
    /// Never locked during a call.
    by_bundle: Mutex<HashMap<Key, Client>>,
}

impl Clients {
    pub fn new(services: Services) -> Self {
        Self {
            services,
            slices: None,
            by_bundle: Mutex::default(),
        }
    }

    /// Finds a Service's EndpointSlices by this cache's label index.
    pub(crate) fn with_slices(self, slices: Option<Arc<ResourceCache>>) -> Self {
        Self { slices, ..self }
    }

    /// The route of one call, and the start of its request. `address` is the webhook's URL.
    fn route(&self, place: &Place, address: &str) -> Result<(Route, Builder), Failure> {
        let Place::Service {
            namespace,
            name,
            port,
            ..
        } = place
        else {
            let is_local = address.parse().is_ok_and(|uri| proxy::is_loopback(&uri));
            let route = if is_local { Route::LoopbackUrl } else { Route::Url };
            return Ok((route, Request::post(address)));
        };
        let wanted = service::Service {
            namespace: namespace.clone(),
            name: name.clone(),
            port: *port,
        };
        if !self.services.is_reached_by_endpoint(&wanted) {
            return Ok((Route::Service, Request::post(address)));
        }
        let reader = OwnSlices {
            reader: &*self.services.reader,
            slices: self.slices.as_deref(),
            service: name,
        };
        let endpoint = service::resolve(&reader, &wanted, true).map_err(Failure::new)?;
        let server_name = format!("{name}.{namespace}.svc");
        let host = format!("{server_name}:{port}");
        let request = Request::post(address.replacen(&host, &endpoint, 1)).header(header::HOST, host);
        Ok((Route::Endpoint(server_name), request))
    }

    fn client(
        &self,
        call: Call<'_>,
        route: Route,
        identity: Option<&Identity>,
    ) -> Result<Client, UnusableConfig> {
        let key = (
            route,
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
        let mut tls = trust::config(call.ca_bundle).map_err(UnusableConfig::Trust)?;
        if let Some(identity) = identity {
            present_certificate(&mut tls, &identity.user)?;
        }
        let client = match &key.0 {
            Route::Url => Client::external(HttpsConnector::from((ExternalDial::from_environment(), tls))),
            Route::LoopbackUrl => {
                tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                Client::new(HttpsConnector::from((Dial { services: None }, tls)))
            }
            Route::Service => {
                let services = Some(self.services.clone());
                Client::new(HttpsConnector::from((Dial { services }, tls)))
            }
            Route::Endpoint(name) => {
                let name = ServerName::try_from(name.clone()).map_err(UnusableConfig::ServiceName)?;
                let name = Arc::new(FixedServerNameResolver::new(name));
                Client::new(HttpsConnector::new(Dial { services: None }, tls, true, name))
            }
        };
        clients.insert(key, client.clone());
        Ok(client)
    }

    /// The body of the webhook's answer.
    ///
    /// # Errors
    /// The webhook is unreachable or returned an error.
    pub async fn post(&self, call: Call<'_>, review: &Value) -> Result<Bytes, Failure> {
        let body = self.post_bounded(call, review).await?;
        body.ok_or_else(|| Failure::new(OVERSIZED.to_owned()))
    }

    /// As [`Self::post`], but an answer that is too large is `None`, because the webhook did not fail.
    pub(crate) async fn post_bounded(
        &self,
        call: Call<'_>,
        review: &Value,
    ) -> Result<Option<Bytes>, Failure> {
        let address = address(call.place, call.timeout);
        let failed = |why: &str| Failure::new(why.to_owned());
        let broken = |why: &str| failed(&format!("Post {address:?}: {why}"));
        let identity = call.identities.and_then(|identities| identities.find(&address));
        let (route, request) = self
            .route(call.place, &address)
            .map_err(|why| broken(&why.told))?;
        let client = self
            .client(call, route, identity)
            .map_err(|error| failed(&error.to_string()))?;
        let body = serde_json::to_vec(review).map_err(|error| failed(&error.to_string()))?;
        let mut request = request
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
        let response = client.call_webhook(request, call.timeout).await;
        let response = response.map_err(|error| broken(&error.to_string()))?;
        match response.status() {
            status if (StatusCode::OK..=StatusCode::PARTIAL_CONTENT).contains(&status) => {
                Ok(response.into_body())
            }
            status => Err(Failure {
                told: refused(status, response.body().as_deref().unwrap_or_default()),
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
        } => format!("https://{name}.{namespace}.svc:{port}/{path}"),
    };
    format!("{}?timeout={}s", rest::with_clean_path(&base), timeout.as_secs())
}

/// Bytes of a webhook's refusal that are shown.
const SHOWN_BYTES: usize = 1024;

/// Upstream's message for an error response.
fn refused(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES)]);
    match status.as_u16() {
        404 => "the server could not find the requested resource".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later".to_owned(),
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
