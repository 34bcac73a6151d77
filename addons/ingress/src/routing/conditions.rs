//! What a route requires of a request besides its host and path.

use std::borrow::Cow;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderName, HeaderValue, Method};

use super::expression::Expression;
use super::template::Facts;

#[derive(Default)]
pub struct Conditions {
    pub grpc: bool,
    pub method: Option<Method>,
    pub headers: Vec<(HeaderName, ValueMatcher)>,
    pub parameters: Vec<(String, ValueMatcher)>,
}

pub enum ValueMatcher {
    Exact(String),
    Regex(Arc<Expression>),
}

impl Conditions {
    pub fn is_empty(&self) -> bool {
        !self.grpc && self.method.is_none() && self.headers.is_empty() && self.parameters.is_empty()
    }

    /// `spend` is given the steps of each comparison beforehand, and returns false to refuse them.
    pub fn hold(&self, facts: &Facts, mut spend: impl FnMut(usize) -> bool) -> bool {
        let is_grpc = || {
            facts
                .header(&CONTENT_TYPE)
                .is_some_and(|value| value.starts_with(b"application/grpc"))
        };
        if self.grpc && !is_grpc()
            || self
                .method
                .as_ref()
                .is_some_and(|method| method != facts.head.method)
        {
            return false;
        }
        let query = facts.head.uri.query().unwrap_or_default().as_bytes();
        let headers_match = self.headers.iter().all(|(name, matcher)| {
            header(facts, name).is_some_and(|value| spend(value.len()) && matcher.matches(&value, &mut spend))
        });
        headers_match
            && self.parameters.iter().all(|(name, matcher)| {
                spend(query.len())
                    && url::form_urlencoded::parse(query)
                        .find(|(key, _)| key == name)
                        .is_some_and(|(_, value)| matcher.matches(value.as_bytes(), &mut spend))
            })
    }
}

impl ValueMatcher {
    fn matches(&self, value: &[u8], mut spend: impl FnMut(usize) -> bool) -> bool {
        match self {
            Self::Exact(text) => text.as_bytes() == value,
            Self::Regex(regex) => spend(regex.cost(value)) && regex.is_match(value),
        }
    }
}

/// The values of a repeated header are joined with commas.
fn header<'a>(facts: &Facts<'a>, name: &HeaderName) -> Option<Cow<'a, [u8]>> {
    if name == HOST {
        return Some(facts.authority.as_bytes().into());
    }
    let mut values = facts
        .head
        .headers
        .get_all(name)
        .into_iter()
        .map(HeaderValue::as_bytes);
    let mut joined = Cow::Borrowed(values.next()?);
    for value in values {
        joined.to_mut().push(b',');
        joined.to_mut().extend(value);
    }
    Some(joined)
}
