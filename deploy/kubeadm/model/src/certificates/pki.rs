//! The cluster's certificates, with upstream's names, subjects and usages, and how they are issued.
//!
//! Keys are ECDSA P-256 unless configured otherwise, except for the service account key. Existing files are kept, so an
//! operator can supply a CA.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use jiff::Timestamp;
use keelson_base::tls::{parse_key, render_key};
use keelson_identity::certificates::{self, renewal};
use keelson_machinery::time::WideTime;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose as Usage, IsCa, KeyPair,
    KeyUsagePurpose, PublicKeyData, RsaKeySize, SanType,
};

use crate::io::files::{read, write_pair, write_public, write_secret};
use crate::model::cluster::Cluster;
use crate::model::configuration::{KeyAlgorithm, or_seconds};
use crate::model::settings::{Settings, split_endpoint};
use crate::model::view::View;

/// Default validity of a leaf certificate.
pub const LEAF_DAYS: i32 = 365;
/// Default validity of a CA.
pub const CA_DAYS: i32 = 3650;
/// The user as which the API server calls kubelets.
pub const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";
/// The group with which the agents and commands of control nodes use the API.
pub const AGENTS: &str = "keelson:agents";
pub const STORE_CHECKER: &str = "kube-etcd-healthcheck-client";
/// The CA of the dashboard, whose names are also the API server's.
pub const DASHBOARD_CA: &str = "dashboard-ca";
const DAY: u64 = 24 * 60 * 60;

/// Key type and lifetimes of new certificates.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub algorithm: KeyAlgorithm,
    pub leaf: Duration,
    pub ca: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self::of(&Cluster::default())
    }
}

impl Policy {
    pub fn of(cluster: &impl View<Cluster>) -> Self {
        let cluster = &*cluster.view();
        Self {
            algorithm: cluster.config.encryption_algorithm,
            leaf: or_seconds(cluster.config.certificate_validity_period, LEAF_DAYS as u64 * DAY),
            ca: or_seconds(
                cluster.config.ca_certificate_validity_period,
                CA_DAYS as u64 * DAY,
            ),
        }
    }

    fn key(self) -> anyhow::Result<KeyPair> {
        let rsa = |size| KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size);
        match self.algorithm {
            KeyAlgorithm::P256 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            KeyAlgorithm::P384 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
            KeyAlgorithm::Rsa2048 => rsa(RsaKeySize::_2048),
            KeyAlgorithm::Rsa3072 => rsa(RsaKeySize::_3072),
            KeyAlgorithm::Rsa4096 => rsa(RsaKeySize::_4096),
        }
        .context("generate a key")
    }
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub start: Timestamp,
    pub end: Timestamp,
}

impl Validity {
    pub fn of(pem: &str) -> anyhow::Result<Self> {
        let der = pem::parse(pem).context("not PEM")?;
        let (_, cert) = x509_parser::parse_x509_certificate(der.contents()).context("not a certificate")?;
        Ok(Self {
            start: Timestamp::from_second(cert.validity().not_before.timestamp())?,
            // RFC 5280 writes "no expiry" as the last second of 9999.
            end: WideTime::new(cert.validity().not_after.timestamp(), 0).nearest(),
        })
    }

    /// Whether less than a third of the period is left.
    pub fn is_due(self, now: Timestamp) -> bool {
        renewal::is_due(self.start, self.end, now)
    }
}

/// A certificate's subject.
#[derive(Clone, Debug, PartialEq)]
pub struct Subject {
    pub common_name: String,
    pub organizations: Vec<String>,
}

/// The specification of a leaf certificate.
#[derive(Clone, Debug)]
pub struct Leaf {
    /// The path in the certificate directory, without extension.
    pub file: &'static str,
    /// The CA's path, without extension.
    pub ca: &'static str,
    pub subject: Subject,
    pub server: bool,
    pub client: bool,
    pub sans: Vec<String>,
}

impl Leaf {
    /// A client certificate.
    pub fn client(file: &'static str, ca: &'static str, subject: Subject) -> Self {
        Self {
            file,
            ca,
            subject,
            server: false,
            client: true,
            sans: Vec::new(),
        }
    }
}

/// The CAs: file and common name.
pub const CAS: [(&str, &str); 3] = [
    ("ca", "kubernetes"),
    ("front-proxy-ca", "front-proxy-ca"),
    ("etcd/ca", "etcd-ca"),
];

/// Builds a subject.
pub fn subject(common_name: impl Into<String>, organizations: &[&str]) -> Subject {
    Subject {
        common_name: common_name.into(),
        organizations: organizations.iter().map(|&name| name.to_owned()).collect(),
    }
}

