//! URLs, split as Go splits them: absolute, or a path from the root.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Cost, Row, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::{Key, Value};

type Outcome = Result<Value, EvaluateError>;

/// A URL in its parts, as written.
#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    scheme: String,
    host: String,
    path: String,
    query: String,
}

impl Url {
    pub(crate) fn bytes(&self) -> usize {
        self.scheme.len() + self.host.len() + self.path.len() + self.query.len()
    }
}

pub(crate) const FUNCTIONS: &[Row] = &[
    ("url(string) kubernetes.URL", Cost::Parse, |args, _| {
        let given = text(&args[0])?;
        let without_fragment = given.split('#').next().unwrap_or(given);
        let url = parse(given).and(parse(without_fragment)).ok_or_else(|| {
            EvaluateError::new(format!(
                "URL parse error during conversion from string: parse {given:?}: invalid URI for request"
            ))
        })?;
        Ok(Value::Url(Arc::new(url)))
    }),
    ("isURL(string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(is_url(text(&args[0])?)))
    }),
    (".getScheme(kubernetes.URL) string", Cost::Text, |args, _| {
        part(args, |url| &url.scheme)
    }),
    (".getHost(kubernetes.URL) string", Cost::Text, |args, _| {
        part(args, |url| &url.host)
    }),
    (".getHostname(kubernetes.URL) string", Cost::Text, |args, _| {
        part(args, |url| host_and_port(&url.host).0)
    }),
    (".getPort(kubernetes.URL) string", Cost::Text, |args, _| {
        part(args, |url| host_and_port(&url.host).1)
    }),
    (".getEscapedPath(kubernetes.URL) string", Cost::Text, |args, _| {
        part(args, |url| &url.path)
    }),
    (
        ".getQuery(kubernetes.URL) map(string, list(string))",
        Cost::Text,
        |args, budget| {
            let Value::Url(url) = &args[0] else {
                return Err(no_overload());
            };
            // Each pair may become a name, a list and a value.
            let pairs = url.query.split('&').count();
            budget.hold_strings(6 * pairs, url.query.len())?;
            Ok(query(&url.query))
        },
    ),
];

/// Whether the text is an absolute URI or an absolute path.
pub fn is_url(text: &str) -> bool {
    parse(text).is_some()
}

fn part(args: &[Value], of: fn(&Url) -> &str) -> Outcome {
    match &args[0] {
        Value::Url(url) => Ok(Value::string(of(url))),
        _ => Err(no_overload()),
    }
}

fn parse(text: &str) -> Option<Url> {
    let (head, query) = text.split_once('?').unwrap_or((text, ""));
    let (scheme, rest) = head
        .split_once(':')
        .filter(|(scheme, _)| is_scheme(scheme))
        .unwrap_or(("", head));
    let (host, path) = match rest.strip_prefix("//") {
        Some(rest) if !scheme.is_empty() => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (host_of(authority)?, path)
        }
        _ if rest.starts_with('/') || text == "*" => ("", rest),
        _ if scheme.is_empty() => return None,
        // An opaque URI such as `mailto:a@example.com`.
        _ => ("", ""),
    };
    (well_escaped(path) && !text.contains(|c: char| c.is_ascii_control())).then(|| Url {
        scheme: scheme.to_ascii_lowercase(),
        host: host.to_owned(),
        path: escape_path(path),
        query: query.to_owned(),
    })
}

/// Whether a character may appear unescaped in every part of a URL.
fn is_plain(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:%".contains(letter)
}

/// The host and port of a valid authority.
fn host_of(authority: &str) -> Option<&str> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (name, port) = host_and_port(host);
    let valid_name = match host.starts_with('[') {
        true => name.split("%25").next()?.parse::<std::net::Ipv6Addr>().is_ok(),
        false => name
            .chars()
            .all(|c| is_plain(c) || !c.is_ascii() || "]<>\"".contains(c)),
    };
    let valid_user = user.chars().all(|c| is_plain(c) || c == '@');
    (valid_name && valid_user && well_escaped(authority) && port.chars().all(|c| c.is_ascii_digit()))
        .then_some(host)
}

/// As in Go, a path keeps its own escapes only if it needs no further ones.
fn escape_path(path: &str) -> String {
    if path
        .chars()
        .all(|letter| is_plain(letter) || "/@[]".contains(letter))
    {
        return path.to_owned();
    }
    let escape = |byte: u8| match char::from(byte) {
        letter if letter.is_ascii_alphanumeric() || "-._~$&+,/:;=@".contains(letter) => letter.to_string(),
        _ => format!("%{byte:02X}"),
    };
    unescaped(path).into_iter().map(escape).collect()
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn well_escaped(text: &str) -> bool {
    let mut parts = text.split('%').skip(1);
    parts.all(|part| part.len() >= 2 && part.bytes().take(2).all(|byte| byte.is_ascii_hexdigit()))
}

/// Host without brackets, and the port or nothing.
fn host_and_port(host: &str) -> (&str, &str) {
    if let Some((address, rest)) = host.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        return (address, rest.trim_start_matches(':'));
    }
    host.rsplit_once(':').unwrap_or((host, ""))
}

fn query(text: &str) -> Value {
    let mut values: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = Key::String(decoded(name).into());
        values
            .entry(name)
            .or_default()
            .push(Value::string(decoded(value)));
    }
    let values = values.into_iter().map(|(name, list)| (name, Value::list(list)));
    Value::Map(Arc::new(values.collect()))
}

fn decoded(text: &str) -> String {
    String::from_utf8_lossy(&unescaped(&text.replace('+', " "))).into_owned()
}

fn unescaped(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let digit = |byte: Option<u8>| byte.and_then(|byte| char::from(byte).to_digit(16)).unwrap_or(0);
        out.push(match byte {
            b'%' => (digit(bytes.next()) * 16 + digit(bytes.next())) as u8,
            other => other,
        });
    }
    out
}
