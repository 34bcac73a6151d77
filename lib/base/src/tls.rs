//! TLS for servers and clients, with certificates that are reloaded from disk.
//!
//! The only crypto provider is aws-lc-rs and the oldest protocol is TLS 1.2. Files are checked for changes during
//! handshakes, at most every `RELOAD_INTERVAL`. A replacement that fails to load leaves the old certificate in use.

mod cert_dir;
mod hints;
mod key_proof;
mod private_key;
mod roots;
mod settings;
mod sni;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CipherSuite, ClientConfig, ConfigBuilder, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme, SupportedProtocolVersion,
};

pub use cert_dir::certificate_in;
pub use hints::subjects_of;
pub(crate) use hints::{Hints, following_subjects};
pub use private_key::{parse_key, pkcs8_of, render_key};
pub use roots::ServerRoots;
pub use settings::{SecurePort, SettingError};
pub use sni::{SniCertificate, with_sni};
pub use verifier::{ClientTrust, ServerTrust, Verifier};

/// The API server serves a client that offers this ALPN name beside its real ones on separate threads, and at a start
/// only after its caches are loaded. No server selects the name.
pub const LOW_PRIORITY_PROTOCOL: &[u8] = b"keelson-low-priority";

/// Minimum time between checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// What keeps TLS from being set up; names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {} ({what}): check that the file exists, is PEM and is readable", path.display())]
    Read {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{} contains no certificate", path.display())]
    NoCertificate { path: PathBuf },
    #[error("certificate {} and key {} cannot be used together", cert.display(), key.display())]
    KeyPair {
        cert: PathBuf,
        key: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("{} is not a valid CA bundle", path.display())]
    Roots {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("{} cannot verify certificates", path.display())]
    Verifier {
        path: PathBuf,
        #[source]
        source: rustls::server::VerifierBuilderError,
    },
    #[error("TLS cannot be configured")]
    Config(#[from] rustls::Error),
}

/// Makes aws-lc-rs the provider of this process; a second call changes nothing.
pub fn install_provider() {
    // An error only says that one is installed already.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// The provider itself, for builders that take one.
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // A client also sends a share for its first classical group. X25519's is part of the hybrid share; P-384's is extra work.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() == rustls::NamedGroup::secp384r1);
    Arc::new(provider)
}

/// All certificates of a PEM file.
pub fn load_certs(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = |source| TlsError::Read {
        what: "certificates",
        path: path.to_owned(),
        source,
    };
    let certs: Vec<_> = CertificateDer::pem_file_iter(path)
        .map_err(read)?
        .collect::<Result<_, _>>()
        .map_err(read)?;
    if certs.is_empty() {
        return Err(TlsError::NoCertificate {
            path: path.to_owned(),
        });
    }
    Ok(certs)
}

/// The first private key of a PEM file (PKCS#8, PKCS#1 or SEC1).
pub fn load_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|source| TlsError::Read {
        what: "private key",
        path: path.to_owned(),
        source,
    })
}

/// A CA bundle.
pub fn load_roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for cert in load_certs(path)? {
        roots.add(cert).map_err(|source| TlsError::Roots {
            path: path.to_owned(),
            source,
        })?;
    }
    Ok(roots)
}

fn load_certified_key(cert: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    CertifiedKey::from_der(load_certs(cert)?, load_key(key)?, &provider()).map_err(|source| {
        TlsError::KeyPair {
            cert: cert.to_owned(),
            key: key.to_owned(),
            source,
        }
    })
}

/// What a server offers in handshakes; the default is all that has no known weakness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// The suites of TLS 1.2; empty for all. Those of TLS 1.3 are always offered.
    pub suites: Vec<CipherSuite>,
    /// Leaves TLS 1.2 out.
    pub without_1_2: bool,
    /// Leaves TLS 1.3 out.
    pub without_1_3: bool,
}

