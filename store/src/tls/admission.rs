//! Checks a CA-verified certificate against allowed names, the peer's address and the revocation list.
//!
//! As in etcd, the list is read for every connection and its signature is not verified. If it is unreadable, all
//! connections are rejected.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use keelson_identity::certificates::Subject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use x509_parser::revocation_list::CertificateRevocationList;

/// Names of which a certificate must have one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Names {
    #[default]
    Any,
    /// The common name.
    Common(Vec<String>),
    /// A host name or address among the subject's alternative names.
    Hosts(Vec<String>),
}

/// The rules of one listener, and of the connections a member makes to its peers.
#[derive(Debug, Clone, Default)]
pub struct Admission {
    pub names: Names,
    /// A list of revoked certificates, PEM or DER.
    pub crl: Option<PathBuf>,
    /// Alternative names, if a certificate has any, must be those of the address it comes from.
    pub from_own_address: bool,
}

/// Why a certificate is not let in.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("the certificate of {subject} has no allowed CN or hostname")]
    Name { subject: String },
    #[error("the certificate of {subject} (serial {serial}) is revoked by {}", list.display())]
    Revoked {
        subject: String,
        serial: String,
        list: PathBuf,
    },
    #[error("the certificate of {subject} has no SAN for peer address {address}")]
    Elsewhere { subject: String, address: IpAddr },
    #[error("cannot read the revocation list {}; rejecting all connections", list.display())]
    List {
        list: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the revocation list {} is neither PEM nor DER; rejecting all connections", list.display())]
    NoList { list: PathBuf },
    #[error("a certificate cannot be read")]
    Certificate,
}

impl From<Refusal> for std::io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(
            std::io::ErrorKind::PermissionDenied,
            keelson_base::error::chain(&refusal),
        )
    }
}

impl Admission {
    /// Judges what the other side has shown; `address` is where it comes from, if that matters.
    pub async fn check(
        &self,
        certificates: &[CertificateDer<'_>],
        address: Option<IpAddr>,
    ) -> Result<(), Refusal> {
        let Some(own) = certificates.first() else {
            return match self.names {
                Names::Any => Ok(()),
                _ => Err(Refusal::Certificate),
            };
        };
        self.names.check(own)?;
        if let Some(list) = &self.crl {
            let read = tokio::fs::read(list).await.map_err(|source| Refusal::List {
                list: list.clone(),
                source,
            })?;
            check_revoked(certificates, &read, list)?;
        }
        match address.filter(|_| self.from_own_address) {
            Some(address) => check_address(own, address).await,
            None => Ok(()),
        }
    }
}

impl Names {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Refusal> {
        let has = match self {
            Self::Any => true,
            Self::Common(allowed) => Subject::of_certificate(certificate)
                .is_ok_and(|subject| allowed.iter().any(|name| name == subject.common_name())),
            Self::Hosts(allowed) => allowed.iter().any(|host| is_for(certificate, host)),
        };
        if has {
            Ok(())
        } else {
            Err(Refusal::Name {
                subject: subject(certificate),
            })
        }
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Refusal> {
    let parsed = X509Certificate::from_der(certificate);
    parsed.map(|(_, parsed)| parsed).map_err(|_| Refusal::Certificate)
}

fn subject(certificate: &CertificateDer<'_>) -> String {
    parse(certificate).map_or_else(|_| "nobody".to_owned(), |parsed| parsed.subject().to_string())
}

fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host) else {
        return false;
    };
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| rustls::client::verify_server_name(&parsed, &name).is_ok())
}

