//! Basic authentication, and the request to an external authenticator.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use keelson_base::error::chain;

use super::body::Body;
use super::headers::{self, Origin};
use super::pool::Pool;
use super::upstream::Upstream;
use super::{Error, Shared};
use crate::credentials::{Credentials, Passwords};
use crate::limits::{AUTH_BODY_BYTES_MAX, AUTH_BODY_TIMEOUT, CONNECT_TIMEOUT};
use crate::routing::authenticators::Destination;
use crate::routing::backend::Protocol;
use crate::routing::options::login::{AuthUrl, Login};
use crate::routing::template::Facts;
use crate::routing::{Route, Table, path};

/// What a request must still pass. It holds no reference to the table.
pub struct Checks {
    password: Option<(Arc<Passwords>, Vec<u8>, Vec<u8>)>,
    subrequest: Option<Subrequest>,
}

struct Subrequest {
    head: Parts,
    authority: HeaderValue,
    server: Server,
    sign_in: Option<HeaderValue>,
}

enum Server {
    Known(Upstream),
    Remote(String, u16),
}

impl Checks {
    pub fn prepare(
        shared: &Shared,
        table: &Table,
        route: &Route,
        facts: &Facts,
        origin: &Origin,
    ) -> Result<Self, Error> {
        let login = &route.options.login;
        let mut password = None;
        if let Some(reference) = login.passwords() {
            let Credentials::Passwords(passwords) = &*shared.credentials(reference)? else {
                return Err(Error::NoCredentials);
            };
            let (user, given) =
                basic(&facts.head.headers).ok_or_else(|| Error::Unauthorized(Some(login.challenge())))?;
            password = Some((passwords.clone(), user, given));
        }
        let subrequest = login
            .url
            .as_ref()
            .map(|url| Subrequest::new(shared, table, route, url, facts, origin));
        Ok(Self {
            password,
            subrequest: subrequest.transpose()?,
        })
    }

    /// Adds the authenticator's headers to `request`, and its cookies to `cookies`.
    pub async fn pass(
        self,
        shared: &Shared,
        pool: &Arc<Pool>,
        route: &Route,
        request: &mut HeaderMap,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<(), Error> {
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
            if !is_right {
                return Err(Error::Unauthorized(Some(login.challenge())));
            }
        }
        let Some(mut subrequest) = self.subrequest else {
            return Ok(());
        };
        let sign_in = subrequest.sign_in.take();
        let answer = subrequest.send(shared, pool, namespace).await?;
        cookies.extend(answer.headers.get_all(SET_COOKIE).iter().cloned());
        match (answer.status, sign_in) {
            (status, _) if status.is_success() => copy_headers(login, &answer.headers, request),
            (StatusCode::UNAUTHORIZED, Some(location)) => {
                return Err(Error::Redirect(StatusCode::FOUND, location));
            }
            (StatusCode::UNAUTHORIZED, None) => {
                return Err(Error::Unauthorized(answer.headers.get(WWW_AUTHENTICATE).cloned()));
            }
            (StatusCode::FORBIDDEN, _) => return Err(Error::Forbidden),
            (status, _) => return Err(failure(format!("status {status}"))),
        }
        Ok(())
    }
}

fn failure(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Authenticator(cause.into())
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

/// The client's own headers of these names never reach the backend.
fn copy_headers(login: &Login, answer: &HeaderMap, request: &mut HeaderMap) {
    for name in &login.response_headers {
        headers::remove_every_spelling(request, name.as_str());
    }
    for name in &login.response_headers {
        for value in answer.get_all(name) {
            request.append(name, value.clone());
        }
    }
}

impl Subrequest {
    fn new(
        shared: &Shared,
        table: &Table,
        route: &Route,
        url: &AuthUrl,
        facts: &Facts,
        origin: &Origin,
    ) -> Result<Self, Error> {
        let (login, own) = (&route.options.login, route.namespace());
        let target = url
            .target
            .expand(facts)
            .and_then(|target| PathAndQuery::try_from(target).ok());
        let target = target.ok_or(Error::BadRequest)?;
        let normalized = path::normalize(target.path()).ok_or(Error::BadRequest)?;
        let mut head = Request::new(()).into_parts().0;
        (head.method, head.uri, head.version) =
            (login.method.clone(), target.clone().into(), facts.head.version);
        head.headers = request_headers(login, facts, origin).ok_or(Error::BadRequest)?;
        let server = match table
            .authenticator(url, own, facts.host, &normalized)
            .map_err(failure)?
        {
            Destination::Remote(host) => Server::Remote(host.to_owned(), url.port),
            Destination::Service(backend) => Server::Known(Upstream {
                endpoints: backend.endpoints().map_err(failure)?,
                turn: backend.next_turn(),
                protocol: Protocol {
                    http2: false,
                    tls: url.https,
                },
                connect_timeout: CONNECT_TIMEOUT,
                tls: None,
            }),
            Destination::Routed(host) => {
                let other = table
                    .authenticating_route(own, host, &normalized)
                    .map_err(failure)?;
                let backend = other
                    .backend
                    .as_ref()
                    .filter(|_| other.options.admits(facts.client));
                let rewritten = other
                    .rewritten(&normalized, target.query())
                    .map_err(|_| Error::BadRequest)?;
                head.uri = rewritten.unwrap_or(head.uri);
                let upstream = Upstream::next(shared, backend.ok_or(Error::Forbidden)?, &other.options);
                Server::Known(upstream.map_err(failure)?)
            }
        };
        Ok(Self {
            head,
            authority: url.authority.as_ref().unwrap_or(facts.authority).clone(),
            server,
            sign_in: login.sign_in.as_ref().and_then(|url| url.header(facts)),
        })
    }

    async fn send(
        mut self,
        shared: &Shared,
        pool: &Arc<Pool>,
        namespace: &str,
    ) -> Result<http::response::Parts, Error> {
        let upstream = match self.server {
            Server::Known(upstream) => upstream,
            Server::Remote(host, port) => {
                let upstream = shared
                    .remotes
                    .upstream(&shared.offload, namespace, (host, port))
                    .await;
                upstream.ok_or_else(|| failure("its name cannot be resolved"))?
            }
        };
        headers::convert(&mut self.head, &self.authority, upstream.protocol, false)
            .ok_or(Error::BadRequest)?;
        let sent = pool
            .send(Request::from_parts(self.head, Body::Empty), &upstream)
            .await;
        let (response, _lease) = sent.map_err(|error| failure(chain(&error)))?;
        let (answer, body) = response.into_parts();
        // The connection can be used again only after the body.
        _ = tokio::time::timeout(
            AUTH_BODY_TIMEOUT,
            Limited::new(body, AUTH_BODY_BYTES_MAX).collect(),
        )
        .await;
        Ok(answer)
    }
}

fn request_headers(login: &Login, facts: &Facts, origin: &Origin) -> Option<HeaderMap> {
    let mut headers = facts.head.headers.clone();
    let port = headers::split_authority(facts.authority)?.1;
    headers::set_forwarded(&mut headers, origin, facts.authority, port);
    headers.remove(CONTENT_LENGTH);
    if [Method::POST, Method::PUT, Method::PATCH].contains(&login.method) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    let target = HeaderValue::try_from(facts.target()).ok()?;
    let url = [
        facts.scheme().as_bytes(),
        b"://",
        facts.authority.as_bytes(),
        target.as_bytes(),
    ]
    .concat();
    let redirect = login
        .request_redirect
        .as_ref()
        .map_or(Some(target.clone()), |text| text.header(facts))?;
    for (name, value) in [
        ("x-original-url", url.try_into().ok()?),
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
    Some(headers)
}
