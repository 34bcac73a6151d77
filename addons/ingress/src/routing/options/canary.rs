//! The options `canary` and `canary-*`, which send some requests of another Ingress's rule to this one's backend.

use http::HeaderName;

use super::pattern::Pattern;
use crate::routing::template::Facts;
use crate::routing::values::{OptionError, boolean, header_name, number, token};

const WEIGHT_TOTAL_MIN: u32 = 100;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Canary {
    pub enabled: bool,
    header: Option<HeaderName>,
    header_value: Option<String>,
    pub header_pattern: Option<Pattern>,
    cookie: Option<String>,
    weight: u32,
    weight_total: u32,
}

impl Canary {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "canary" => {
                // A misspelled value must not publish the backend without its primary's protections.
                self.enabled = !["", "no", "off"].contains(&value.to_ascii_lowercase().as_str());
                self.enabled = boolean(value)?;
            }
            "canary-by-header" => self.header = Some(header_name(value)?),
            "canary-by-header-value" => self.header_value = (!value.is_empty()).then(|| value.to_owned()),
            "canary-by-header-pattern" => self.header_pattern = Some(Pattern::parse(value)?),
            "canary-by-cookie" => self.cookie = Some(token(value)?),
            "canary-weight" => self.weight = number(value)?,
            "canary-weight-total" => self.weight_total = number(value)?,
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    /// The header decides first, then the cookie, then the weight.
    pub fn takes(&self, facts: &Facts, random: u64) -> bool {
        let by_cookie = || choice(facts.cookie(self.cookie.as_ref()?)?);
        let by_weight = || random % u64::from(self.weight_total.max(WEIGHT_TOTAL_MIN)) < self.weight.into();
        self.by_header(facts).or_else(by_cookie).unwrap_or_else(by_weight)
    }

    fn by_header(&self, facts: &Facts) -> Option<bool> {
        let value = facts.header(self.header.as_ref()?)?;
        match (&self.header_value, &self.header_pattern) {
            (Some(wanted), _) => (value == wanted.as_bytes()).then_some(true),
            (None, Some(pattern)) => pattern.matches(value).then_some(true),
            (None, None) => choice(value),
        }
    }
}

fn choice(value: &[u8]) -> Option<bool> {
    match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    }
}