impl Offer {
    fn provider(&self) -> rustls::crypto::CryptoProvider {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            provider
                .cipher_suites
                .retain(|suite| suite.tls13().is_some() || self.suites.contains(&suite.suite()));
        }
        provider
    }

    fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [
            (self.without_1_2, &rustls::version::TLS12),
            (self.without_1_3, &rustls::version::TLS13),
        ];
        let offered = all.into_iter().filter(|(without, _)| !without);
        offered.map(|(_, version)| version).collect()
    }
}

/// A suite of TLS 1.2 by its name, if it can be offered.
pub fn suite_named(name: &str) -> Option<CipherSuite> {
    let offered = rustls::crypto::aws_lc_rs::default_provider().cipher_suites;
    let mut old = offered.iter().filter(|suite| suite.tls13().is_none());
    old.find(|suite| suite.suite().as_str() == Some(name))
        .map(|suite| suite.suite())
}

/// Whether a server asks its clients for certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// A client may show one; one that is shown must be signed by the CA.
    Optional,
    /// A client must show one.
    Required,
}

/// A server's certificate and its clients' CA, as files.
#[derive(Clone, Debug)]
pub struct ServerTls {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub client_ca: Option<(PathBuf, ClientAuth)>,
}

impl ServerTls {
    /// As `config`, with the caller's own judgement of client certificates; `client_ca` is not used.
    pub fn config_with_verifier(
        &self,
        alpn: &[&str],
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let certificate = following_certificate(&self.cert, &self.key)?;
        server_config(certificate, verifier, alpn, &Offer::default())
    }

    /// A configuration that follows the files. `alpn` in order of preference, e.g. `&["h2", "http/1.1"]`.
    pub fn config(&self, alpn: &[&str]) -> Result<Arc<ServerConfig>, TlsError> {
        self.config_offering(alpn, &Offer::default())
    }

    /// As `config`, with a narrower offer.
    pub fn config_offering(&self, alpn: &[&str], offer: &Offer) -> Result<Arc<ServerConfig>, TlsError> {
        let client_ca = self.client_ca.as_ref().map(|(ca, auth)| (ca.as_path(), *auth));
        let certificate = following_certificate(&self.cert, &self.key)?;
        server_config(certificate, client_verifier(client_ca)?, alpn, offer)
    }
}

/// Judges clients by the CA bundle of a file, as it is at each handshake; without one, nobody is asked for a certificate.
pub fn client_verifier(ca: Option<(&Path, ClientAuth)>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    Ok(match ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some((ca, auth)) => Arc::new(Verifier::new(FollowingVerifier::new(ca, auth)?)),
    })
}

/// The certificate a server shows: that of the files, as they are at each handshake.
pub fn following_certificate(cert: &Path, key: &Path) -> Result<Arc<dyn ResolvesServerCert>, TlsError> {
    Ok(Arc::new(FollowingCert::new(cert, key)?))
}

/// The certificate a client shows: that of the files, as they are at each handshake.
pub fn following_client_certificate(
    cert: &Path,
    key: &Path,
) -> Result<Arc<dyn rustls::client::ResolvesClientCert>, TlsError> {
    Ok(Arc::new(FollowingCert::new(cert, key)?))
}

/// A server's configuration from its parts. `alpn` in order of preference.
pub fn server_config(
    certificate: Arc<dyn ResolvesServerCert>,
    verifier: Arc<dyn ClientCertVerifier>,
    alpn: &[&str],
    offer: &Offer,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(offer.provider()))
        .with_protocol_versions(&offer.versions())?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificate);
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(Arc::new(config))
}

/// A client's side: the CA that signs servers, and optionally its own certificate and key. It follows all files.
pub fn client_config(ca: &Path, own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    client_config_for(FollowingRoots::new(ca)?, own)
}

/// As `client_config`, for the servers that `trust` accepts. That is usually a [`ServerRoots`].
pub fn client_config_for(
    trust: impl ServerTrust + 'static,
    own: Option<(&Path, &Path)>,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(trust)));
    with_own(builder, own)
}

