//! What the stages get besides the request, and what they return.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::watch;

use crate::proxy::client_certificate::ClientCertificate;
use crate::proxy::headers::Origin;
use crate::proxy::shared::Shared;
use crate::routing::Route;
use crate::routing::action::Filters;
use crate::routing::frontend::Frontend;
use crate::routing::template::Facts;

/// The port of a Gateway that a connection came to.
pub struct Entry {
    pub frontend: watch::Receiver<Arc<Frontend>>,
    /// Empty without TLS, or if the client sent none.
    pub server_name: String,
}

/// What the connection has established about the sender of a request.
pub(in crate::proxy) struct Client<'a> {
    pub shared: &'a Shared,
    pub peer: &'a Origin,
    /// `None` at the ports for Ingresses.
    pub entry: Option<&'a Entry>,
    pub asked_for_certificate: bool,
    pub certificate: Option<&'a ClientCertificate>,
}

pub(in crate::proxy) enum Step<T> {
    /// The proxy answers the request itself.
    Answer(StatusCode, Bytes),
    Continue(T),
}

/// What any response to the request gets, also an error.
#[derive(Default)]
pub(in crate::proxy) struct Additions {
    /// The rule that matched, for its metrics.
    pub route: Option<Arc<Route>>,
    pub cors: Option<Box<HeaderMap>>,
    pub varies_by_origin: bool,
    pub hsts: Option<HeaderValue>,
    /// Those of the rule, and then of its backend.
    pub filters: Vec<Arc<Filters>>,
    pub login_cookies: Vec<HeaderValue>,
    pub login_cookies_on_errors: bool,
}

impl Additions {
    /// Returns the status of the answer, if the filters make this a CORS preflight request.
    pub(super) fn add(&mut self, filters: Option<&Arc<Filters>>, facts: &Facts) -> Option<StatusCode> {
        self.filters.push(filters?.clone());
        let cors = filters?.cors.as_ref()?;
        (self.cors, self.varies_by_origin) = (cors.grant(&facts.head.headers).map(Box::new), cors.varies());
        cors.preflight_status(facts.head, self.cors.is_some())
    }
}