/// The table of certificates of a control-plane node.
pub fn leaves(settings: &Settings) -> anyhow::Result<Vec<Leaf>> {
    let mut leaves = api_leaves(settings)?;
    leaves.extend(store_leaves(settings));
    leaves.retain(|leaf| settings.cluster.is_stacked() || leaf.ca != "etcd/ca");
    Ok(leaves)
}

/// The API server's serving and client certificates.
fn api_leaves(settings: &Settings) -> anyhow::Result<Vec<Leaf>> {
    let client = Leaf::client;
    Ok(vec![
        Leaf {
            file: "apiserver",
            ca: "ca",
            subject: subject("kube-apiserver", &[]),
            server: true,
            client: false,
            sans: server_sans(settings)?,
        },
        client("apiserver-kubelet-client", "ca", subject(KUBELET_CLIENT, &[])),
        client(
            "front-proxy-client",
            "front-proxy-ca",
            subject("front-proxy-client", &[]),
        ),
        client(
            "apiserver-etcd-client",
            "etcd/ca",
            subject("kube-apiserver-etcd-client", &[]),
        ),
    ])
}

/// The store's certificates.
fn store_leaves(settings: &Settings) -> Vec<Leaf> {
    let sans = [
        settings.node.name.clone(),
        "localhost".to_owned(),
        settings.node.address.to_string(),
        "127.0.0.1".to_owned(),
        "::1".to_owned(),
    ];
    let both = |file, extra: &[String]| Leaf {
        file,
        ca: "etcd/ca",
        subject: subject(&settings.node.name, &[]),
        server: true,
        client: true,
        sans: [&sans[..], extra].concat(),
    };
    let checker = Leaf {
        file: "etcd/healthcheck-client",
        ca: "etcd/ca",
        subject: subject(STORE_CHECKER, &[]),
        server: false,
        client: true,
        sans: vec![],
    };
    let local = &settings.cluster.config.etcd.local;
    vec![
        both("etcd/server", &local.server_cert_sans),
        both("etcd/peer", &local.peer_cert_sans),
        checker,
    ]
}

fn server_sans(settings: &Settings) -> anyhow::Result<Vec<String>> {
    let mut sans = vec![
        settings.node.name.clone(),
        "kubernetes".to_owned(),
        "kubernetes.default".to_owned(),
        "kubernetes.default.svc".to_owned(),
        format!("kubernetes.default.svc.{}", settings.cluster.dns_domain()),
        "localhost".to_owned(),
        settings.service_address(1)?.to_string(),
        settings.node.address.to_string(),
        "127.0.0.1".to_owned(),
    ];
    sans.push(split_endpoint(&settings.endpoint())?.0.to_owned());
    sans.extend(
        settings
            .cluster
            .keelson
            .virtual_ip
            .map(|address| address.to_string()),
    );
    sans.extend(settings.cluster.config.api_server.cert_sans.iter().cloned());
    Ok(sans)
}

/// A certificate with its key, both PEM.
pub struct Issued {
    pub cert: String,
    pub key: String,
}

/// Generates a CA if it is missing.
pub fn ensure_ca(dir: &Path, file: &str, common_name: &str, policy: Policy) -> anyhow::Result<Made> {
    ensure_ca_with(dir, file, common_name, policy, || policy.key())
}

/// Generates the dashboard's CA if it is missing. Its key is derived from the cluster CA's by a one-way function, so
/// all control nodes have the same one without transferring it, also after a restore.
pub fn ensure_dashboard_ca(dir: &Path, policy: Policy) -> anyhow::Result<Made> {
    use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
    use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
    use sha2::{Digest, Sha256};
    ensure_ca_with(dir, DASHBOARD_CA, "keelson-dashboard-ca", policy, || {
        let secret = read_key(dir, "ca")?.serialize_der();
        let scalar = Sha256::new()
            .chain_update(DASHBOARD_CA)
            .chain_update(secret)
            .finalize();
        let der: Pkcs8V1Der<'_> = PrivateKey::from_private_key(&ECDH_P256, &scalar)?.as_der()?;
        let der: &[u8] = der.as_ref();
        Ok(KeyPair::try_from(der)?)
    })
}

fn ensure_ca_with(
    dir: &Path,
    file: &str,
    common_name: &str,
    policy: Policy,
    make_key: impl FnOnce() -> anyhow::Result<KeyPair>,
) -> anyhow::Result<Made> {
    let (cert, key) = (dir.join(format!("{file}.crt")), dir.join(format!("{file}.key")));
    if cert.exists() {
        return Ok(Made::Existing);
    }
    let pair = make_key()?;
    let mut params = CertificateParams::new(vec![common_name.to_owned()]).context("CA parameters")?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::KeyCertSign,
    ];
    validity(&mut params, policy.ca);
    let made = params.self_signed(&pair).context("sign a CA")?;
    write_secret(&key, &render_key(&pair))?;
    write_public(&cert, &made.pem())?;
    Ok(Made::New)
}

