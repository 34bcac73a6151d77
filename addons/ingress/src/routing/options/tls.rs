//! The options for clients' certificates (`auth-tls-*`) and for TLS to the backend (`proxy-ssl-*`).

use rustls::pki_types::ServerName;

use super::pattern::Pattern;
use super::secrets::{Purpose, Reference};
use crate::routing::template::Template;
use crate::routing::values::{OptionError, boolean, number, switch};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verify {
    Off,
    Required,
    /// A certificate must be valid, but the client need not have one.
    Optional,
    /// The backend decides.
    OptionalWithoutCa,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientAuth {
    pub ca: Option<Reference>,
    verify: Option<Verify>,
    intermediates_max: Option<u32>,
    pub subject: Option<Pattern>,
    pub error_page: Option<Template>,
    pub passes_certificate: bool,
}

impl ClientAuth {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "auth-tls-secret" => self.ca = Some(Reference::parse(Purpose::ClientCa, value)?),
            "auth-tls-verify-depth" => self.intermediates_max = Some(number(value)?),
            "auth-tls-match-cn" => self.subject = Some(Pattern::parse(value)?),
            "auth-tls-error-page" => self.error_page = Some(Template::parse(value)?),
            "auth-tls-pass-certificate-to-upstream" => self.passes_certificate = boolean(value)?,
            "auth-tls-verify-client" => {
                self.verify = Some(match value {
                    "on" => Verify::Required,
                    "off" => Verify::Off,
                    "optional" => Verify::Optional,
                    "optional_no_ca" => Verify::OptionalWithoutCa,
                    _ => return Err(OptionError::Invalid("on, off, optional or optional_no_ca")),
                });
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    pub fn verify(&self) -> Verify {
        let is_requested = self.ca.is_some() || self.subject.is_some();
        self.verify.unwrap_or(if is_requested {
            Verify::Required
        } else {
            Verify::Off
        })
    }

    /// Whether the options have an effect on requests.
    pub fn is_set(&self) -> bool {
        self.ca.is_some() || self.verify() != Verify::Off
    }

    pub fn intermediates_max(&self) -> usize {
        self.intermediates_max.unwrap_or(1) as usize
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackendTls {
    pub secret: Option<Reference>,
    pub verify: bool,
    pub name: Option<ServerName<'static>>,
    pub sends_name: bool,
}

impl BackendTls {
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "proxy-ssl-secret" => self.secret = Some(Reference::parse(Purpose::BackendTls, value)?),
            "proxy-ssl-verify" => self.verify = switch(value)?,
            "proxy-ssl-server-name" => self.sends_name = switch(value)?,
            "proxy-ssl-name" => {
                let name = ServerName::try_from(value.to_owned());
                self.name = Some(name.map_err(|_| OptionError::Invalid("a host name"))?);
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }
}
