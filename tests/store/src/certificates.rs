//! Certificates of a test cluster: an authority, and whatever it signs or revokes.

use std::path::{Path, PathBuf};

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// Names of the server certificates' owner.
const LOOPBACK: [&str; 2] = ["localhost", "127.0.0.1"];

/// Files made by `make`.
#[derive(Debug, Clone)]
pub struct Certificates {
    pub ca: PathBuf,
    pub server_cert: PathBuf,
    pub server_key: PathBuf,
    pub client_cert: PathBuf,
    pub client_key: PathBuf,
}

impl Certificates {
    /// How clients connect with these.
    pub fn client(&self) -> anyhow::Result<ClientTlsConfig> {
        let read = |path: &Path| std::fs::read(path).with_context(|| format!("read {}", path.display()));
        let own = Identity::from_pem(read(&self.client_cert)?, read(&self.client_key)?);
        let authority = Certificate::from_pem(read(&self.ca)?);
        Ok(ClientTlsConfig::new().ca_certificate(authority).identity(own))
    }
}

/// A certificate and its key.
#[derive(Debug, Clone)]
pub struct Pair {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub serial: u64,
}

/// An authority whose files are in a directory.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    pub ca: PathBuf,
    serials: u64,
}

impl Authority {
    /// A new one.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir).context("make the directory of the certificates")?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "store-tests-ca");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let signed = params.self_signed(&key)?;
        let ca = write(dir, "ca.crt", &signed.pem())?;
        Ok(Self {
            dir: dir.to_owned(),
            issuer: Issuer::new(params, key),
            ca,
            serials: 1,
        })
    }

    /// Signs a certificate for a common name and hosts; `name` is its files'.
    pub fn sign(&mut self, name: &str, common_name: &str, hosts: &[&str]) -> anyhow::Result<Pair> {
        self.serials += 1;
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from(self.serials));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let signed = params.signed_by(&key, &self.issuer)?;
        Ok(Pair {
            cert: write(&self.dir, &format!("{name}.crt"), &signed.pem())?,
            key: write(&self.dir, &format!("{name}.key"), &key.serialize_pem())?,
            serial: self.serials,
        })
    }

    /// A list of revoked certificates.
    pub fn revoke(&self, serials: &[u64]) -> anyhow::Result<PathBuf> {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        write(&self.dir, "crl.pem", &params.signed_by(&self.issuer)?.pem()?)
    }
}

fn write(dir: &Path, name: &str, text: &str) -> anyhow::Result<PathBuf> {
    let path = dir.join(name);
    std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

/// Makes all of them in a directory, for servers on loopback; `user` is the client certificate's common name.
pub fn make(dir: &Path, user: &str) -> anyhow::Result<Certificates> {
    make_for(dir, user, &LOOPBACK)
}

/// Makes all of them for servers on these hosts.
pub fn make_for(dir: &Path, user: &str, hosts: &[&str]) -> anyhow::Result<Certificates> {
    let mut authority = Authority::new(dir)?;
    let server = authority.sign("server", "member", hosts)?;
    let client = authority.sign("client", user, &LOOPBACK)?;
    Ok(Certificates {
        ca: authority.ca,
        server_cert: server.cert,
        server_key: server.key,
        client_cert: client.cert,
        client_key: client.key,
    })
}
