//! Decides what becomes of a request: routing, access checks, redirects, and the head that the backend gets.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use super::connection::Connection;
use super::headers::{self, Origin};
use super::login::Checks;
use super::mirror::MirroredRequest;
use super::rate::Permit;
use super::upstream::Upstream;
use super::{Error, client_certificate, frontend};
use crate::routing::action::Filters;
use crate::routing::template::Facts;
use crate::routing::{ACME_CHALLENGES, Route, Table, path};

pub enum Decision {
    Challenge(Bytes),
    Preflight(StatusCode),
    Forward(Destination),
}

/// What a rule makes of a request, before its head is rewritten.
#[expect(clippy::large_enum_variant, reason = "nearly every request has the large one")]
pub enum Admission {
    Preflight(StatusCode),
    Forward(Destination, Changes),
}

pub struct Destination {
    pub route: Arc<Route>,
    pub client: IpAddr,
    pub permit: Option<Permit>,
    pub login: Option<Box<Checks>>,
    /// Only a client that passes the login learns of an error.
    pub upstream: Result<Upstream, Error>,
    pub upgrade: Option<OnUpgrade>,
    pub affinity_cookie: Option<HeaderValue>,
    pub accepts_gzip: bool,
    pub mirrors: Vec<MirroredRequest>,
}

impl Destination {
    pub fn new(route: Arc<Route>, client: IpAddr, upstream: Result<Upstream, Error>) -> Self {
        Self {
            route,
            client,
            permit: None,
            login: None,
            upstream,
            upgrade: None,
            affinity_cookie: None,
            accepts_gzip: false,
            mirrors: Vec::new(),
        }
    }
}

/// What any response to the request gets, also an error.
#[derive(Default)]
pub struct Additions {
    /// The rule that matched, for its metrics.
    pub route: Option<Arc<Route>>,
    pub cors: Option<Box<HeaderMap>>,
    pub varies_by_origin: bool,
    /// Those of a Gateway route's rule, and then of its backend.
    pub filters: Vec<Arc<Filters>>,
    pub login_cookies: Vec<HeaderValue>,
    pub login_cookies_on_errors: bool,
}

impl Additions {
    fn new(route: &Arc<Route>, request: &HeaderMap) -> Self {
        let options = &route.options;
        Self {
            route: Some(route.clone()),
            cors: options.cors.grant(request).map(Box::new),
            varies_by_origin: options.cors.varies(),
            filters: Vec::new(),
            login_cookies: Vec::new(),
            login_cookies_on_errors: options.login.always_sets_cookie,
        }
    }
}

/// What changes in the head of an admitted request.
#[derive(Default)]
pub struct Changes {
    pub uri: Option<Uri>,
    pub mirrors: Vec<Upstream>,
    pub host: Option<HeaderValue>,
    certificate: Option<HeaderMap>,
}

impl Changes {
    fn new(route: &Route, facts: &Facts, certificate: Option<HeaderMap>) -> Option<Self> {
        let host = match &route.options.upstream_host {
            Some(host) => Some(host.header(facts)?),
            None => None,
        };
        let uri = route.rewritten(facts.path, facts.head.uri.query()).ok()?;
        Some(Self {
            uri,
            mirrors: Vec::new(),
            host,
            certificate,
        })
    }
}

/// If the request is to be forwarded, rewrites `head` for the backend.
pub fn decide(
    connection: &Connection,
    table: &Table,
    head: &mut Parts,
    body: &Incoming,
    additions: &mut Additions,
) -> Result<Decision, Error> {
    let shared = &connection.shared;
    let authority = headers::authority(head)
        .filter(|_| head.method != Method::CONNECT)
        .ok_or(Error::BadRequest)?;
    let (host, port) = headers::split_authority(&authority).ok_or(Error::BadRequest)?;
    let path = path::normalize(head.uri.path()).ok_or(Error::BadRequest)?;
    if let Some(token) = head.uri.path().strip_prefix(ACME_CHALLENGES)
        && let Some(answer) = shared
            .challenges
            .read()
            .get(&(host.to_string(), token.to_owned()))
    {
        return Ok(Decision::Challenge(answer.clone()));
    }
    let origin = connection
        .peer
        .resolve(&head.headers, &table.settings.trusted_proxies)
        .ok_or(Error::Forbidden)?;
    let facts = Facts {
        head,
        authority: &authority,
        host: &host,
        path: &path,
        client: origin.ip,
        https: origin.https,
    };
    let admission = match &connection.entry {
        Some(entry) => frontend::admit(connection, entry, &table.settings, &facts, additions)?,
        None => admit(connection, table, &facts, &origin, body, additions)?,
    };
    let (mut to, changes) = match admission {
        Admission::Preflight(status) => return Ok(Decision::Preflight(status)),
        Admission::Forward(to, changes) => (to, changes),
    };
    rewrite(
        head,
        &mut to,
        changes,
        &additions.filters,
        (&origin, &authority, port),
        !body.is_end_stream(),
    )?;
    Ok(Decision::Forward(to))
}

