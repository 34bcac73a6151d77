//! Basic authentication, and the request to an external authenticator.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, SET_COOKIE, UPGRADE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, response};

use super::context::Additions;
use super::protect::{Protected, Verdict};
use super::upstream::Upstream;
use super::vouch::Vouched;
use crate::credentials::{Credentials, Passwords};
use crate::ingress::Table;
use crate::ingress::authenticators::Destination;
use crate::limits::{AUTH_DEPTH_MAX, HEAD_BYTES_MAX};
use crate::proxy::activity::Requester;
use crate::proxy::error::Error;
use crate::proxy::headers;
use crate::proxy::shared::Shared;
use crate::routing::frontend::Frontend;
use crate::routing::options::login::{AuthUrl, Authenticator, Login};
use crate::routing::template::{Facts, Template};
use crate::routing::{Route, path};

/// Counts the authentication requests that led to this one. An authenticator's name may lead back to the proxy.
const DEPTH: &str = "x-keelson-auth-depth";

/// A request that waits for its login. It holds no reference to the table.
pub(in crate::proxy) struct Pending<'a> {
    withheld: Cleared<'a>,
    login: Option<Box<Checks>>,
}

pub(in crate::proxy) struct Cleared<'a> {
    pub(super) request: Vouched<'a>,
    pub(super) frontend: Option<Arc<Frontend>>,
    pub(super) verdict: Verdict,
    /// The headers of the authenticator's answer.
    pub(super) identity: Option<Box<HeaderMap>>,
}

/// What a request must still pass.
struct Checks {
    password: Option<(Arc<Passwords>, Vec<u8>, Vec<u8>)>,
    subrequest: Option<Subrequest>,
}

pub(in crate::proxy) struct Subrequest {
    pub head: Parts,
    pub authority: HeaderValue,
    pub server: Server,
    sign_in: Option<HeaderValue>,
}

pub(in crate::proxy) enum Server {
    Known(Upstream),
    Remote(String, u16),
}

impl<'a> Pending<'a> {
    pub(super) fn new(shared: &Shared, table: &Table, protected: Protected<'a>) -> Result<Self, Error> {
        let Protected {
            request,
            frontend,
            verdict,
            needs_login,
        } = protected;
        let prepare = || Checks::prepare(shared, table, frontend.as_deref(), verdict.route(), &request);
        let login = needs_login.then(prepare).transpose()?.map(Box::new);
        let withheld = Cleared {
            request,
            frontend,
            verdict,
            identity: None,
        };
        Ok(Self { withheld, login })
    }

    pub(in crate::proxy) fn route(&self) -> &Arc<Route> {
        self.withheld.verdict.route()
    }

    pub(in crate::proxy) fn requester(&self) -> Requester<'_> {
        self.withheld.verdict.requester()
    }

    /// `ask` sends a request to the authenticator.
    pub(in crate::proxy) async fn log_in<F>(
        mut self,
        shared: &Shared,
        ask: impl FnOnce(Subrequest) -> F,
        additions: &mut Additions,
    ) -> Result<Cleared<'a>, Error>
    where
        F: Future<Output = Result<response::Parts, Error>>,
    {
        if let Some(login) = self.login.take() {
            // Boxed to keep the future small in the common case.
            let passed = Box::pin(login.pass(shared, self.route(), ask, &mut additions.login_cookies));
            self.withheld.identity = passed.await?.map(Box::new);
        }
        Ok(self.withheld)
    }
}

impl Checks {
    fn prepare(
        shared: &Shared,
        table: &Table,
        frontend: Option<&Frontend>,
        route: &Route,
        request: &Vouched,
    ) -> Result<Self, Error> {
        let (login, facts) = (&route.options.login, &request.facts());
        let mut password = None;
        if let Some(reference) = login.passwords() {
            let Credentials::Passwords(passwords) = &*shared.credentials(reference)? else {
                return Err(Error::NoCredentials);
            };
            password = basic(&facts.head.headers).map(|(user, given)| (passwords.clone(), user, given));
            if password.is_none() && !(login.satisfies_any && login.url.is_some()) {
                return Err(Error::Unauthorized(Some(login.challenge())));
            }
        }
        let subrequest = login
            .url
            .as_ref()
            .map(|url| Subrequest::new(shared, table, frontend, route, url, facts));
        let mut subrequest = subrequest.transpose()?;
        if let Some(subrequest) = &mut subrequest {
            // An authenticator's name may lead back to the proxy, and the rule's headers must not reset the count.
            request.hops().write(&mut subrequest.head.headers);
        }
        Ok(Self { password, subrequest })
    }