fn check_revoked(certificates: &[CertificateDer<'_>], text: &[u8], path: &Path) -> Result<(), Refusal> {
    let unreadable = || Refusal::NoList {
        list: path.to_owned(),
    };
    let pem = x509_parser::pem::parse_x509_pem(text);
    let der = pem.as_ref().map_or(text, |(_, pem)| &pem.contents[..]);
    let (_, list) = CertificateRevocationList::from_der(der).map_err(|_| unreadable())?;
    for certificate in certificates {
        let parsed = parse(certificate)?;
        let mut revoked = list.iter_revoked_certificates();
        if revoked.any(|revoked| revoked.user_certificate == parsed.serial) {
            return Err(Refusal::Revoked {
                subject: parsed.subject().to_string(),
                serial: parsed.raw_serial_as_string(),
                list: path.to_owned(),
            });
        }
    }
    Ok(())
}

async fn check_address(certificate: &CertificateDer<'_>, address: IpAddr) -> Result<(), Refusal> {
    let address = address.to_canonical();
    let hosts = {
        let parsed = parse(certificate)?;
        let names = parsed
            .subject_alternative_name()
            .map_err(|_| Refusal::Certificate)?;
        let names = names.map_or(&[][..], |names| &names.value.general_names[..]);
        let is_place =
            |name: &GeneralName<'_>| matches!(name, GeneralName::IPAddress(_) | GeneralName::DNSName(_));
        if !names.iter().any(is_place) || is_for(certificate, &address.to_string()) {
            return Ok(());
        }
        let hosts = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            _ => None,
        });
        hosts.collect::<Vec<String>>()
    };
    for host in hosts {
        let found = keelson_base::dial::lookup((host.as_str(), 0)).await;
        if found.is_ok_and(|found| found.iter().any(|found| found.ip().to_canonical() == address)) {
            return Ok(());
        }
    }
    Err(Refusal::Elsewhere {
        subject: subject(certificate),
        address,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, DnType, Issuer, KeyIdMethod, KeyPair,
        RevokedCertParams, SerialNumber, date_time_ymd,
    };

    use super::*;

    fn certificate(common_name: &str, names: &[&str], serial: u64) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    fn list(serials: &[u64]) -> rcgen::CertificateRevocationList {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer = Issuer::new(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2027, 1, 1),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&issuer).unwrap()
    }

    #[test]
    fn names_are_compared_whole() {
        let ann = certificate("ann", &["a.example", "*.b.example", "10.0.0.1"], 7);
        let common = |names: &[&str]| Names::Common(names.iter().map(|name| (*name).to_owned()).collect());
        let hosts = |names: &[&str]| Names::Hosts(names.iter().map(|name| (*name).to_owned()).collect());
        for allowed in [
            Names::Any,
            common(&["bob", "ann"]),
            hosts(&["a.example"]),
            hosts(&["x.b.example"]),
            hosts(&["no", "10.0.0.1"]),
        ] {
            assert!(allowed.check(&ann).is_ok(), "{allowed:?}");
        }
        for refused in [
            common(&["an", "Ann", "ann "]),
            hosts(&["example", "ann", "b.example", "10.0.0.2"]),
        ] {
            let refusal = refused.check(&ann).unwrap_err().to_string();
            assert!(refusal.contains("CN=ann"), "{refusal}");
        }
    }

    #[test]
    fn finds_revoked_serials_in_pem_and_der_and_fails_closed() {
        let (good, bad) = (certificate("good", &[], 7), certificate("bad", &[], 0x1234));
        let list = list(&[1, 0x1234]);
        let path = Path::new("/crl");
        let pem = list.pem().unwrap();
        for text in [&list.der()[..], pem.as_bytes()] {
            assert!(check_revoked(std::slice::from_ref(&good), text, path).is_ok());
            let refusal = check_revoked(&[good.clone(), bad.clone()], text, path).unwrap_err();
            assert!(refusal.to_string().contains("12:34"), "{refusal}");
        }
        assert!(check_revoked(&[good], b"nothing", path).is_err());
    }

    #[tokio::test]
    async fn certificate_must_match_the_peer_address() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        for (names, from, admitted) in [
            (&[][..], "10.0.0.9", true),
            (&["127.0.0.1"][..], "127.0.0.1", true),
            (&["127.0.0.1"][..], "::ffff:127.0.0.1", true),
            (&["127.0.0.2"][..], "127.0.0.1", false),
            (&["localhost"][..], "127.0.0.1", true),
            (&["127.0.0.2", "localhost"][..], "127.0.0.1", true),
            (&["no.such.host.invalid"][..], "127.0.0.1", false),
        ] {
            let certificate = certificate("member", names, 1);
            let checked = check_address(&certificate, address(from)).await;
            assert_eq!(checked.is_ok(), admitted, "{names:?} from {from}: {checked:?}");
        }
    }

    #[tokio::test]
    async fn allowed_names_require_a_certificate() {
        let named = Admission {
            names: Names::Common(vec!["ann".to_owned()]),
            ..Default::default()
        };
        assert!(named.check(&[], None).await.is_err());
        assert!(Admission::default().check(&[], None).await.is_ok());
        let listed = Admission {
            crl: Some("/no/such/list".into()),
            ..Default::default()
        };
        let refusal = listed
            .check(&[certificate("ann", &[], 1)], None)
            .await
            .unwrap_err();
        assert!(refusal.to_string().contains("/no/such/list"), "{refusal}");
    }
}
