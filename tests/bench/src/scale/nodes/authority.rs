//! Gives each simulated program its own certificate, so that it is authenticated and authorized as a real one.

use std::fs::read_to_string;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
    /// All certificates are for this key.
    key: KeyPair,
}

impl Authority {
    /// Reads the cluster's CA from the directory `pki` beside a kubeconfig.
    pub fn beside(kubeconfig: &Path) -> anyhow::Result<Self> {
        let pki = kubeconfig.with_file_name("pki");
        let read = |name: &str| {
            read_to_string(pki.join(name)).with_context(|| format!("read {name} in {}", pki.display()))
        };
        Ok(Self {
            issuer: Issuer::from_ca_cert_pem(&read("ca.crt")?, KeyPair::from_pem(&read("ca.key")?)?)?,
            roots: Arc::new(keelson_base::tls::load_roots(&pki.join("ca.crt"))?),
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        })
    }

    pub fn client(&self, user: &str, group: &str) -> anyhow::Result<ClientConfig> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.distinguished_name.push(DnType::CommonName, user);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&self.key, &self.issuer)?;
        let key = PrivatePkcs8KeyDer::from(self.key.serialize_der());
        let mut tls = ClientConfig::builder_with_provider(keelson_base::tls::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(vec![certificate.der().clone()], key.into())?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        // A cache of sessions for each of thousands of clients would take more memory than their connections.
        tls.resumption = Resumption::disabled();
        Ok(tls)
    }
}
