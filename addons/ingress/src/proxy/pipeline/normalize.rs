//! Refuses ambiguous requests, and finds the host and path that rules are matched against.

use std::borrow::Cow;

use http::request::Parts;
use http::{HeaderValue, Method};

use super::hops::Hops;
use crate::proxy::error::Error;
use crate::proxy::{headers, syntax};
use crate::routing::path;

pub(super) struct Normalized<'a> {
    pub head: &'a mut Parts,
    pub authority: HeaderValue,
    pub host: String,
    pub port: Option<u16>,
    pub hops: Hops,
    /// `None` if the client has sent the normal form.
    path: Option<Vec<u8>>,
}

impl<'a> Normalized<'a> {
    pub(super) fn new(head: &'a mut Parts) -> Result<Self, Error> {
        syntax::check_request(head)?;
        let authority = headers::authority(head)
            .filter(|_| head.method != Method::CONNECT)
            .ok_or(Error::BadRequest)?;
        let (host, port) = headers::split_authority(&authority).ok_or(Error::BadRequest)?;
        let path = match path::normalize(head.uri.path()).ok_or(Error::BadRequest)? {
            Cow::Borrowed(_) => None,
            Cow::Owned(path) => Some(path),
        };
        Ok(Self {
            host: host.into_owned(),
            hops: Hops::read(&head.headers),
            head,
            authority,
            port,
            path,
        })
    }

    pub(super) fn path(&self) -> &[u8] {
        self.path
            .as_deref()
            .unwrap_or_else(|| self.head.uri.path().as_bytes())
    }
}
