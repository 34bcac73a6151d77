//! Decides where the request of `auth-url` goes.
//!
//! The proxy runs in the node's network, so a tenant's URL must not reach the node's private services or another namespace's.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;

use super::table::Table;
use super::tenant::AUTHENTICATOR_ANNOTATION;
use crate::routing::backend::{Backend, BackendError, Port};
use crate::routing::hosts::{namespace, rule_hosts};
use crate::routing::options::login::{AuthUrl, Authenticator};
use crate::routing::route::Route;

pub enum Destination<'a> {
    Service(&'a Arc<Backend>),
    /// A Service that any client can reach, and that has no reason to trust the asking namespace.
    Public(&'a Arc<Backend>),
    /// Through the routes of this host.
    Routed(&'a str),
    /// Over the network. The server must prove this name.
    Remote(&'a str),
}

/// The messages continue "auth-url ...".
#[derive(Debug, thiserror::Error)]
pub enum AuthenticatorError {
    #[error("names a Service that {0}")]
    Unavailable(#[from] BackendError),
    #[error(
        "names a Service in another namespace that is neither shared by its annotation {AUTHENTICATOR_ANNOTATION} \
         nor opened to everyone by an Ingress"
    )]
    Private,
    #[error("must use HTTPS, unless it names a Service or a host of this namespace")]
    Plain,
    #[error("must match a rule without a login, of this namespace or of the host's owner")]
    NoRoute,
}

impl AuthenticatorError {
    /// For an event.
    pub fn message(&self) -> String {
        format!("auth-url {self}; requests get 500")
    }
}

impl Table {
    /// The Ingresses whose authenticator cannot be asked, as far as that is known without a request.
    pub fn authenticator_errors(&self) -> impl Iterator<Item = (&Ingress, AuthenticatorError)> {
        self.admitted()
            .filter(|one| one.options.block.is_none())
            .filter_map(|one| {
                let (url, own) = (one.options.login.url.as_ref()?, namespace(&one.ingress));
                let path = url.target.start().split('?').next()?.as_bytes();
                let host = rule_hosts(&one.ingress).next().unwrap_or_default();
                let error = match self.authenticator(url, own, host, path) {
                    Ok(Destination::Routed(host)) => self.authenticating_route(own, host, path).err(),
                    other => other.err(),
                };
                Some((one.ingress.as_ref(), error?))
            })
    }

    /// The backend, if any client could send it this path through an Ingress.
    fn public_backend(&self, service: &Key, port: u16, path: &[u8]) -> Option<&Arc<Backend>> {
        let hosts = self
            .tenants
            .get(&service.namespace)?
            .public_hosts
            .get(&service.name)?;
        hosts.iter().find_map(|host| {
            let route = self.route(host, path).ok()?;
            let is_open = !self.has_tls_options
                || self
                    .site(host)
                    .is_none_or(|site| site.client_auth.is_none() && site.passthrough.is_none());
            let is_public =
                is_open && !route.blocked && route.options.is_public() && !route.action.changes_path();
            route
                .action
                .backend()
                .filter(|backend| is_public && backend.service == *service && backend.may_be_port(port))
        })
    }

    /// `own` is the namespace of the protected Ingress.
    pub fn authenticator<'a>(
        &'a self,
        url: &'a AuthUrl,
        own: &str,
        request_host: &'a str,
        path: &[u8],
    ) -> Result<Destination<'a>, AuthenticatorError> {
        match &url.server {
            Authenticator::RequestHost => Ok(Destination::Routed(request_host)),
            // Another namespace could take a host that it does not deserve, and then admit everyone.
            Authenticator::Host(host)
                if self.owners.get(host).is_some_and(|owner| owner.namespace == own) =>
            {
                Ok(Destination::Routed(host))
            }
            Authenticator::Host(host) if url.https => Ok(Destination::Remote(host)),
            Authenticator::Host(_) => Err(AuthenticatorError::Plain),
            Authenticator::Service(service) => {
                let backend = match self.tenants.get(own).filter(|_| service.namespace == own) {
                    Some(tenant) => tenant
                        .backends
                        .get(&(service.name.clone(), Port::Number(url.port.into()))),
                    None => self
                        .tenants
                        .get(own)
                        .and_then(|tenant| tenant.authenticators.get(&(service.clone(), url.port)))
                        .filter(|backend| backend.is_permitted()),
                };
                let destination = if backend.is_some() {
                    Destination::Service
                } else {
                    Destination::Public
                };
                let backend = backend
                    .or_else(|| self.public_backend(service, url.port, path))
                    .ok_or(AuthenticatorError::Private)?;
                backend.endpoints()?;
                Ok(destination(backend))
            }
        }
    }

    /// The rule that answers an authentication request. It must have no login of its own.
    ///
    /// A guest's rule is refused rather than skipped, because the next one may answer 200 to everything.
    pub fn authenticating_route(
        &self,
        own: &str,
        host: &str,
        path: &[u8],
    ) -> Result<&Arc<Route>, AuthenticatorError> {
        let is_usable = |route: &&Arc<Route>| {
            let is_trusted = route.namespace() == own
                || self
                    .by_host(&self.owners, host)
                    .is_some_and(|owner| owner.namespace == route.namespace());
            is_trusted
                && !route.blocked
                && !route.options.login.is_set()
                && !route.options.client_auth.is_set()
        };
        self.route(host, path)
            .ok()
            .filter(is_usable)
            .ok_or(AuthenticatorError::NoRoute)
    }
}
