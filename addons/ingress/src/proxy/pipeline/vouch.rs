//! Sets the headers that the proxy vouches for, before a rule reads the request and before it is copied for anyone.

use std::net::IpAddr;

use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::hops::Hops;
use super::normalize::Normalized;
use crate::proxy::error::Error;
use crate::proxy::headers::{self, CERTIFICATE_HEADERS, Origin};
use crate::routing::options::Options;
use crate::routing::settings::Settings;
use crate::routing::template::Facts;

/// A request without the client's own claims about its address, protocol or certificate.
pub(in crate::proxy) struct Vouched<'a> {
    request: Normalized<'a>,
    client: IpAddr,
    is_client_hidden: bool,
    https: bool,
}

impl<'a> Normalized<'a> {
    pub(super) fn vouch(self, peer: &Origin, settings: &Settings) -> Result<Vouched<'a>, Error> {
        let upgrade = headers::requested_upgrade(self.head);
        let all = &mut self.head.headers;
        let origin = peer
            .resolve(all, &settings.trusted_proxies)
            .ok_or(Error::Forbidden)?;
        let upgrade = upgrade.map(|protocol| (protocol, all.get(CONNECTION).cloned()));
        headers::set_forwarded(all, &origin, &self.authority, self.port);
        // Routes recognize WebSockets by these two.
        if let Some((protocol, connection)) = upgrade {
            all.extend(connection.map(|value| (CONNECTION, value)));
            all.insert(UPGRADE, protocol);
        }
        Ok(Vouched {
            is_client_hidden: !self.hops.is_zero() && !origin.via_trusted_proxy,
            request: self,
            client: origin.ip,
            https: origin.https,
        })
    }
}

impl<'a> Vouched<'a> {
    pub(in crate::proxy) fn facts(&self) -> Facts<'_> {
        Facts {
            head: self.request.head,
            authority: &self.request.authority,
            host: &self.request.host,
            path: self.request.path(),
            client: self.client,
            is_client_hidden: self.is_client_hidden,
            https: self.https,
        }
    }

    pub(super) fn hops(&self) -> Hops {
        self.request.hops
    }

    /// Adds and drops the headers that depend on the rule.
    pub(super) fn apply_options(&mut self, options: &Options) {
        let all = &mut self.request.head.headers;
        if !options.allows_underscores {
            for name in Vec::from_iter(all.keys().filter(|name| name.as_str().contains('_')).cloned()) {
                all.remove(name);
            }
        }
        if options.generates_request_id && all.get("x-request-id").is_none_or(HeaderValue::is_empty) {
            let id = format!("{:032x}", rand::random::<u128>());
            all.insert(
                "x-request-id",
                id.try_into().expect("digits are a valid header value"),
            );
        }
        if options.like_nginx {
            let scheme = HeaderValue::from_static(if self.https { "https" } else { "http" });
            all.insert("x-forwarded-scheme", scheme.clone());
            all.insert("x-scheme", scheme);
        }
    }

    /// Adds the result of checking the client's certificate, which replaces that of a trusted proxy.
    pub(super) fn describe_certificate(&mut self, description: HeaderMap) {
        let all = &mut self.request.head.headers;
        for name in CERTIFICATE_HEADERS {
            all.remove(name);
        }
        all.extend(description);
    }

    /// The head and the requested authority.
    pub(super) fn into_parts(self) -> (&'a mut Parts, HeaderValue) {
        (self.request.head, self.request.authority)
    }
}