/// Whether a file was there or is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Made {
    Existing,
    New,
}

/// Generates a certificate if it is missing.
pub fn ensure_leaf(dir: &Path, leaf: &Leaf, policy: Policy) -> anyhow::Result<Made> {
    if dir.join(format!("{}.crt", leaf.file)).exists() {
        return Ok(Made::Existing);
    }
    let issued = issue(dir, leaf, policy)?;
    // The certificate comes last, because it marks the pair as complete.
    write_secret(&dir.join(format!("{}.key", leaf.file)), &issued.key)?;
    write_public(&dir.join(format!("{}.crt", leaf.file)), &issued.cert)?;
    Ok(Made::New)
}

/// Replaces a certificate and its key.
pub fn renew_leaf(dir: &Path, leaf: &Leaf, policy: Policy) -> anyhow::Result<()> {
    let issued = issue(dir, leaf, policy)?;
    let [key, cert] = ["key", "crt"].map(|ending| dir.join(format!("{}.{ending}", leaf.file)));
    write_pair((&key, &issued.key), (&cert, &issued.cert))
}

/// Generates a key and has the leaf's CA in `dir` certify it.
pub fn issue(dir: &Path, leaf: &Leaf, policy: Policy) -> anyhow::Result<Issued> {
    let pair = policy.key()?;
    Ok(Issued {
        cert: sign(dir, leaf, &pair, policy)?,
        key: render_key(&pair),
    })
}

/// Certifies an existing key.
pub fn sign(dir: &Path, leaf: &Leaf, key: &impl PublicKeyData, policy: Policy) -> anyhow::Result<String> {
    let ca = dir.join(format!("{}.crt", leaf.ca));
    let (ca_pem, ca_key) = (read(&ca)?, read_key(dir, leaf.ca)?);
    let mut params = leaf_params(leaf)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    // The default serial number is a hash of the key, which a renewal may keep.
    params.serial_number = Some(rand::random::<u64>().into());
    validity(&mut params, policy.leaf);
    let subject = certificates::Subject::new(&leaf.subject.common_name, &leaf.subject.organizations);
    certificates::issue(&params, &subject, key, &ca_pem, &ca_key)
        .with_context(|| format!("sign {} with {}", leaf.file, ca.display()))
}

/// Reads `FILE.key`.
pub fn read_key(dir: &Path, file: &str) -> anyhow::Result<KeyPair> {
    let path = dir.join(format!("{file}.key"));
    parse_key(&read(&path)?).with_context(|| format!("parse {}", path.display()))
}

/// Generates a signing request and its private key, both PEM.
pub fn signing_request(leaf: &Leaf, policy: Policy) -> anyhow::Result<(String, String)> {
    let pair = policy.key()?;
    let mut params = leaf_params(leaf)?;
    params.distinguished_name = requested_name(&leaf.subject)?;
    Ok((params.serialize_request(&pair)?.pem()?, render_key(&pair)))
}

fn requested_name(subject: &Subject) -> anyhow::Result<rcgen::DistinguishedName> {
    let mut name = rcgen::DistinguishedName::new();
    // rcgen keeps one value per `DnType`, so a second organization is named by its OID.
    let types = [DnType::OrganizationName, DnType::CustomDnType(vec![2, 5, 4, 10])];
    anyhow::ensure!(
        subject.organizations.len() <= types.len(),
        "a signing request can have at most two organizations"
    );
    for (kind, organization) in types.into_iter().zip(&subject.organizations) {
        name.push(kind, organization.as_str());
    }
    name.push(DnType::CommonName, subject.common_name.as_str());
    Ok(name)
}

/// The alternative names and usages.
fn leaf_params(leaf: &Leaf) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::default();
    for san in &leaf.sans {
        let name = match san.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(san.as_str().try_into().with_context(|| format!("name {san:?}"))?),
        };
        if !params.subject_alt_names.contains(&name) {
            params.subject_alt_names.push(name);
        }
    }
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    if leaf.server {
        params.extended_key_usages.push(Usage::ServerAuth);
    }
    if leaf.client {
        params.extended_key_usages.push(Usage::ClientAuth);
    }
    Ok(params)
}

/// Backdates the start by a tenth of the lifetime, at most a day, to tolerate clock skew.
fn validity(params: &mut CertificateParams, lifetime: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - (lifetime / 10).min(Duration::from_secs(DAY))).into();
    params.not_after = (now + lifetime).into();
}

