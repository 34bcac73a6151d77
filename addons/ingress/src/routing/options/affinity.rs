//! The options that keep a client on one endpoint: `affinity`, `session-cookie-*` and `upstream-hash-by`.

use http::HeaderValue;
use jiff::fmt::rfc2822::DateTimePrinter;
use jiff::{SignedDuration, Timestamp};

use crate::routing::template::{Facts, Template};
use crate::routing::values::{OptionError, boolean, number, token};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Affinity {
    by_cookie: bool,
    name: Option<String>,
    path: Option<String>,
    domain: Option<String>,
    same_site: Option<String>,
    max_age_s: Option<u32>,
    expires_s: Option<u32>,
    secure: bool,
    hash_by: Option<Template>,
}

impl Affinity {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match (name, value) {
            ("affinity", "cookie") => self.by_cookie = true,
            ("affinity", _) => return Err(OptionError::Invalid("cookie")),
            ("affinity-mode", "persistent") | ("affinity-canary-behavior", "sticky") => {}
            ("session-cookie-name", _) => self.name = Some(token(value)?),
            ("session-cookie-path", _) => self.path = Some(attribute(value)?),
            ("session-cookie-domain", _) => self.domain = Some(attribute(value)?),
            ("session-cookie-samesite", _) => self.same_site = Some(token(value)?),
            ("session-cookie-max-age", _) => self.max_age_s = Some(number(value)?),
            ("session-cookie-expires", _) => self.expires_s = Some(number(value)?),
            ("session-cookie-secure", _) => self.secure = boolean(value)?,
            ("upstream-hash-by", _) => self.hash_by = Some(Template::parse(value)?),
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    fn cookie_name(&self) -> &str {
        self.name.as_deref().unwrap_or("INGRESSCOOKIE")
    }

    /// The id of the endpoint that the request's cookie names.
    pub fn requested(&self, facts: &Facts) -> Option<u64> {
        let value = self.by_cookie.then(|| facts.cookie(self.cookie_name()))??;
        u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()
    }

    pub fn uses_cookie(&self) -> bool {
        self.by_cookie
    }

    /// What decides the endpoint, if requests are hashed.
    pub fn hash_key(&self, facts: &Facts) -> Option<Vec<u8>> {
        self.hash_by.as_ref()?.expand(facts)
    }

    /// The `Set-Cookie` header that names an endpoint.
    pub fn cookie(
        &self,
        endpoint: u64,
        rule_path: &[u8],
        https: bool,
        now: Timestamp,
    ) -> Option<HeaderValue> {
        let rule_path = str::from_utf8(rule_path)
            .ok()
            .and_then(|path| attribute(path).ok());
        let expires = self.expires_s.and_then(|seconds| {
            let end = now.checked_add(SignedDuration::from_secs(seconds.into())).ok()?;
            DateTimePrinter::new().timestamp_to_rfc9110_string(&end).ok()
        });
        let max_age = self.max_age_s.map(|seconds| seconds.to_string());
        let mut cookie = format!("{}={endpoint:016x}", self.cookie_name());
        for (name, value) in [
            ("Expires", expires.as_deref()),
            ("Max-Age", max_age.as_deref()),
            ("Domain", self.domain.as_deref()),
            (
                "Path",
                self.path.as_deref().or(rule_path.as_deref()).or(Some("/")),
            ),
            ("SameSite", self.same_site.as_deref()),
        ] {
            cookie.extend(value.into_iter().flat_map(|value| ["; ", name, "=", value]));
        }
        cookie.push_str(if https || self.secure {
            "; Secure; HttpOnly"
        } else {
            "; HttpOnly"
        });
        cookie.into_bytes().try_into().ok()
    }
}

fn attribute(value: &str) -> Result<String, OptionError> {
    let is_valid = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    is_valid.then(|| value.to_owned()).ok_or(OptionError::Invalid(
        "printable text without spaces or semicolons",
    ))
}