/// Applies the rule and the options of an Ingress.
fn admit(
    connection: &Connection,
    table: &Table,
    facts: &Facts,
    origin: &Origin,
    body: &Incoming,
    additions: &mut Additions,
) -> Result<Admission, Error> {
    let (shared, head) = (&connection.shared, facts.head);
    let route = find_route(table, facts)?;
    additions.route = Some(route.clone());
    if route.blocked || !route.options.admits(facts.client) {
        return Err(Error::Forbidden);
    }
    let options = &route.options;
    let certificate = check_connection(connection, table, route, facts)?;
    *additions = Additions::new(route, &head.headers);
    // Browsers send no credentials with a preflight request.
    if additions.cors.is_some() && head.method == Method::OPTIONS {
        return Ok(Admission::Preflight(StatusCode::NO_CONTENT));
    }
    if let Some((status, location)) = options.redirects.iter().find_map(|to| to.apply(facts.target())) {
        return Err(Error::Redirect(status, location));
    }
    let permit = shared.limit_rate(route, origin.ip)?;
    if body.size_hint().lower() > options.body_bytes_max {
        return Err(Error::TooLarge);
    }
    let login = options
        .login
        .is_set()
        .then(|| Checks::prepare(shared, table, route, facts, origin).map(Box::new));
    let (upstream, affinity_cookie) = match Upstream::choose(shared, route, facts) {
        Ok((upstream, cookie)) => (Ok(upstream), cookie),
        Err(error) => (Err(error), None),
    };
    let to = Destination {
        permit,
        login: login.transpose()?,

        affinity_cookie,
        accepts_gzip: options.compression.is_accepted_by(head),
        ..Destination::new(route.clone(), origin.ip, upstream)
    };
    let changes = Changes::new(route, facts, certificate).ok_or(Error::BadRequest)?;
    Ok(Admission::Forward(to, changes))
}

fn find_route<'a>(table: &'a Table, facts: &Facts) -> Result<&'a Arc<Route>, Error> {
    if let Some(host) = table.www_redirect(facts.host) {
        let location = format!("{}://{host}{}", facts.scheme(), facts.target()).try_into();
        return Err(Error::Redirect(
            StatusCode::PERMANENT_REDIRECT,
            location.map_err(|_| Error::BadRequest)?,
        ));
    }
    if facts.path == b"/"
        && let Some(root) = table.site(facts.host).and_then(|site| site.app_root.as_ref())
    {
        let location = [
            facts.scheme().as_bytes(),
            b"://",
            facts.authority.as_bytes(),
            root.as_bytes(),
        ]
        .concat();
        return Err(Error::Redirect(
            StatusCode::FOUND,
            location.try_into().map_err(|_| Error::BadRequest)?,
        ));
    }
    Ok(table.route(facts.host, facts.path)?)
}

/// Enforces HTTPS and the client's certificate. Returns the headers that describe that certificate.
fn check_connection(
    connection: &Connection,
    table: &Table,
    route: &Route,
    facts: &Facts,
) -> Result<Option<HeaderMap>, Error> {
    // Challenges are exempt, so that a host's first certificate can be issued.
    let is_challenge = facts.path.starts_with(ACME_CHALLENGES.as_bytes());
    let is_solver = is_challenge && route.matcher.literal().starts_with(ACME_CHALLENGES.as_bytes());
    let site = table
        .has_tls_options
        .then(|| table.site(facts.host))
        .flatten()
        .filter(|_| !is_solver);
    let is_passed_through = site.is_some_and(|site| site.passthrough.is_some());
    if !facts.https && (route.redirect_to_https && !is_challenge || is_passed_through) {
        let location = format!("https://{}{}", facts.host, facts.target()).try_into();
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
        // Browsers reuse an HTTP/2 connection for other hosts of its certificate. They open a new one after this status.
        if connection.peer.https
            && !connection.asked_for_certificate
            && site.is_some_and(|site| site.asks_for_certificate)
        {
            return Err(Error::Misdirected);
        }
        let shown = connection.certificate.as_deref();
        description = Some(client_certificate::check(
            &connection.shared,
            options,
            shown,
            facts,
        )?);
    }
    Ok(description)
}

fn rewrite(
    head: &mut Parts,
    to: &mut Destination,
    changes: Changes,
    filters: &[Arc<Filters>],
    (origin, authority, port): (&Origin, &HeaderValue, Option<u16>),
    has_body: bool,
) -> Result<(), Error> {
    let Ok(upstream) = &mut to.upstream else {
        return Ok(());
    };
    if let Some(uri) = changes.uri {
        head.uri = uri;
    }
    let upgrade = headers::requested_upgrade(head);
    headers::set_forwarded(&mut head.headers, origin, authority, port);
    if let Some(description) = changes.certificate {
        client_certificate::describe(&mut head.headers, description);
    }
    if let Some(prefix) = &to.route.options.forwarded_prefix {
        head.headers.insert("x-forwarded-prefix", prefix.clone());
    }
    for filters in filters {
        headers::change(&mut head.headers, &filters.request_headers);
    }
    let host = changes.host.as_ref().unwrap_or(authority);
    for upstream in changes.mirrors.into_iter().filter(|_| upgrade.is_none()) {
        let mut head = head.clone();
        let converted = headers::convert(&mut head, host, upstream.protocol, has_body);
        to.mirrors
            .extend(converted.map(|()| MirroredRequest { head, upstream }));
    }
    to.upgrade = upgrade.and_then(|name| {
        upstream.protocol.http2 = false;
        head.headers
            .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        head.headers.insert(UPGRADE, name);
        head.extensions.remove()
    });
    headers::convert(head, host, upstream.protocol, has_body).ok_or(Error::BadRequest)
}
