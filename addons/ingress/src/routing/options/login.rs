//! The options for basic and external authentication.

use std::collections::HashSet;

use http::{HeaderName, HeaderValue, Method};
use keelson_client::Key;
use keelson_machinery::names::is_dns1123_subdomain;

use super::secrets::{Purpose, Reference};
use crate::limits::HEADERS_MAX;
use crate::routing::snippet::authenticator_headers;
use crate::routing::template::Template;
use crate::routing::values::{OptionError, boolean, header_name, header_value, token};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Login {
    basic: bool,
    is_map: bool,
    passwords: Option<Reference>,
    realm: String,
    header_map: Option<Reference>,
    /// One of the allowlist, the password and the authenticator is enough.
    pub satisfies_any: bool,
    pub url: Option<AuthUrl>,
    pub method: Method,
    /// Those of the authenticator's response that the backend gets.
    pub response_headers: Vec<HeaderName>,
    pub request_redirect: Option<Template>,
    /// Those of `auth-snippet`.
    pub request_headers: Vec<(HeaderName, Template)>,
    pub always_sets_cookie: bool,
    sign_in_text: Option<String>,
    redirect_parameter: Option<String>,
    /// With the parameter that leads back. Set by `complete`.
    pub sign_in: Option<Template>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct AuthUrl {
    pub https: bool,
    pub server: Authenticator,
    pub port: u16,
    /// `None` for that of the request.
    pub authority: Option<HeaderValue>,
    /// The path and query.
    pub target: Template,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Authenticator {
    RequestHost,
    Service(Key),
    Host(String),
}

impl Login {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match (name, value) {
            ("satisfy", "any" | "all") => self.satisfies_any = value == "any",
            ("satisfy", _) => return Err(OptionError::Invalid("any or all")),
            ("auth-proxy-set-headers", _) => {
                self.header_map = Some(Reference::parse(Purpose::AuthHeaders, value)?)
            }
            ("auth-type", "basic") => self.basic = true,
            ("auth-type", _) => return Err(OptionError::Invalid("basic")),
            ("auth-secret", _) => self.passwords = Some(Reference::parse(Purpose::PasswordFile, value)?),
            ("auth-secret-type", "auth-file" | "auth-map") => self.is_map = value == "auth-map",
            ("auth-secret-type", _) => return Err(OptionError::Invalid("auth-file or auth-map")),
            ("auth-realm", _) => {
                header_value(value)?;
                self.realm = value.replace('\\', "\\\\").replace('"', "\\\"");
            }
            ("auth-url", _) => self.url = Some(AuthUrl::parse(value)?),
            ("auth-snippet", _) => {
                let invalid = OptionError::Invalid("limited to the usual X-Forwarded and X-Original headers");
                self.request_headers = authenticator_headers(value).ok_or(invalid)?;
            }
            ("auth-method", _) => {
                let method = value.parse().ok().filter(|method| method != Method::CONNECT);
                self.method = method.ok_or(OptionError::Invalid("an HTTP method"))?;
            }
            ("auth-response-headers", _) => self.response_headers = response_headers(value)?,
            ("auth-request-redirect", _) => self.request_redirect = Some(Template::parse(value)?),
            ("auth-always-set-cookie", _) => self.always_sets_cookie = boolean(value)?,
            ("auth-signin", _) => {
                Template::parse(value)?;
                self.sign_in_text = Some(value.to_owned());
            }
            ("auth-signin-redirect-param", _) => self.redirect_parameter = Some(token(value)?),
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    /// Checks the options against each other. The error names the one at fault.
    pub fn complete(&mut self, namespace: &str) -> Result<(), (&'static str, OptionError)> {
        match (&mut self.passwords, self.basic) {
            (None, false) => {}
            (None, true) => return Err(("auth-type", OptionError::Needs("auth-secret"))),
            (Some(_), false) => return Err(("auth-secret", OptionError::Needs("auth-type"))),
            (Some(passwords), true) => {
                passwords.purpose = if self.is_map {
                    Purpose::PasswordMap
                } else {
                    Purpose::PasswordFile
                };
                passwords
                    .bind(namespace)
                    .map_err(|error| ("auth-secret", error))?;
            }
        }
        if let Some(map) = &mut self.header_map {
            map.bind(namespace)
                .map_err(|error| ("auth-proxy-set-headers", error))?;
        }
        let Some(url) = &self.sign_in_text else {
            return Ok(());
        };
        if self.url.is_none() {
            return Err(("auth-signin", OptionError::Needs("auth-url")));
        }
        let parameter = self.redirect_parameter.as_deref().unwrap_or("rd");
        let query = url.split_once('?').map(|(_, query)| query);
        let is_parameter = |pair: &str| pair.split('=').next() == Some(parameter);
        let way_back = format!("{parameter}=$scheme://$http_host$escaped_request_uri");
        let url = match query {
            Some(query) if query.split('&').any(is_parameter) => url.clone(),
            Some(_) => format!("{url}&{way_back}"),
            None => format!("{url}?{way_back}"),
        };
        self.sign_in = Some(Template::parse(&url).map_err(|error| ("auth-signin", error))?);
        Ok(())
    }

    pub fn is_set(&self) -> bool {
        self.basic || self.passwords.is_some() || self.url.is_some() || self.sign_in_text.is_some()
    }

    /// The ConfigMap with further headers for the authenticator.
    pub fn header_map(&self) -> Option<&Reference> {
        self.header_map.as_ref().filter(|_| self.url.is_some())
    }

    pub fn passwords(&self) -> Option<&Reference> {
        self.passwords.as_ref()
    }

    /// The value of `WWW-Authenticate`.
    pub fn challenge(&self) -> HeaderValue {
        let challenge = format!("Basic realm=\"{}\"", self.realm).into_bytes().try_into();
        challenge.expect("the realm is a valid header value")
    }
}

/// The headers that frame or address a request stay the proxy's.
fn response_headers(value: &str) -> Result<Vec<HeaderName>, OptionError> {
    let names = value.split(',').flat_map(str::split_whitespace).map(header_name);
    let (mut names, mut seen) = (names.collect::<Result<Vec<_>, _>>()?, HashSet::new());
    // Each name copies all its values in the authenticator's answer.
    names.retain(|name| seen.insert(name.clone()));
    if names.len() > HEADERS_MAX {
        return Err(OptionError::Invalid(
            "at most as many headers as a request may have",
        ));
    }
    names.shrink_to_fit();
    let framing = [
        "connection",
        "content-length",
        "host",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    match names.iter().any(|name| framing.contains(&name.as_str())) {
        true => Err(OptionError::Invalid("a list of end-to-end headers")),
        false => Ok(names),
    }
}

impl AuthUrl {
    fn parse(text: &str) -> Result<Self, OptionError> {
        let invalid = || OptionError::Invalid("an HTTP or HTTPS URL whose host is a name or $host");
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let https = match scheme {
            "http" => false,
            "https" => true,
            "$scheme" if authority.starts_with('$') => true,
            _ => return Err(invalid()),
        };
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => (authority, if https { 443 } else { 80 }),
        };
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let server = match Vec::from_iter(host.split('.'))[..] {
            ["$host" | "$http_host" | "$best_http_host"] => Authenticator::RequestHost,
            _ if !is_dns1123_subdomain(&host).is_empty() => return Err(invalid()),
            [name, namespace, "svc", ..] => Authenticator::Service(Key::new(namespace, name)),
            _ => Authenticator::Host(host.clone()),
        };
        Ok(Self {
            https,
            port,
            authority: match server {
                Authenticator::RequestHost => None,
                _ => Some(header_value(authority)?),
            },
            server,
            target: Template::parse(&format!("/{}", target.strip_prefix('/').unwrap_or(target)))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_headers_are_distinct_and_limited() {
        assert_eq!(response_headers(&"a, A,b,".repeat(1_000)).unwrap(), ["a", "b"]);
        let list = |count| String::from_iter((0..count).map(|number| format!("h{number},")));
        assert!(response_headers(&list(HEADERS_MAX)).is_ok());
        assert!(response_headers(&list(HEADERS_MAX + 1)).is_err());
    }
}