/// As `client_config`, for servers that any of these has signed.
#[deprecated = "refuses self-signed servers that are marked as a CA; use `client_config_for` with `ServerRoots`"]
pub fn client_config_trusting(
    roots: RootCertStore,
    own: Option<(&Path, &Path)>,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    with_own(builder, own)
}

fn with_own(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    own: Option<(&Path, &Path)>,
) -> Result<ClientConfig, TlsError> {
    match own {
        None => Ok(builder.with_no_client_auth()),
        Some((cert, key)) => {
            let resolver = FollowingCert::new(cert, key)?;
            Ok(builder.with_client_cert_resolver(Arc::new(resolver)))
        }
    }
}

/// A value made from files, made anew when one of them changed.
#[derive(Debug)]
pub struct Followed<T> {
    files: Vec<PathBuf>,
    /// Guards the value and its age; held while files are read, so one handshake at a time reloads.
    state: Mutex<FollowedState<T>>,
}

#[derive(Debug)]
struct FollowedState<T> {
    value: Arc<T>,
    stamps: Vec<Option<SystemTime>>,
    looked: Instant,
}

impl<T> Followed<T> {
    /// Starts with the value that `files` give now.
    pub fn new(files: Vec<PathBuf>, value: T) -> Self {
        let stamps = stamps(&files);
        let state = FollowedState {
            value: Arc::new(value),
            stamps,
            looked: Instant::now(),
        };
        Self {
            files,
            state: Mutex::new(state),
        }
    }

    /// Calls `load` if a file has changed. The old value stays if that fails.
    pub fn get<E: std::error::Error + 'static>(&self, load: impl FnOnce() -> Result<T, E>) -> Arc<T> {
        let mut state = self
            .state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        if state.looked.elapsed() >= RELOAD_INTERVAL {
            state.looked = Instant::now();
            let now = stamps(&self.files);
            if now != state.stamps {
                match load() {
                    Ok(value) => {
                        state.value = Arc::new(value);
                        state.stamps = now;
                        tracing::info!(files = ?self.files, "certificates reloaded");
                    }
                    Err(error) => {
                        let error = crate::error::chain(&error);
                        tracing::warn!(
                            error,
                            "certificates changed on disk but cannot be used; keeping the old ones"
                        );
                    }
                }
            }
        }
        state.value.clone()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    files
        .iter()
        .map(|file| std::fs::metadata(file).and_then(|meta| meta.modified()).ok())
        .collect()
}

#[derive(Debug)]
struct FollowingCert {
    cert: PathBuf,
    key: PathBuf,
    followed: Followed<CertifiedKey>,
}

impl FollowingCert {
    fn new(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let value = load_certified_key(cert, key)?;
        let followed = Followed::new(vec![cert.to_owned(), key.to_owned()], value);
        Ok(Self {
            cert: cert.to_owned(),
            key: key.to_owned(),
            followed,
        })
    }

    fn current(&self) -> Arc<CertifiedKey> {
        self.followed.get(|| load_certified_key(&self.cert, &self.key))
    }
}

impl ResolvesServerCert for FollowingCert {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl rustls::client::ResolvesClientCert for FollowingCert {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct FollowingVerifier {
    ca: PathBuf,
    auth: ClientAuth,
    followed: Followed<Arc<dyn ClientCertVerifier>>,
    hints: Hints,
}

fn load_verifier(ca: &Path, auth: ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(load_roots(ca)?), provider());
    let builder = match auth {
        ClientAuth::Optional => builder.allow_unauthenticated(),
        ClientAuth::Required => builder,
    };
    builder.build().map_err(|source| TlsError::Verifier {
        path: ca.to_owned(),
        source,
    })
}

impl FollowingVerifier {
    fn new(ca: &Path, auth: ClientAuth) -> Result<Self, TlsError> {
        let followed = Followed::new(vec![ca.to_owned()], load_verifier(ca, auth)?);
        Ok(Self {
            ca: ca.to_owned(),
            auth,
            followed,
            hints: Hints::default(),
        })
    }