    /// Returns the headers of the authenticator's answer, and adds its cookies to `cookies`.
    async fn pass<F>(
        self,
        shared: &Shared,
        route: &Route,
        ask: impl FnOnce(Subrequest) -> F,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<Option<HeaderMap>, Error>
    where
        F: Future<Output = Result<response::Parts, Error>>,
    {
        let (login, namespace) = (&route.options.login, route.namespace());
        if let Some((passwords, user, given)) = self.password {
            let is_right = match passwords.recall(&user, &given) {
                Some(is_right) => is_right,
                None => {
                    shared
                        .offload
                        .run(namespace, move || passwords.check(&user, &given))
                        .await
                        == Some(true)
                }
            };
            if is_right && login.satisfies_any {
                return Ok(None);
            }
            let has_other_way = login.satisfies_any && self.subrequest.is_some();
            if !is_right && !has_other_way {
                return Err(Error::Unauthorized(Some(login.challenge())));
            }
        }
        let Some(mut subrequest) = self.subrequest else {
            return Ok(None);
        };
        let sign_in = subrequest.sign_in.take();
        let answer = ask(subrequest).await?;
        cookies.extend(answer.headers.get_all(SET_COOKIE).iter().cloned());
        match (answer.status, sign_in) {
            (status, _) if status.is_success() => Ok(Some(answer.headers)),
            (StatusCode::UNAUTHORIZED, Some(location)) => Err(Error::Redirect(StatusCode::FOUND, location)),
            (StatusCode::UNAUTHORIZED, None) => {
                let own = login
                    .passwords()
                    .filter(|_| login.satisfies_any)
                    .map(|_| login.challenge());
                Err(Error::Unauthorized(
                    answer.headers.get(WWW_AUTHENTICATE).cloned().or(own),
                ))
            }
            (StatusCode::FORBIDDEN, _) => Err(Error::Forbidden),
            (status, _) => Err(Error::authenticator(format!("status {status}"))),
        }
    }
}

/// The user and the password.
fn basic(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    // With two, the backend might believe the one that was not checked.
    let (Some(value), None) = (values.next(), values.next()) else {
        return None;
    };
    let (_, encoded) = value
        .to_str()
        .ok()?
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = STANDARD.decode(encoded.trim()).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some((pair[..colon].to_vec(), pair[colon + 1..].to_vec()))
}

fn next_depth(headers: &HeaderMap) -> Result<u16, Error> {
    match headers
        .get(DEPTH)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(0)
    {
        depth @ ..AUTH_DEPTH_MAX => Ok(depth + 1),
        _ => Err(Error::authenticator("authentication requests form a loop")),
    }
}

impl Subrequest {
    fn new(
        shared: &Shared,
        table: &Table,
        frontend: Option<&Frontend>,
        route: &Route,
        url: &AuthUrl,
        facts: &Facts,
    ) -> Result<Self, Error> {
        let (login, own) = (&route.options.login, route.namespace());
        let target = url
            .target
            .url(facts)
            .and_then(|target| PathAndQuery::try_from(target).ok());
        let target = target.ok_or(Error::BadRequest)?;
        let normalized = path::normalize(target.path()).ok_or(Error::BadRequest)?;
        let mut head = Request::new(()).into_parts().0;
        (head.method, head.uri, head.version) =
            (login.method.clone(), target.clone().into(), facts.head.version);
        head.headers = request_headers(login, facts).ok_or(Error::BadRequest)?;
        if let Some(map) = login.header_map() {
            let Credentials::Headers(listed) = &*shared.credentials(map)? else {
                return Err(Error::NoCredentials);
            };
            set_headers(&mut head.headers, listed, facts).ok_or(Error::BadRequest)?;
        }
        head.headers
            .insert(DEPTH, next_depth(&facts.head.headers)?.into());
        let destination = match (frontend, &url.server) {
            (None, _) => table
                .authenticator(url, own, facts.host, &normalized)
                .map_err(Error::authenticator)?,
            (Some(_), Authenticator::Host(host)) => Destination::Remote(host),
            (Some(_), _) => {
                Destination::Service(route.action.authenticator.as_ref().ok_or(Error::InvalidBackend)?)
            }
        };
        // A namespace chooses its own CA, and so the identities that it can present.
        let mut is_stranger = matches!(destination, Destination::Public(_));
        let server = match destination {
            Destination::Remote(host) => Server::Remote(host.to_owned(), url.port),
            Destination::Service(backend) | Destination::Public(backend) => {
                let endpoints = backend.endpoints().map_err(Error::authenticator)?;
                let upstream = Upstream::of_authenticator(endpoints, backend.next_turn(), url.https);
                let upstream = upstream.with_policy(shared, frontend, backend);
                Server::Known(upstream.ok_or(Error::InvalidBackend)?)
            }
            Destination::Routed(host) => {
                let other = table
                    .authenticating_route(own, host, &normalized)
                    .map_err(Error::authenticator)?;
                is_stranger = other.namespace() != own && route.options.client_auth.is_set();
                Server::Known(through_rule(shared, other, facts, &mut head, &normalized)?)
            }
        };
        if is_stranger {
            for name in headers::CERTIFICATE_HEADERS {
                head.headers.remove(name);
            }
        }
        Ok(Self {
            head,
            authority: url.authority.as_ref().unwrap_or(facts.authority).clone(),
            server,
            sign_in: login.sign_in.as_ref().and_then(|url| url.header(facts)),
        })
    }
}

fn request_headers(login: &Login, facts: &Facts) -> Option<HeaderMap> {
    let mut headers = facts.head.headers.clone();
    for name in [CONNECTION, UPGRADE, CONTENT_LENGTH] {
        headers.remove(name);
    }
    if [Method::POST, Method::PUT, Method::PATCH].contains(&login.method) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    let target = HeaderValue::from_bytes(facts.target().as_bytes()).ok()?;
    let redirect = login
        .request_redirect
        .as_ref()
        .map_or(Some(target.clone()), |text| text.header(facts))?;
    for (name, value) in [
        ("x-original-url", facts.url_of(target.as_bytes())?),
        ("x-original-uri", target),
        ("x-original-method", facts.head.method.as_str().try_into().ok()?),
        ("x-auth-request-redirect", redirect),
        // Authenticators recognize the protocol by this value.
        (
            "x-sent-from",
            HeaderValue::from_static("nginx-ingress-controller"),
        ),
    ] {
        headers::remove_every_spelling(&mut headers, name);
        headers.insert(name, value);
    }
    set_headers(&mut headers, &login.request_headers, facts)?;
    Some(headers)
}

fn set_headers(headers: &mut HeaderMap, listed: &[(HeaderName, Template)], facts: &Facts) -> Option<()> {
    let mut room = HEAD_BYTES_MAX;
    for (name, text) in listed {
        let value = text.header(facts)?;
        room = room.checked_sub(value.len())?;
        headers::remove_every_spelling(headers, name.as_str());
        headers.insert(name, value);
    }
    Some(())
}

/// Addresses an authentication request for `path` to the backend of a rule.
fn through_rule(
    shared: &Shared,
    rule: &Arc<Route>,
    facts: &Facts,
    head: &mut Parts,
    path: &[u8],
) -> Result<Upstream, Error> {
    super::protect::require_known_client(rule, facts)?;
    let verdict = Verdict::by_address(rule.clone(), facts.client)?;
    if let Some(change) = rule
        .action
        .filters
        .as_ref()
        .and_then(|filters| filters.path.as_ref())
    {
        let target = change.apply(&head.uri, path, &rule.matcher);
        head.uri = target
            .and_then(|target| target.parse().ok())
            .ok_or(Error::BadRequest)?;
    }
    Upstream::of_rule(shared, &verdict, rule.action.backend().ok_or(Error::Forbidden)?)
        .map_err(Error::authenticator)
}
