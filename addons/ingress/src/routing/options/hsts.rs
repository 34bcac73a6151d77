//! The options `hsts` and `hsts-*`.

use http::HeaderValue;

use crate::routing::values::{OptionError, boolean, number};

#[derive(Clone, Debug, PartialEq)]
pub struct Hsts {
    pub(super) enabled: bool,
    max_age_s: u32,
    includes_subdomains: bool,
    preload: bool,
}

impl Default for Hsts {
    fn default() -> Self {
        Self {
            enabled: false,
            max_age_s: 365 * 24 * 3600,
            includes_subdomains: true,
            preload: false,
        }
    }
}

impl Hsts {
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "hsts" => self.enabled = boolean(value)?,
            "hsts-max-age" => self.max_age_s = number(value)?,
            "hsts-include-subdomains" => self.includes_subdomains = boolean(value)?,
            "hsts-preload" => self.preload = boolean(value)?,
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    /// The value of `Strict-Transport-Security`.
    pub(crate) fn header(&self, https: bool) -> Option<HeaderValue> {
        let subdomains = if self.includes_subdomains {
            "; includeSubDomains"
        } else {
            ""
        };
        let preload = if self.preload { "; preload" } else { "" };
        (self.enabled && https)
            .then(|| format!("max-age={}{subdomains}{preload}", self.max_age_s))?
            .try_into()
            .ok()
    }
}
