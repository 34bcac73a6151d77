//! Text with nginx's request variables, such as `https://$host/login?rd=$escaped_request_uri`.

use std::net::IpAddr;

use http::header::COOKIE;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};

use super::values::OptionError;
use crate::limits::{HEAD_BYTES_MAX, TARGET_BYTES_MAX};

/// The characters that cannot appear in a query.
pub(crate) const NOT_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
/// The characters that RFC 3986 does not allow in a path.
#[rustfmt::skip]
pub const NOT_IN_PATH: &AsciiSet = &NOT_IN_QUERY
    .add(b'%').add(b'?').add(b'[').add(b'\\').add(b']').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');
/// Text from the client must not add parameters.
pub(crate) const NOT_IN_PARAMETER: &AsciiSet = &NOT_IN_PATH.add(b'&').add(b';').add(b'=').add(b'+');
/// All but the unreserved characters of RFC 3986.
pub const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A request as the client sent it.
pub struct Facts<'a> {
    pub head: &'a Parts,
    pub authority: &'a HeaderValue,
    /// In lower case, without a port.
    pub host: &'a str,
    /// Normalized.
    pub path: &'a [u8],
    pub client: IpAddr,
    /// The request has passed another Gateway, and `client` is only that Gateway's node.
    pub is_client_hidden: bool,
    pub https: bool,
}

impl Facts<'_> {
    /// The path and query.
    pub fn target(&self) -> &str {
        self.head
            .uri
            .path_and_query()
            .map_or("/", |target| target.as_str())
    }

    pub fn scheme(&self) -> &'static str {
        if self.https { "https" } else { "http" }
    }

    /// The URL of `target` with the request's scheme and authority; `None` if it cannot be sent in a header.
    pub(crate) fn url_of(&self, target: &[u8]) -> Option<HeaderValue> {
        let url = [
            self.scheme().as_bytes(),
            b"://",
            self.authority.as_bytes(),
            target,
        ];
        url.concat().try_into().ok()
    }

    pub fn header(&self, name: &HeaderName) -> Option<&[u8]> {
        self.head.headers.get(name).map(HeaderValue::as_bytes)
    }

    pub fn cookie(&self, name: &str) -> Option<&[u8]> {
        let lines = self.head.headers.get_all(COOKIE).into_iter();
        let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        pairs.find_map(|pair| value_of(pair.trim_ascii(), name))
    }

    fn argument(&self, name: &str) -> Option<&[u8]> {
        let mut pairs = self.head.uri.query()?.split('&');
        pairs.find_map(|pair| value_of(pair.as_bytes(), name))
    }
}

/// nginx ignores the case of the names of cookies and arguments.
fn value_of<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (start, rest) = pair.split_at_checked(name.len())?;
    rest.strip_prefix(b"=")
        .filter(|_| start.eq_ignore_ascii_case(name.as_bytes()))
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Text(String),
    Scheme,
    Host,
    Authority,
    Method,
    Target,
    EscapedTarget,
    Path,
    Query,
    Client,
    Header(HeaderName),
    Cookie(String),
    Argument(String),
}

impl Part {
    /// What must be escaped in a URL. Only the path has been decoded, so the others keep their escapes.
    fn separators(&self, is_in_query: bool) -> Option<&'static AsciiSet> {
        const IN_QUERY: &AsciiSet = &NOT_IN_PATH.remove(b'%').add(b'&').add(b';');
        const IN_PATH: &AsciiSet = &IN_QUERY.add(b'/');
        match self {
            Self::Path => Some(if is_in_query {
                NOT_IN_PARAMETER
            } else {
                NOT_IN_PATH
            }),
            Self::Method | Self::Header(_) | Self::Cookie(_) | Self::Argument(_) => {
                Some(if is_in_query { IN_QUERY } else { IN_PATH })
            }
            _ => None,
        }
    }

    fn variable(name: &str) -> Option<Self> {
        Some(match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "request_method" => Self::Method,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "remote_addr" | "binary_remote_addr" => Self::Client,
            _ => match name.split_once('_')? {
                ("http", header) => Self::Header(header.replace('_', "-").parse().ok()?),
                ("cookie", cookie) => Self::Cookie(cookie.to_owned()),
                ("arg", argument) => Self::Argument(argument.to_owned()),
                _ => return None,
            },
        })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Template(Vec<Part>);

