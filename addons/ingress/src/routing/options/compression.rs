//! The options `use-gzip` and `gzip-*`.

use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, Version};

use crate::routing::values::{OptionError, boolean, number};

const TYPES: &str = "application/atom+xml application/javascript application/x-javascript application/json \
    application/rss+xml application/vnd.ms-fontobject application/x-font-ttf application/x-web-app-manifest+json \
    application/xhtml+xml application/xml font/opentype image/svg+xml image/x-icon text/css text/javascript \
    text/plain text/x-component";

#[derive(Clone, Debug, PartialEq)]
pub struct Compression {
    enabled: bool,
    pub level: u32,
    bytes_min: u32,
    /// Separated by white space. HTML is always compressed.
    types: String,
}

impl Default for Compression {
    fn default() -> Self {
        Self {
            enabled: false,
            level: 1,
            bytes_min: 256,
            types: TYPES.to_owned(),
        }
    }
}

impl Compression {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "use-gzip" => self.enabled = boolean(value)?,
            "gzip-min-length" => self.bytes_min = number(value)?,
            "gzip-types" => self.types = value.replace(',', " "),
            "gzip-level" => {
                let level = value.parse().ok().filter(|level| (1..=9).contains(level));
                self.level = level.ok_or(OptionError::Invalid("a number from 1 to 9"))?;
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    pub fn is_accepted_by(&self, request: &Parts) -> bool {
        let is_gzip = |item: &str| {
            let (coding, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = parameter
                .split_once('=')
                .and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            coding.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
        };
        let lists_gzip = || {
            let lines = request.headers.get_all(ACCEPT_ENCODING).into_iter();
            lines
                .filter_map(|line| line.to_str().ok())
                .flat_map(|line| line.split(','))
                .any(is_gzip)
        };
        self.enabled && request.version >= Version::HTTP_11 && request.method != Method::HEAD && lists_gzip()
    }

    pub fn applies_to(&self, status: StatusCode, response: &HeaderMap) -> bool {
        if !self.enabled
            || !matches!(status.as_u16(), 200 | 403 | 404)
            || response.contains_key(CONTENT_ENCODING)
        {
            return false;
        }
        let text = |name| response.get(name)?.to_str().ok();
        let length = text(CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
        let kind = text(CONTENT_TYPE)
            .and_then(|kind| kind.split(';').next())
            .unwrap_or_default()
            .trim();
        let mut types = self.types.split_whitespace().chain(["text/html"]);
        length.is_none_or(|length| length >= self.bytes_min.max(1).into())
            && !kind.starts_with("application/grpc")
            && types.any(|listed| listed == "*" || listed.eq_ignore_ascii_case(kind))
    }
}
