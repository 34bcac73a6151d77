//! Counts how often routes have sent a request on to the proxy itself, so that a loop of Gateways ends.
//!
//! The count is read before any header is removed, and written after every filter. A false count from a client only
//! shortens the way of its own request, or has an address list refuse it.

use http::{HeaderMap, HeaderName};

use crate::limits::gateway::HOPS_MAX;
use crate::proxy::error::Error;

static HEADER: HeaderName = HeaderName::from_static("x-keelson-hops");

#[derive(Clone, Copy)]
pub(super) struct Hops(u16);

impl Hops {
    pub(super) fn read(headers: &HeaderMap) -> Self {
        let count = headers
            .get(&HEADER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        Self(count.unwrap_or(0))
    }

    pub(super) fn is_zero(self) -> bool {
        self.0 == 0
    }

    pub(super) fn next(self) -> Result<Self, Error> {
        if self.0 >= HOPS_MAX {
            return Err(Error::Loop);
        }
        Ok(Self(self.0 + 1))
    }

    pub(super) fn write(self, headers: &mut HeaderMap) {
        if !self.is_zero() {
            headers.insert(&HEADER, self.0.into());
        }
    }
}
