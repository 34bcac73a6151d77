//! Finds the rule for a request, among those of the port that it came to.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;

use super::context::{Client, Entry};
use super::vouch::Vouched;
use crate::ingress::Table;
use crate::proxy::client_certificate::ClientVerifier;
use crate::proxy::error::Error;
use crate::routing::frontend::{Frontend, Listener, ListenerProtocol};
use crate::routing::template::Facts;
use crate::routing::{ACME_CHALLENGES, Route};

pub(super) struct Matched<'a> {
    pub request: Vouched<'a>,
    pub route: Arc<Route>,
    /// `None` for an Ingress.
    pub frontend: Option<Arc<Frontend>>,
}

/// The answer to one of our own ACME challenges.
///
/// An Ingress's certificate goes to the host's owner among Ingresses, and a listener's is validated only at its
/// Gateway. A Gateway answers only if it, or the listener or route that would get the request, belongs to the
/// ordering namespace, and no listener on another port keeps the host from it.
pub(super) fn challenge(client: &Client, table: &Table, request: &Vouched) -> Option<Bytes> {
    let facts = request.facts();
    let token = str::from_utf8(facts.path.strip_prefix(ACME_CHALLENGES.as_bytes())?).ok()?;
    let answer = client
        .shared
        .state
        .challenges
        .read()
        .get(token)
        .filter(|answer| answer.host == facts.host)?
        .clone();
    let Some(entry) = client.entry else {
        return answer.listener.is_none().then(|| answer.text.into());
    };
    let frontend = entry.frontend.borrow().clone();
    let ordering = match &answer.listener {
        Some((namespace, gateway)) => (*gateway == frontend.gateway).then_some(namespace)?,
        None => &table.owners.get(facts.host)?.namespace,
    };
    let is_entitled = frontend.gateway.namespace == *ordering
        || frontend.listener(facts.host).is_some_and(|listener| {
            let route = frontend.route(listener, facts.host, Some(&facts), &table.settings);
            listener.namespace == *ordering || route.is_ok_and(|route| route.namespace() == ordering)
        });
    (is_entitled && frontend.permits_challenges(facts.host, ordering)).then(|| answer.text.into())
}

impl<'a> Vouched<'a> {
    pub(super) fn find_rule(self, client: &Client, table: &Table) -> Result<Matched<'a>, Error> {
        let facts = self.facts();
        let (route, frontend) = match client.entry {
            None => (ingress_rule(table, &facts)?.clone(), None),
            Some(entry) => {
                let frontend = entry.frontend.borrow().clone();
                let listener = listener(client, entry, &frontend, facts.host)?;
                (
                    frontend.route(listener, facts.host, Some(&facts), &table.settings)?,
                    Some(frontend),
                )
            }
        };
        Ok(Matched {
            request: self,
            route,
            frontend,
        })
    }
}

fn ingress_rule<'a>(table: &'a Table, facts: &Facts) -> Result<&'a Arc<Route>, Error> {
    if let Some(host) = table.www_redirect(facts.host) {
        let location = format!("{}://{host}{}", facts.scheme(), facts.target())
            .into_bytes()
            .try_into();
        return Err(Error::Redirect(
            StatusCode::PERMANENT_REDIRECT,
            location.map_err(|_| Error::BadRequest)?,
        ));
    }
    if facts.path == b"/"
        && let Some(root) = table.site(facts.host).and_then(|site| site.app_root.as_ref())
    {
        let location = facts.url_of(root.as_bytes()).ok_or(Error::BadRequest)?;
        return Err(Error::Redirect(StatusCode::FOUND, location));
    }
    Ok(table.route(facts.host, facts.path)?)
}

/// The listener of a request. It must be the one whose TLS settings the connection has passed.
fn listener<'a>(
    client: &Client,
    entry: &Entry,
    frontend: &'a Frontend,
    host: &str,
) -> Result<&'a Listener, Error> {
    let listener = frontend.listener(host).ok_or(Error::NoRoute)?;
    match listener.protocol {
        ListenerProtocol::Http => return Ok(listener),
        ListenerProtocol::Https
            if frontend
                .listener(&entry.server_name)
                .is_some_and(|own| own.id == listener.id) => {}
        _ => return Err(Error::Misdirected),
    }
    // The CAs may have changed since the handshake.
    if let Some(validation) = listener
        .client_validation
        .as_ref()
        .filter(|validation| validation.is_required)
    {
        let verifier = ClientVerifier::of_listener(client.shared, validation);
        if !verifier
            .zip(client.certificate)
            .is_some_and(|(verifier, shown)| verifier.accepts(shown))
        {
            return Err(Error::ClientCertificate);
        }
    }
    Ok(listener)
}
