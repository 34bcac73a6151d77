//! Reads nginx snippets that only set headers, or ask for what the proxy does anyway.

use http::{HeaderName, HeaderValue};

use super::nginx::is_redundant;
use super::template::Template;
use crate::limits::SNIPPET_BYTES_MAX;

/// The proxy alone decides how a message is delimited.
const FRAMING_HEADERS: &[&str] = &[
    "connection",
    "content-length",
    "keep-alive",
    "te",
    "transfer-encoding",
    "upgrade",
];

#[derive(Clone, Debug, PartialEq)]
pub enum HeaderChange {
    Add(HeaderName, HeaderValue),
    Remove(HeaderName),
}

#[derive(Debug, Default)]
pub struct Snippet {
    pub changes: Vec<HeaderChange>,
    /// Headers with nginx variables were left out.
    pub has_variables: bool,
}

impl Snippet {
    /// Returns `None` if the snippet may do anything else.
    pub fn parse(text: &str) -> Option<Self> {
        let mut snippet = Self::default();
        for directive in directives(text).filter(|_| text.len() <= SNIPPET_BYTES_MAX)? {
            match Vec::from_iter(directive.iter().map(String::as_str))[..] {
                ["add_header", name, value] | ["add_header", name, value, "always"] => {
                    snippet.add(name, value)?
                }
                ["more_set_headers", ref headers @ ..] if !headers.iter().any(|one| one.starts_with('-')) => {
                    for header in headers {
                        let (name, value) = header.split_once(':').unwrap_or((header, ""));
                        snippet.changes.push(HeaderChange::Remove(header_name(name)?));
                        snippet.add(name, value.trim())?;
                    }
                }
                ["proxy_set_header", "Host", "$host" | "$http_host"] => {}
                ref other if is_redundant(other) => {}
                _ => return None,
            }
        }
        Some(snippet)
    }

    fn add(&mut self, name: &str, value: &str) -> Option<()> {
        let change = HeaderChange::Add(
            header_name(name)?,
            value.replace(['\r', '\n'], " ").into_bytes().try_into().ok()?,
        );
        if value.contains('$') {
            self.has_variables = true;
        } else if !value.is_empty() {
            self.changes.push(change);
        }
        Some(())
    }
}

/// The headers that an `auth-snippet` adds. An authenticator may be another namespace's, so they must tell the truth.
pub(crate) fn authenticator_headers(text: &str) -> Option<Vec<(HeaderName, Template)>> {
    let mut headers = Vec::new();
    for directive in directives(text).filter(|_| text.len() <= SNIPPET_BYTES_MAX)? {
        match Vec::from_iter(directive.iter().map(String::as_str))[..] {
            ref words if is_redundant(words) => {}
            ["proxy_set_header", name, value] => headers.push(true_header(name, value)?),
            _ => return None,
        }
    }
    Some(headers)
}

fn true_header(name: &str, value: &str) -> Option<(HeaderName, Template)> {
    let name = header_name(name)?;
    let truth = match name.as_str() {
        "x-forwarded-method" | "x-original-method" => "$request_method",
        "x-forwarded-uri" | "x-original-uri" => "$request_uri",
        "x-original-url" => "$scheme://$http_host$request_uri",
        _ => return None,
    };
    Some((name, Template::parse(value).ok().filter(|_| value == truth)?))
}

/// The same for `auth-proxy-set-headers`, which may also set the headers that any client could.
pub(crate) fn listed_headers<'a>(
    entries: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<Vec<(HeaderName, Template)>> {
    const VOUCHED: [&str; 8] = [
        "forwarded",
        "host",
        "proxy",
        "ssl-client-",
        "x-forwarded-",
        "x-original-",
        "x-real-ip",
        "x-scheme",
    ];
    let needed = entries.filter(|(name, value)| !is_redundant(&["proxy_set_header", name, value]));
    needed
        .map(|(name, value)| {
            let folded = name.to_ascii_lowercase().replace('_', "-");
            match VOUCHED.iter().any(|start| folded.starts_with(start)) {
                true => true_header(name, value),
                false => header_name(name).zip(Template::parse(value).ok()),
            }
        })
        .collect()
}

/// `None` for an invalid name, and for a header that delimits messages.
pub fn header_name(text: &str) -> Option<HeaderName> {
    let name: HeaderName = text.trim().parse().ok()?;
    (!FRAMING_HEADERS.contains(&name.as_str())).then_some(name)
}

/// The words of each directive. Returns `None` for blocks and for incomplete text.
fn directives(text: &str) -> Option<Vec<Vec<String>>> {
    let (mut directives, mut words) = (Vec::new(), Vec::new());
    let mut rest = text.chars().take(SNIPPET_BYTES_MAX).peekable();
    while let Some(first) = rest.next() {
        let mut word = String::new();
        match first {
            ';' => directives.push(std::mem::take(&mut words)),
            '#' => _ = rest.find(|c| *c == '\n'),
            '{' | '}' => return None,
            '"' | '\'' => {
                while let Some(c) = Some(rest.next()?).filter(|c| *c != first) {
                    word.push(if c == '\\' {
                        rest.next_if(|c| "\"'\\".contains(*c)).unwrap_or(c)
                    } else {
                        c
                    });
                }
                words.push(word);
            }
            _ if first.is_whitespace() => {}
            _ => {
                word.push(first);
                word.extend(std::iter::from_fn(|| {
                    rest.next_if(|c| !c.is_whitespace() && !";{".contains(*c))
                }));
                words.push(word);
            }
        }
    }
    words.is_empty().then_some(directives)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_response_headers() {
        let text = "# Safety\r\nadd_header A 'x; \\'y' always;\nmore_set_headers \"B: $req_id\";";
        let snippet = Snippet::parse(text).unwrap();
        let [a, b] = ["a", "b"].map(HeaderName::from_static);
        assert_eq!(
            snippet.changes,
            [
                HeaderChange::Add(a, HeaderValue::from_static("x; 'y")),
                HeaderChange::Remove(b)
            ]
        );
        assert!(snippet.has_variables);
        for text in [
            "add_header A b; deny all;",
            "add_header A b#; deny all;",
            "add_header A b; deny all",
            "add_header A \"b; deny all;",
            "if ($a) { add_header A b; }",
            "add_header Content-Length 0;",
            "more_set_headers -s 404 'A: b';",
            "proxy_set_header X-User '';",
        ] {
            assert!(Snippet::parse(text).is_none(), "{text}");
        }
    }
}