    fn current(&self) -> Arc<Arc<dyn ClientCertVerifier>> {
        self.followed.get(|| load_verifier(&self.ca, self.auth))
    }
}

impl ClientTrust for FollowingVerifier {
    fn requires_certificate(&self) -> bool {
        self.auth == ClientAuth::Required
    }

    fn hints(&self) -> &[DistinguishedName] {
        self.hints.lend(self.current().root_hint_subjects())
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        self.current()
            .verify_client_cert(leaf, intermediates, now)
            .map(drop)
    }
}

/// Judges servers by the CA bundle of a file, as it is at each handshake.
#[derive(Debug)]
struct FollowingRoots {
    ca: PathBuf,
    followed: Followed<ServerRoots>,
}

fn load_server_verifier(ca: &Path) -> Result<ServerRoots, TlsError> {
    // Unlike `ServerRoots`, this refuses a bundle with a damaged certificate.
    load_roots(ca)?;
    ServerRoots::new(load_certs(ca)?).ok_or_else(|| TlsError::NoCertificate { path: ca.to_owned() })
}

impl FollowingRoots {
    fn new(ca: &Path) -> Result<Self, TlsError> {
        let followed = Followed::new(vec![ca.to_owned()], load_server_verifier(ca)?);
        Ok(Self {
            ca: ca.to_owned(),
            followed,
        })
    }

    fn current(&self) -> Arc<ServerRoots> {
        self.followed.get(|| load_server_verifier(&self.ca))
    }
}

impl ServerTrust for FollowingRoots {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        self.current().verify(leaf, intermediates, name, now)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    const SERVER: &str = "localhost";

    /// A CA's certificate as PEM, and one it signed for `SERVER`.
    fn authority() -> (String, CertificateDer<'static>) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        let server = CertificateParams::new(vec![SERVER.to_owned()]).unwrap();
        let signed = server
            .signed_by(
                &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                &issuer,
            )
            .unwrap();
        (ca, signed.der().clone())
    }

    #[test]
    fn unverifying_client_follows_its_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = certificate_in(dir.path(), "own", vec![SERVER.to_owned()]).unwrap();
        let config = crate::any_server_config(Some((&cert, &key))).unwrap();
        let (new_cert, new_key) = certificate_in(dir.path(), "new", vec!["new".to_owned()]).unwrap();
        std::thread::sleep(RELOAD_INTERVAL);
        std::fs::write(&cert, std::fs::read(&new_cert).unwrap()).unwrap();
        std::fs::write(&key, std::fs::read(new_key).unwrap()).unwrap();
        let shown = config.client_auth_cert_resolver.resolve(&[], &[]).unwrap();
        assert_eq!(shown.cert, load_certs(&new_cert).unwrap());
    }

    #[test]
    fn a_client_follows_the_authority_of_its_servers() {
        install_provider();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.crt");
        let [(old_ca, old), (new_ca, new)] = [authority(), authority()];
        std::fs::write(&file, &old_ca).unwrap();
        let roots = FollowingRoots::new(&file).unwrap();
        let trusts = |server: &CertificateDer<'_>| {
            let name = ServerName::try_from(SERVER).unwrap();
            roots.verify(server, &[], &name, UnixTime::now()).is_ok()
        };
        assert!(trusts(&old) && !trusts(&new));
        // Both for a while, as a rotation has it, then the new one alone.
        for (content, trusted) in [(format!("{old_ca}{new_ca}"), true), (new_ca, false)] {
            let before = std::fs::metadata(&file).unwrap().modified().unwrap();
            std::fs::write(&file, content).unwrap();
            let replaced = std::fs::File::options().write(true).open(&file).unwrap();
            replaced.set_modified(before + Duration::from_secs(1)).unwrap();
            roots.followed.state.lock().unwrap().looked -= RELOAD_INTERVAL;
            assert_eq!((trusts(&old), trusts(&new)), (trusted, true));
        }
    }
}
