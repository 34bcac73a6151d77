//! TLS settings towards backends, and those of Gateways towards clients.

use std::sync::{Arc, LazyLock};

use keelson_base::tls::{ServerRoots, ServerTrust, Verifier};
use keelson_client::Key;
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::credentials::{self, Authority};
use crate::routing::backend::{SubjectName, Verification};
use crate::routing::options::secrets::Purpose;
use crate::state::State;

pub static SYSTEM_ROOTS: LazyLock<ServerRoots> = LazyLock::new(ServerRoots::system);

pub struct Tls {
    pub config: Arc<ClientConfig>,
    pub name: ServerName<'static>,
    pub sends_name: bool,
    /// Connections are shared only between equal ids, so that none is used without the checks that a request needs.
    pub id: u128,
}

impl Tls {
    /// `config_id` must be different for each `config`.
    pub fn new(
        config: Arc<ClientConfig>,
        config_id: (u128, bool),
        name: ServerName<'static>,
        sends_name: bool,
    ) -> Box<Self> {
        let digest = Sha256::new()
            .chain_update(config_id.0.to_le_bytes())
            .chain_update([config_id.1.into(), sends_name.into()])
            .chain_update(name.to_str().as_bytes());
        let id = digest
            .finalize()
            .iter()
            .fold(0, |id: u128, byte| id << 8 | u128::from(*byte));
        Box::new(Self {
            config,
            name,
            sends_name,
            id,
        })
    }
}

pub struct Materials<'a>(pub &'a State);

impl Materials<'_> {
    fn certificate(&self, secret: &Key) -> Option<(Arc<CertifiedKey>, u128)> {
        self.0
            .credentials(&Purpose::GatewayCertificate.of(secret))?
            .certificate()
    }

    /// Those that are usable.
    pub fn authorities(&self, maps: &[Key]) -> Vec<Authority> {
        let find = |map: &Key| {
            self.0
                .credentials(&Purpose::GatewayCa.of(map))?
                .authority()
                .cloned()
        };
        maps.iter().filter_map(find).collect()
    }

    /// `None` if none of the Secrets is usable.
    pub fn server_certificates(&self, secrets: &[Key]) -> Option<Arc<dyn ResolvesServerCert>> {
        let keys = Vec::from_iter(
            secrets
                .iter()
                .filter_map(|secret| Some(self.certificate(secret)?.0)),
        );
        (!keys.is_empty()).then(|| Arc::new(Certificates(keys)) as _)
    }

    /// `None` if the policy or one of its CAs is unusable.
    pub fn backend_tls(
        &self,
        base: &ClientConfig,
        verification: &Verification,
        own: Option<&Key>,
    ) -> Option<Box<Tls>> {
        let Verification::Required {
            server_name,
            authorities: maps,
            names,
        } = verification
        else {
            return None;
        };
        let authorities = Some(self.authorities(maps)).filter(|found| found.len() == maps.len())?;
        let own = own.and_then(|secret| self.certificate(secret));
        let versions = Vec::from_iter(authorities.iter().map(|authority| authority.version));
        let id = credentials::version([format!(
            "{versions:x?} {:x?} {names:?}",
            own.as_ref().map(|(_, version)| version)
        )]);
        let system = maps.is_empty().then(|| SYSTEM_ROOTS.clone());
        let mut config = base.clone();
        // A resumed session would skip the verification.
        config.resumption = Resumption::disabled();
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(Verifier::new(BackendVerifier {
                roots: authorities
                    .into_iter()
                    .map(|authority| authority.servers)
                    .chain(system)
                    .collect(),
                names: names.clone(),
            })));
        if let Some((key, _)) = own {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
        }
        Some(Tls::new(Arc::new(config), (id, true), server_name.clone(), true))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NameMatch {
    Exact,
    Wildcard,
    None,
}

fn match_name(certificate: &CertificateDer, name: &SubjectName) -> NameMatch {
    let parsed = X509Certificate::from_der(certificate).ok();
    let listed = parsed
        .as_ref()
        .and_then(|(_, parsed)| parsed.subject_alternative_name().ok()?);
    let is_listed = listed
        .iter()
        .flat_map(|list| &list.value.general_names)
        .any(|listed| match (listed, name) {
            (GeneralName::DNSName(listed), SubjectName::Host(host)) => listed.eq_ignore_ascii_case(host),
            (GeneralName::URI(listed), SubjectName::Uri(uri)) => listed == uri,
            _ => false,
        });
    let covers = |host: &str| verify_server_name(&certificate.try_into().ok()?, &host.try_into().ok()?).ok();
    match name {
        _ if is_listed => NameMatch::Exact,
        SubjectName::Host(host) if covers(host).is_some() => NameMatch::Wildcard,
        _ => NameMatch::None,
    }
}

/// Of a listener's certificates that the client can use, the first with the best match for its server name.
#[derive(Debug)]
struct Certificates(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &self.0[..] {
            return Some(only.clone());
        }
        let name = SubjectName::Host(hello.server_name().unwrap_or_default().to_owned());
        let usable = self
            .0
            .iter()
            .filter(|one| one.key.choose_scheme(hello.signature_schemes()).is_some());
        usable
            .min_by_key(|one| one.cert.first().map(|leaf| match_name(leaf, &name)))
            .cloned()
    }
}

#[derive(Debug)]
struct BackendVerifier {
    roots: Vec<ServerRoots>,
    names: Vec<SubjectName>,
}

impl ServerTrust for BackendVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer,
        intermediates: &[CertificateDer],
        _: &ServerName,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let verdicts = self
            .roots
            .iter()
            .map(|roots| roots.verify_chain(leaf, intermediates, now));
        verdicts
            .reduce(Result::or)
            .ok_or(CertificateError::UnknownIssuer)??;
        match self
            .names
            .iter()
            .any(|name| match_name(leaf, name) != NameMatch::None)
        {
            true => Ok(()),
            false => Err(CertificateError::NotValidForName.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `openssl req -x509` makes it.
    fn self_signed() -> CertificateDer<'static> {
        let mut params = rcgen::CertificateParams::new(["shop.test".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .into()
    }

    #[test]
    fn accepts_a_backend_certificate_that_is_itself_the_trusted_ca() {
        let trusted = self_signed();
        let roots = ServerRoots::new(vec![trusted.clone()]).unwrap();
        let accepts = |leaf: &CertificateDer, name: &str, now| {
            let verifier = BackendVerifier {
                roots: vec![roots.clone()],
                names: vec![SubjectName::Host(name.to_owned())],
            };
            verifier.verify(leaf, &[], &name.try_into().unwrap(), now).is_ok()
        };
        assert!(accepts(&trusted, "shop.test", UnixTime::now()));
        assert!(!accepts(&trusted, "other.test", UnixTime::now()));
        assert!(!accepts(
            &trusted,
            "shop.test",
            UnixTime::since_unix_epoch(Default::default())
        ));
        assert!(!accepts(&self_signed(), "shop.test", UnixTime::now()));
    }
}