impl Template {
    pub fn literal(text: &str) -> Self {
        Self(vec![Part::Text(text.to_owned())])
    }

    pub fn parse(text: &str) -> Result<Self, OptionError> {
        let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        let parts = (is_printable && (1..=TARGET_BYTES_MAX).contains(&text.len())).then(|| parts(text));
        let invalid = OptionError::Invalid("printable text with only the supported variables");
        parts.flatten().map(Self).ok_or(invalid)
    }

    /// The text before the first variable.
    pub fn start(&self) -> &str {
        match self.0.first() {
            Some(Part::Text(text)) => text,
            _ => "",
        }
    }

    /// Returns `None` if the result is longer than a request head may be.
    pub fn expand(&self, facts: &Facts) -> Option<Vec<u8>> {
        self.render(facts, false)
    }

    /// For a path and query, in which the client's text must not end its segment or parameter.
    pub(crate) fn url(&self, facts: &Facts) -> Option<Vec<u8>> {
        self.render(facts, true)
    }

    fn render(&self, facts: &Facts, is_url: bool) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        for part in &self.0 {
            let start = text.len();
            match part {
                Part::Text(literal) => text.extend(literal.bytes()),
                Part::Scheme => text.extend(facts.scheme().bytes()),
                Part::Host => text.extend(facts.host.bytes()),
                Part::Authority => text.extend(facts.authority.as_bytes()),
                Part::Method => text.extend(facts.head.method.as_str().bytes()),
                Part::Target => text.extend(facts.target().bytes()),
                Part::EscapedTarget => {
                    text.extend(percent_encode(facts.target().as_bytes(), RESERVED).flat_map(str::bytes));
                }
                Part::Path => text.extend(facts.path),
                Part::Query => text.extend(facts.head.uri.query().unwrap_or_default().bytes()),
                Part::Client => text.extend(facts.client.to_string().bytes()),
                Part::Header(name) => text.extend(facts.header(name).unwrap_or_default()),
                Part::Cookie(name) => text.extend(facts.cookie(name).unwrap_or_default()),
                Part::Argument(name) => text.extend(facts.argument(name).unwrap_or_default()),
            }
            if is_url && let Some(separators) = part.separators(text[..start].contains(&b'?')) {
                let value = text.split_off(start);
                text.extend(percent_encode(&value, separators).flat_map(str::bytes));
            }
            (text.len() <= HEAD_BYTES_MAX).then_some(())?;
        }
        Some(text)
    }

    /// Returns `None` also if the result has a control character.
    pub fn header(&self, facts: &Facts) -> Option<HeaderValue> {
        self.expand(facts)?.try_into().ok()
    }
}

/// Splits what follows a `$` into the variable's name and the text after it.
pub fn split_variable(piece: &str) -> Option<(&str, &str)> {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    match piece.as_bytes() {
        [b'{', ..] => piece[1..].split_once('}'),
        [b'1'..=b'9', ..] => Some(piece.split_at(1)),
        _ => Some(piece.split_at(piece.find(is_end).unwrap_or(piece.len()))),
    }
}

fn parts(text: &str) -> Option<Vec<Part>> {
    let mut pieces = text.split('$');
    let mut parts = vec![Part::Text(pieces.next()?.to_owned())];
    for piece in pieces {
        let (name, rest) = split_variable(piece)?;
        parts.extend([Part::variable(name)?, Part::Text(rest.to_owned())]);
    }
    parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
    Some(parts)
}
