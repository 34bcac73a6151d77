//! Selects the serving certificate by the host name in the client's handshake (`--tls-sni-cert-key`).

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::{FollowingCert, SettingError, TlsError};

/// One value of `--tls-sni-cert-key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SniCertificate {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// Host names, optionally with a leading `*.`; empty to use the certificate's own names.
    pub names: Vec<String>,
}

impl FromStr for SniCertificate {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let (files, names) = match text.split_once(':') {
            Some((files, names)) => (
                files,
                names.split(',').map(|name| name.trim().to_owned()).collect(),
            ),
            None => (text, Vec::new()),
        };
        match files.split(',').map(str::trim).collect::<Vec<_>>()[..] {
            [cert, key] if !names.iter().any(String::is_empty) => Ok(Self {
                cert: cert.into(),
                key: key.into(),
                names,
            }),
            _ => Err(SettingError::SniSyntax),
        }
    }
}

/// Serves `named` certificates to the clients that ask for their names, and `default` to all others.
///
/// # Errors
/// A certificate or key cannot be loaded.
pub fn with_sni(
    default: Arc<dyn ResolvesServerCert>,
    named: &[SniCertificate],
) -> Result<Arc<dyn ResolvesServerCert>, TlsError> {
    if named.is_empty() {
        return Ok(default);
    }
    let load = |sni: &SniCertificate| Ok((sni.names.clone(), FollowingCert::new(&sni.cert, &sni.key)?));
    let mut named = named.iter().map(load).collect::<Result<Vec<_>, TlsError>>()?;
    // Names given in the flag take precedence over names found in a certificate.
    named.sort_by_key(|(names, _)| names.is_empty());
    Ok(Arc::new(ByName { default, named }))
}

#[derive(Debug)]
struct ByName {
    default: Arc<dyn ResolvesServerCert>,
    named: Vec<(Vec<String>, FollowingCert)>,
}

impl ByName {
    fn find(&self, pattern: &str) -> Option<Arc<CertifiedKey>> {
        self.named.iter().find_map(|(names, files)| {
            let certificate = files.current();
            let matches = match names.is_empty() {
                true => has_name(&certificate, pattern),
                false => names.iter().any(|name| name.eq_ignore_ascii_case(pattern)),
            };
            matches.then_some(certificate)
        })
    }
}

fn has_name(key: &CertifiedKey, pattern: &str) -> bool {
    let Some(Ok((_, certificate))) = key.cert.first().map(|der| X509Certificate::from_der(der)) else {
        return false;
    };
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let dns_names = alternative
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        });
    #[expect(
        clippy::disallowed_methods,
        reason = "this only chooses among the server's own certificates"
    )]
    let common_names = certificate
        .subject()
        .iter_common_name()
        .filter_map(|name| name.as_str().ok());
    dns_names
        .chain(common_names)
        .any(|name| name.eq_ignore_ascii_case(pattern))
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = hello.server_name().and_then(|host| {
            self.find(host)
                .or_else(|| self.find(&format!("*.{}", host.split_once('.')?.1)))
        });
        named.or_else(|| self.default.resolve(hello))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_files_and_optional_names() {
        let parsed: SniCertificate = "a.crt, a.key:*.foo.test, foo.test".parse().unwrap();
        assert_eq!(parsed.key, PathBuf::from("a.key"));
        assert_eq!(parsed.names, ["*.foo.test", "foo.test"]);
        for invalid in ["a.crt", "a,b,c", "a,b:"] {
            assert!(invalid.parse::<SniCertificate>().is_err(), "{invalid}");
        }
    }
}
