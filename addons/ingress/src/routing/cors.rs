//! CORS, from an HTTPRoute's filter or from the options `enable-cors` and `cors-*`.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::values::{OptionError, boolean, header_value, number};

const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";

/// The two differ in their wildcards and preflight requests.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Dialect {
    Nginx,
    GatewayApi,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Cors {
    dialect: Dialect,
    pub enabled: bool,
    /// In lower case. `None` admits every origin.
    origins: Option<Vec<String>>,
    /// All but the origin.
    headers: HeaderMap,
}

impl Default for Cors {
    fn default() -> Self {
        let headers = [
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
            (ACCESS_CONTROL_ALLOW_METHODS, METHODS),
            (ACCESS_CONTROL_ALLOW_HEADERS, HEADERS),
            (ACCESS_CONTROL_MAX_AGE, "1728000"),
        ];
        Self {
            dialect: Dialect::Nginx,
            enabled: false,
            origins: None,
            headers: HeaderMap::from_iter(
                headers.map(|(name, value)| (name, HeaderValue::from_static(value))),
            ),
        }
    }
}

impl Cors {
    pub fn of_filter(origins: &[String], headers: HeaderMap) -> Self {
        let dialect = Dialect::GatewayApi;
        Self {
            dialect,
            enabled: true,
            origins: Some(origins.iter().map(|origin| dialect.normalize(origin)).collect()),
            headers,
        }
    }

    /// The status of the proxy's own answer, if this is a preflight request.
    pub fn preflight_status(&self, head: &Parts, is_granted: bool) -> Option<StatusCode> {
        let has = |name| head.headers.contains_key(name);
        match self.dialect {
            _ if head.method != Method::OPTIONS => None,
            Dialect::Nginx => is_granted.then_some(StatusCode::NO_CONTENT),
            Dialect::GatewayApi => {
                (has(ORIGIN) && has(ACCESS_CONTROL_REQUEST_METHOD)).then_some(StatusCode::OK)
            }
        }
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        let headers = &mut self.headers;
        match name {
            "enable-cors" => self.enabled = boolean(value)?,
            "cors-allow-origin" => return self.set_origins(value),
            "cors-allow-methods" => _ = headers.insert(ACCESS_CONTROL_ALLOW_METHODS, header_value(value)?),
            "cors-allow-headers" => _ = headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, header_value(value)?),
            "cors-expose-headers" => _ = headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, header_value(value)?),
            "cors-max-age" => _ = headers.insert(ACCESS_CONTROL_MAX_AGE, number(value)?.into()),
            "cors-allow-credentials" => {
                // An invalid value must not allow them.
                headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
                if boolean(value)? {
                    headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
                }
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    /// The valid origins apply even if another is invalid.
    fn set_origins(&mut self, value: &str) -> Result<(), OptionError> {
        let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
        if value.is_empty() || items.clone().any(|item| item == "*") {
            self.origins = None;
            return Ok(());
        }
        let (valid, invalid): (Vec<_>, Vec<_>) = items.partition(|item| is_origin(item));
        self.origins = Some(valid.into_iter().map(str::to_ascii_lowercase).collect());
        match invalid.is_empty() {
            true => Ok(()),
            false => Err(OptionError::Invalid(
                "* or a list such as https://a.example, https://*.b.example",
            )),
        }
    }

    /// Whether the response depends on the request's origin.
    pub fn varies(&self) -> bool {
        self.enabled && self.origins.is_some()
    }

    /// The headers for the response, if the request's origin is admitted.
    pub fn grant(&self, request: &HeaderMap) -> Option<HeaderMap> {
        let origin = match &self.origins {
            _ if !self.enabled => return None,
            None => HeaderValue::from_static("*"),
            Some(patterns) => {
                let origin = request.get(ORIGIN)?;
                let text = self.dialect.normalize(origin.to_str().ok()?);
                patterns
                    .iter()
                    .any(|pattern| self.dialect.matches(pattern, &text))
                    .then(|| origin.clone())?
            }
        };
        let mut headers = self.headers.clone();
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        // Browsers take `*` literally in a request with credentials.
        for (allowed, requested) in [
            (ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            if self.dialect == Dialect::GatewayApi && headers.get(&allowed).is_some_and(|value| value == "*")
            {
                headers.remove(&allowed);
                for value in request.get_all(requested) {
                    headers.append(&allowed, value.clone());
                }
            }
        }
        Some(headers)
    }
}

fn is_origin(text: &str) -> bool {
    let is_name = |name: &str, punctuation: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
    };
    let is_url = |(scheme, host): (&str, &str)| {
        is_name(scheme, "+-.") && is_name(host.strip_prefix("*.").unwrap_or(host), "-.:[]")
    };
    text == "null" || text.split_once("://").is_some_and(is_url)
}

impl Dialect {
    fn normalize(self, origin: &str) -> String {
        let origin = origin.to_ascii_lowercase();
        let usual_port = if origin.starts_with("https:") {
            ":443"
        } else {
            ":80"
        };
        match origin.strip_suffix(usual_port) {
            Some(short) if self == Self::GatewayApi => short.to_owned(),
            _ => origin,
        }
    }

    /// A `*` stands for one label in nginx, and for any number in the Gateway API.
    fn matches(self, pattern: &str, origin: &str) -> bool {
        let Some((before, after)) = pattern.split_once('*') else {
            return pattern == origin;
        };
        let is_covered = |c: char| match self {
            Self::Nginx => c.is_ascii_alphanumeric() || c == '-',
            Self::GatewayApi => !":/@".contains(c),
        };
        let labels = origin
            .strip_prefix(before)
            .and_then(|rest| rest.strip_suffix(after));
        pattern == "*" || labels.is_some_and(|labels| !labels.is_empty() && labels.chars().all(is_covered))
    }
}
