//! The targets of rewrites and redirects.

use http::{HeaderValue, StatusCode};
use percent_encoding::{CONTROLS, percent_encode, utf8_percent_encode};

use super::path::is_unambiguous;
use super::template::{NOT_IN_PARAMETER, NOT_IN_PATH, NOT_IN_QUERY, split_variable};
use super::values::OptionError;
use crate::limits::{HEAD_BYTES_MAX, TARGET_BYTES_MAX};

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Text(String),
    /// Counted from 0.
    Group(usize),
    /// `$uri`, the normalized path.
    Path,
}

/// The value of `rewrite-target`.
#[derive(Clone, Debug, PartialEq)]
pub struct Rewrite {
    pub text: String,
    path: Vec<Part>,
    query: Vec<Part>,
    /// As in nginx, a target that ends with `?` drops the client's query.
    keeps_query: bool,
}

impl Rewrite {
    pub fn parse(text: &str) -> Result<Self, OptionError> {
        let target = text.strip_suffix('?').unwrap_or(text);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_path = text.len() <= TARGET_BYTES_MAX && text.starts_with(['/', '$']);
        let (path, query) =
            is_path
                .then(|| parts(path).zip(parts(query)))
                .flatten()
                .ok_or(OptionError::Invalid(
                    "a path with an optional query, and no variables but $1 to $9 and $uri",
                ))?;
        Ok(Self {
            text: text.to_owned(),
            path,
            query,
            keeps_query: target == text,
        })
    }

    /// The path and query for the backend. Returns `None` if the path has a dot segment, or the result is too long.
    pub fn apply(&self, path: &[u8], groups: &[&[u8]], query: Option<&str>) -> Option<String> {
        let mut new_path = Vec::new();
        for part in &self.path {
            new_path.extend(part.value(path, groups));
            (new_path.len() <= HEAD_BYTES_MAX).then_some(())?;
        }
        if !new_path.starts_with(b"/") {
            new_path.insert(0, b'/');
        }
        let mut target =
            is_unambiguous(&new_path).then(|| percent_encode(&new_path, NOT_IN_PATH).to_string())?;
        let mut separator = '?';
        if !self.query.is_empty() {
            target.push(std::mem::replace(&mut separator, '&'));
        }
        for part in &self.query {
            target.extend(match part {
                Part::Text(text) => utf8_percent_encode(text, NOT_IN_QUERY),
                _ => percent_encode(part.value(path, groups), NOT_IN_PARAMETER),
            });
            (target.len() <= HEAD_BYTES_MAX).then_some(())?;
        }
        if let Some(query) = query.filter(|_| self.keeps_query) {
            target.push(separator);
            target.push_str(query);
        }
        Some(target)
    }
}

impl Part {
    fn value<'a>(&'a self, path: &'a [u8], groups: &[&'a [u8]]) -> &'a [u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Group(index) => groups.get(*index).copied().unwrap_or_default(),
            Self::Path => path,
        }
    }
}

fn parts(text: &str) -> Option<Vec<Part>> {
    let mut pieces = text.split('$');
    let mut parts = vec![Part::Text(pieces.next()?.to_owned())];
    for piece in pieces {
        let (name, rest) = split_variable(piece)?;
        parts.push(match name.as_bytes() {
            [digit @ b'1'..=b'9'] => Part::Group(usize::from(digit - b'1')),
            b"uri" => Part::Path,
            _ => return None,
        });
        parts.push(Part::Text(rest.to_owned()));
    }
    parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
    Some(parts)
}

/// The value of `permanent-redirect` or `temporal-redirect`, with its status.
#[derive(Clone, Debug, PartialEq)]
pub struct Redirect {
    url: Option<String>,
    appends_request: bool,
    status: StatusCode,
}

impl Redirect {
    pub fn unset(status: StatusCode) -> Self {
        Self {
            url: None,
            appends_request: false,
            status,
        }
    }

    pub fn set_url(&mut self, value: &str) -> Result<(), OptionError> {
        let url = value.strip_suffix("$request_uri").unwrap_or(value);
        let is_valid = ["http://", "https://"]
            .iter()
            .any(|scheme| url.starts_with(scheme))
            && url.len() <= TARGET_BYTES_MAX
            && url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'$');
        if !is_valid {
            return Err(OptionError::Invalid(
                "an HTTP or HTTPS URL, optionally followed by $request_uri",
            ));
        }
        (self.url, self.appends_request) = (Some(url.to_owned()), url != value);
        Ok(())
    }

    pub fn set_status(&mut self, value: &str) -> Result<(), OptionError> {
        let status = value.parse().ok().filter(StatusCode::is_redirection);
        self.status = status.ok_or(OptionError::Invalid("a status such as 308"))?;
        Ok(())
    }

    /// The status and location for a request with this path and query, if a URL is set.
    pub fn apply(&self, request: &str) -> Option<(StatusCode, HeaderValue)> {
        let url = self.url.as_ref()?;
        let request = if self.appends_request { request } else { "" };
        let location = format!("{url}{}", utf8_percent_encode(request, CONTROLS));
        Some((
            self.status,
            location
                .into_bytes()
                .try_into()
                .expect("both parts are printable ASCII"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_groups_the_path_and_the_query() {
        let apply = |target: &str| {
            Rewrite::parse(target)
                .ok()?
                .apply(b"/a b", &[b"x&y=1", b".."], Some("q"))
        };
        for (target, expected) in [
            ("/public$uri", Some("/public/a%20b?q")),
            ("/${1}0/$10$3", Some("/x&y=10/x&y=10?q")),
            ("/p?via=ingress&v=$1", Some("/p?via=ingress&v=x%26y%3D1&q")),
            ("/p?a=%20 b?", Some("/p?a=%20%20b")),
            ("/p?", Some("/p")),
            ("/p/$2/q", None),
            ("/$host", None),
            ("/$uris", None),
            ("/$", None),
            ("https://a.test/", None),
        ] {
            assert_eq!(apply(target).as_deref(), expected, "{target}");
        }
        let repeated = Rewrite::parse(&"$1".repeat(500)).unwrap();
        assert_eq!(repeated.apply(b"/", &[&[b'a'; 60_000]], None), None);
    }
}