/// Generates the service account key pair if it is missing. RSA replaces the default algorithm, because some identity
/// federations accept only RS256 tokens.
pub fn ensure_service_account_key(dir: &Path, policy: Policy) -> anyhow::Result<Made> {
    if dir.join("sa.key").exists() {
        return Ok(Made::Existing);
    }
    let algorithm = match policy.algorithm {
        KeyAlgorithm::P256 => KeyAlgorithm::Rsa2048,
        chosen => chosen,
    };
    let pair = Policy { algorithm, ..policy }.key()?;
    write_public(&dir.join("sa.pub"), &pair.public_key_pem())?;
    write_secret(&dir.join("sa.key"), &render_key(&pair))?;
    Ok(Made::New)
}

/// The pin of a CA certificate: SHA-256 of its subject public key info, as `sha256:` and hex.
pub fn spki_hash(der: &[u8]) -> anyhow::Result<String> {
    use sha2::Digest;
    let (_, cert) = x509_parser::parse_x509_certificate(der).context("parse the CA certificate")?;
    let digest = hex::encode(sha2::Sha256::digest(cert.tbs_certificate.subject_pki.raw));
    Ok(format!("sha256:{digest}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn every_leaf_is_signed_and_keys_are_private() {
        let dir = tempfile::tempdir().unwrap();
        for (file, name) in CAS {
            assert_eq!(
                ensure_ca(dir.path(), file, name, Policy::default()).unwrap(),
                Made::New
            );
            assert_eq!(
                ensure_ca(dir.path(), file, name, Policy::default()).unwrap(),
                Made::Existing
            );
        }
        let settings = crate::testing::sample();
        for leaf in leaves(&settings).unwrap() {
            ensure_leaf(dir.path(), &leaf, Policy::default()).unwrap();
            let key = dir.path().join(format!("{}.key", leaf.file));
            assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
            let text = fs::read(dir.path().join(format!("{}.crt", leaf.file))).unwrap();
            let der = pem::parse(text).unwrap();
            let subject = certificates::Subject::of_certificate(der.contents()).unwrap();
            assert_eq!(subject.common_name(), leaf.subject.common_name);
        }
    }

    /// The labels are those that upstream's kubeadm writes.
    #[test]
    fn keys_have_upstreams_encoding() {
        for (algorithm, label, service_account_label) in [
            (KeyAlgorithm::P256, "EC PRIVATE KEY", "RSA PRIVATE KEY"),
            (KeyAlgorithm::P384, "EC PRIVATE KEY", "EC PRIVATE KEY"),
            (KeyAlgorithm::Rsa2048, "RSA PRIVATE KEY", "RSA PRIVATE KEY"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (dir, policy) = (
                dir.path(),
                Policy {
                    algorithm,
                    ..Policy::default()
                },
            );
            let leaf = Leaf::client("leaf", "ca", subject("leaf", &[]));
            ensure_ca(dir, "ca", "kubernetes", policy).unwrap();
            ensure_dashboard_ca(dir, policy).unwrap();
            ensure_leaf(dir, &leaf, policy).unwrap();
            ensure_service_account_key(dir, policy).unwrap();
            let file = |name| read(&dir.join(format!("{name}.key"))).unwrap();
            for (key, expected) in [
                (file("ca"), label),
                (file("leaf"), label),
                (signing_request(&leaf, policy).unwrap().1, label),
                (file("sa"), service_account_label),
                (file(DASHBOARD_CA), "EC PRIVATE KEY"),
            ] {
                assert_eq!(pem::parse(key).unwrap().tag(), expected, "{algorithm:?}");
            }
        }
    }

    #[test]
    fn no_certificate_file_has_a_group() {
        for leaf in leaves(&crate::testing::sample()).unwrap() {
            assert!(leaf.subject.organizations.is_empty(), "{}", leaf.file);
        }
    }

    #[test]
    fn service_account_key_is_rsa_by_default() {
        let dir = tempfile::tempdir().unwrap();
        ensure_service_account_key(dir.path(), Policy::default()).unwrap();
        assert!(
            read_key(dir.path(), "sa")
                .unwrap()
                .is_compatible(&rcgen::PKCS_RSA_SHA256)
        );
    }

    #[test]
    fn control_nodes_derive_the_same_dashboard_ca() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [first, second, foreign] = dirs.each_ref().map(tempfile::TempDir::path);
        for dir in [first, foreign] {
            ensure_ca(dir, "ca", "kubernetes", Policy::default()).unwrap();
        }
        fs::copy(first.join("ca.key"), second.join("ca.key")).unwrap();
        let [first, second, foreign] = [first, second, foreign].map(|dir| {
            ensure_dashboard_ca(dir, Policy::default()).unwrap();
            read_key(dir, DASHBOARD_CA).unwrap().public_key_pem()
        });
        assert!(first == second && first != foreign);
    }
}
