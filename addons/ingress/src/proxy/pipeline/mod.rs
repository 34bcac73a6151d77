//! The stages that every HTTP request passes, for Ingresses and Gateways alike. No I/O.
//!
//! | Stage | Result |
//! |---|---|
//! | `normalize` | `Normalized`: one spelling of the host and path |
//! | `vouch` | `Vouched`: the proxy's statements about the client replace the client's own |
//! | `matching` | `Matched`: the rule |
//! | `protect` | `Pending`, and after the login `Cleared`, with the `Verdict` |
//! | `forward` | `Outgoing`: the backend or canary, the mirrors, and the heads that they get |
//!
//! Each stage consumes the result of the previous one, and the `Upstream` of a rule cannot be made without a `Verdict`.

mod forward;
mod matching;
mod normalize;
mod protect;
mod vouch;

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::client_certificate::ClientCertificate;
use super::frontend::Entry;
use super::headers::Origin;
use super::{Error, Shared};
use crate::ingress::Table;
use crate::routing::Route;
use crate::routing::action::Filters;
use crate::routing::template::Facts;
pub(super) use forward::Outgoing;
use normalize::Normalized;
pub(super) use protect::{Pending, Verdict};
pub(super) use vouch::Vouched;

/// What the connection has established about the sender of a request.
pub(super) struct Client<'a> {
    pub shared: &'a Shared,
    pub peer: &'a Origin,
    /// `None` at the ports for Ingresses.
    pub entry: Option<&'a Entry>,
    pub asked_for_certificate: bool,
    pub certificate: Option<&'a ClientCertificate>,
}

pub(super) enum Step<T> {
    /// The proxy answers the request itself.
    Answer(StatusCode, Bytes),
    Continue(T),
}

/// What any response to the request gets, also an error.
#[derive(Default)]
pub(super) struct Additions {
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
    fn add(&mut self, filters: Option<&Arc<Filters>>, facts: &Facts) -> Option<StatusCode> {
        self.filters.push(filters?.clone());
        let cors = filters?.cors.as_ref()?;
        (self.cors, self.varies_by_origin) = (cors.grant(&facts.head.headers).map(Box::new), cors.varies());
        cors.preflight_status(facts.head, self.cors.is_some())
    }
}

/// Runs the stages up to the login. `body_bytes` is the length that the client has announced.
pub(super) fn admit<'a>(
    client: &Client<'a>,
    table: &Table,
    head: &'a mut Parts,
    body_bytes: u64,
    additions: &mut Additions,
) -> Result<Step<Pending<'a>>, Error> {
    let request = Normalized::new(head)?.vouch(client.peer, &table.settings)?;
    if let Some(answer) = matching::challenge(client, table, &request) {
        return Ok(Step::Answer(StatusCode::OK, answer));
    }
    let matched = request.find_rule(client, table)?;
    additions.route = Some(matched.route.clone());
    matched.protect(client, table, body_bytes, additions)
}
