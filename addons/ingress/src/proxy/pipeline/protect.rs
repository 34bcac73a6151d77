//! Enforces the protections of a rule. Only this module can make a `Verdict`.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

use super::context::{Additions, Client, Step};
use super::matching::Matched;
use super::vouch::Vouched;
use crate::ingress::Table;
use crate::proxy::activity::Requester;
use crate::proxy::client_certificate;
use crate::proxy::error::Error;
use crate::proxy::rate::Permit;
use crate::proxy::shared::Shared;
use crate::routing::frontend::Frontend;
use crate::routing::template::Facts;
use crate::routing::{ACME_CHALLENGES, Route};

/// Proves that a client has passed all protections of a rule.
pub(in crate::proxy) struct Verdict {
    route: Arc<Route>,
    client: IpAddr,
    permit: Option<Permit>,
}

/// A request that has passed all but the login. Only the `login` stage may use it.
pub(super) struct Protected<'a> {
    pub request: Vouched<'a>,
    pub frontend: Option<Arc<Frontend>>,
    pub verdict: Verdict,
    pub needs_login: bool,
}

impl Verdict {
    /// For a connection or UDP session that carries no HTTP of ours, and so cannot pass a login.
    pub(in crate::proxy) fn for_stream(
        shared: &Shared,
        route: Arc<Route>,
        client: IpAddr,
    ) -> Result<Self, Error> {
        let mut verdict = Self::by_address(route, client)?;
        verdict.permit = shared.limit_rate(&verdict.route, client)?;
        Ok(verdict)
    }

    /// For a rule that asks for no credentials, such as an authenticator's.
    pub(in crate::proxy) fn by_address(route: Arc<Route>, client: IpAddr) -> Result<Self, Error> {
        check_address(&route, client)?;
        match route.options.login.is_set() || route.options.client_auth.is_set() {
            true => Err(Error::Forbidden),
            false => Ok(Self {
                route,
                client,
                permit: None,
            }),
        }
    }

    pub(in crate::proxy) fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub(in crate::proxy) fn requester(&self) -> Requester<'_> {
        Requester {
            client: self.client,
            namespace: self.route.namespace(),
            permit: self.permit.clone(),
        }
    }
}

impl<'a> Matched<'a> {
    pub(super) fn protect(
        self,
        client: &Client,
        table: &Table,
        body_bytes: u64,
        additions: &mut Additions,
    ) -> Result<Step<Protected<'a>>, Error> {
        let Self {
            mut request,
            route,
            frontend,
        } = self;
        request.apply_options(&route.options);
        let (facts, options) = (request.facts(), &route.options);
        additions.hsts = options.hsts.header(facts.https);
        require_known_client(&route, &facts)?;
        check_address(&route, facts.client)?;
        // A CA has no credentials.
        let is_solver = route.solves_challenge(facts.path);
        // A Gateway's listener has checked the connection.
        if frontend.is_none()
            && !is_solver
            && let Some(description) = check_connection(client, table, &route, &facts)?
        {
            request.describe_certificate(description);
        }
        let facts = request.facts();

        additions.login_cookies_on_errors = options.login.always_sets_cookie;
        // Browsers send no credentials with a preflight request.
        if let Some(status) = additions.add(route.action.filters.as_ref(), &facts) {
            return Ok(Step::Answer(status, Bytes::new()));
        }
        if let Some((status, location)) = options.redirects.iter().find_map(|to| to.apply(facts.target())) {
            return Err(Error::Redirect(status, location));
        }
        let permit = client.shared.limit_rate(&route, facts.client)?;
        if body_bytes > options.body_bytes_max {
            return Err(Error::TooLarge);
        }
        let needs_login = options.needs_login(facts.client) && !is_solver;
        let verdict = Verdict {
            route,
            client: facts.client,
            permit,
        };
        Ok(Step::Continue(Protected {
            request,
            frontend,
            verdict,
            needs_login,
        }))
    }
}

/// After a hop, an address list would judge a node in the client's place.
pub(super) fn require_known_client(route: &Route, facts: &Facts) -> Result<(), Error> {
    match facts.is_client_hidden && route.options.has_address_list() {
        true => Err(Error::Forbidden),
        false => Ok(()),
    }
}

fn check_address(route: &Route, client: IpAddr) -> Result<(), Error> {
    match !route.blocked && route.options.admits(client) {
        true => Ok(()),
        false => Err(Error::Forbidden),
    }
}

/// Enforces HTTPS and the client's certificate. Returns the headers that describe that certificate.
fn check_connection(
    client: &Client,
    table: &Table,
    route: &Route,
    facts: &Facts,
) -> Result<Option<HeaderMap>, Error> {
    // Challenges are exempt, so that a host's first certificate can be issued.
    let is_challenge = facts.path.starts_with(ACME_CHALLENGES.as_bytes());
    let site = table.has_tls_options.then(|| table.site(facts.host)).flatten();
    let is_passed_through = site.is_some_and(|site| site.passthrough.is_some());
    if !facts.https && (route.redirect_to_https && !is_challenge || is_passed_through) {
        let location = format!("https://{}{}", facts.host, facts.target())
            .into_bytes()
            .try_into();
        return Err(Error::Redirect(
            StatusCode::PERMANENT_REDIRECT,
            location.map_err(|_| Error::BadRequest)?,
        ));
    }
    if is_passed_through {
        return Err(Error::Misdirected);
    }
    let mut description = None;
    let own = Some(&route.options.client_auth).filter(|own| own.is_set());
    for options in site
        .and_then(|site| site.client_auth.as_ref())
        .into_iter()
        .chain(own)
    {
        // Browsers reuse an HTTP/2 connection for other hosts of its certificate. After 421 they open a new one.
        if client.peer.https
            && !client.asked_for_certificate
            && site.is_some_and(|site| site.asks_for_certificate)
        {
            return Err(Error::Misdirected);
        }
        description = Some(client_certificate::check(
            client.shared,
            options,
            client.certificate,
            facts,
        )?);
    }
    Ok(description)
}
