//! CSR signing controller: issues certificates for approved requests of the four built-in signers.
//!
//! The CA's files are read for each certificate, so that renewed files apply at once and the key does not stay in
//! memory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Informer, Key};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Action, Plan, Queue};
use keelson_identity::certificates::{IssueError, SigningRequest};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use sha2::{Digest, Sha256};

use super::{
    APISERVER_CLIENT, KUBELET_CLIENT, KUBELET_SERVING, LEGACY_UNKNOWN, Request, condition, is_issued,
};
use crate::config::{Config, SigningFiles};
use crate::context::Context;
use crate::triggers;

const NAME: &str = "certificatesigningrequest-signing-controller";
/// Certificates are backdated by this much, to allow for clock skew.
const BACKDATE: Duration = Duration::from_secs(300);
/// Backdating is not deducted from lifetimes below this.
const SHORT_LIVED: Duration = Duration::from_secs(8 * 60 * 60);
/// The minimum lifetime.
const SHORTEST: Duration = Duration::from_secs(600);

/// Why a valid request cannot be signed now.
#[derive(Debug, thiserror::Error)]
enum SignError {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, std::io::Error),
    #[error("cannot use the CA's certificate: {0}")]
    Pem(#[from] pem::PemError),
    #[error("cannot use the CA's certificate: {0}")]
    Der(#[from] x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error("the signing CA has expired")]
    Expired,
    #[error("time out of range: {0}")]
    Time(#[from] time::error::ComponentRange),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// Starts the controller; without any CA there is nothing to do.
pub fn start(context: &Context) {
    let signing = &context.config.signing;
    let all = [
        &signing.kubelet_serving,
        &signing.kubelet_client,
        &signing.apiserver_client,
        &signing.legacy_unknown,
    ];
    if all.iter().all(|files| files.is_none()) {
        tracing::info!(
            controller = NAME,
            "not started: no --cluster-signing-cert-file and -key-file"
        );
        return;
    }
    let requests = context.informer::<CertificateSigningRequest>();
    let queue = Queue::default();
    triggers::on_self(&requests, &queue);
    let (config, executor) = (context.config.clone(), context.executor("certificate-controller"));
    context.drive(NAME, queue, 5, move |key: Key| {
        let (config, executor, requests) = (config.clone(), executor.clone(), requests.clone());
        async move {
            let plan = decide(&config, &requests, &key)?;
            executor.execute(plan).await?;
            Ok(None)
        }
    });
}

fn decide(
    config: &Config,
    requests: &Informer<CertificateSigningRequest>,
    key: &Key,
) -> Result<Plan, WorkError> {
    let Some(csr) = requests.get_key(key) else {
        return Ok(Plan::nothing());
    };
    let files = match csr.spec.signer_name.as_str() {
        KUBELET_SERVING => &config.signing.kubelet_serving,
        KUBELET_CLIENT => &config.signing.kubelet_client,
        APISERVER_CLIENT => &config.signing.apiserver_client,
        LEGACY_UNKNOWN => &config.signing.legacy_unknown,
        _ => return Ok(Plan::nothing()),
    };
    let Some(files) = files.as_ref().filter(|_| is_due(&csr)) else {
        return Ok(Plan::nothing());
    };
    let failed = |error: SignError| WorkError {
        error: error.to_string(),
        expected: false,
    };
    let ca = read(files).map_err(failed)?;
    reconcile(&csr, &ca, config.signing.duration, Timestamp::now()).map_err(failed)
}

/// Approved, not issued, not failed.
fn is_due(csr: &CertificateSigningRequest) -> bool {
    let is = |type_| condition(csr, type_).is_some();
    is("Approved") && !is("Denied") && !is("Failed") && !is_issued(csr)
}

/// A CA's certificate and key in PEM.
struct Authority {
    cert: String,
    key: String,
}

fn read(files: &SigningFiles) -> Result<Authority, SignError> {
    let text =
        |path: &Path| std::fs::read_to_string(path).map_err(|error| SignError::Read(path.to_owned(), error));
    Ok(Authority {
        cert: text(&files.cert)?,
        key: text(&files.key)?,
    })
}

fn reconcile(
    csr: &CertificateSigningRequest,
    ca: &Authority,
    longest: Duration,
    now: Timestamp,
) -> Result<Plan, SignError> {
    let mut updated = csr.clone();
    let status = updated.status.get_or_insert_default();
    let checked = SigningRequest::from_pem(&csr.spec.request.0)
        .and_then(|request| request.verify_signature().map(|()| request))
        .map_err(|error| error.to_string())
        .and_then(|request| {
            refusal(csr, &Request::of(&request)).map_or(Ok(request), |why| Err(why.to_owned()))
        });
    match checked {
        Ok(request) => {
            let pem = sign(csr, &request, ca, longest, now)?;
            status.certificate = Some(ByteString(pem.into_bytes()));
        }
        Err(reason) => status
            .conditions
            .get_or_insert_default()
            .push(CertificateSigningRequestCondition {
                type_: "Failed".to_owned(),
                status: "True".to_owned(),
                reason: Some("SignerValidationFailure".to_owned()),
                message: Some(reason),
                last_update_time: Some(Time(now)),
                last_transition_time: None,
            }),
    }
    Ok(Plan::of(vec![Action::update_status(&updated)]))
}

/// Why the signer must not sign this request.
fn refusal(csr: &CertificateSigningRequest, request: &Request) -> Option<&'static str> {
    let usages = csr.spec.usages.as_deref().unwrap_or_default();
    match csr.spec.signer_name.as_str() {
        KUBELET_SERVING => request.not_kubelet_serving(usages),
        KUBELET_CLIENT => request.not_kubelet_client(usages),
        APISERVER_CLIENT => {
            let allowed = ["digital signature", "key encipherment", "client auth"];
            let fit = usages.iter().all(|usage| allowed.contains(&usage.as_str()));
            let client = usages.iter().any(|usage| usage == "client auth");
            (!fit || !client).then_some("usages did not match expected values")
        }
        _ => None,
    }
}

fn sign(
    csr: &CertificateSigningRequest,
    request: &SigningRequest,
    ca: &Authority,
    longest: Duration,
    now: Timestamp,
) -> Result<String, SignError> {
    let wanted = csr
        .spec
        .expiration_seconds
        .and_then(|s| u64::try_from(s).ok())
        .map(Duration::from_secs);
    let lifetime = wanted.unwrap_or(longest).min(longest).max(SHORTEST.min(longest));
    let start = now.as_second() - BACKDATE.as_secs() as i64;
    let counted_from = if lifetime < SHORT_LIVED {
        now.as_second()
    } else {
        start
    };
    let end = (counted_from + lifetime.as_secs() as i64).min(ca_end(&ca.cert)?);
    if end <= now.as_second() {
        return Err(SignError::Expired);
    }
    let time = time::OffsetDateTime::from_unix_timestamp;
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (time(start)?, time(end)?);
    // The default serial number is a hash of the key, which a client may use in several requests.
    let origin = format!("{} {now}", csr.metadata.uid.as_deref().unwrap_or_default());
    params.serial_number = Some(Sha256::digest(origin)[..16].to_vec().into());
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    let usages = csr.spec.usages.as_deref().unwrap_or_default();
    params.key_usages = usages.iter().filter_map(|u| key_usage(u)).collect();
    params.extended_key_usages = usages.iter().filter_map(|u| extended_key_usage(u)).collect();
    Ok(super::issue::certificate(request, params, &ca.cert, &ca.key)?)
}

fn ca_end(cert: &str) -> Result<i64, SignError> {
    let block = pem::parse(cert)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(block.contents())?;
    Ok(parsed.validity().not_after.timestamp())
}

fn key_usage(usage: &str) -> Option<KeyUsagePurpose> {
    Some(match usage {
        "signing" | "digital signature" => KeyUsagePurpose::DigitalSignature,
        "content commitment" => KeyUsagePurpose::ContentCommitment,
        "key encipherment" => KeyUsagePurpose::KeyEncipherment,
        "data encipherment" => KeyUsagePurpose::DataEncipherment,
        "key agreement" => KeyUsagePurpose::KeyAgreement,
        "cert sign" => KeyUsagePurpose::KeyCertSign,
        "crl sign" => KeyUsagePurpose::CrlSign,
        "encipher only" => KeyUsagePurpose::EncipherOnly,
        "decipher only" => KeyUsagePurpose::DecipherOnly,
        _ => return None,
    })
}

fn extended_key_usage(usage: &str) -> Option<ExtendedKeyUsagePurpose> {
    Some(match usage {
        "any" => ExtendedKeyUsagePurpose::Any,
        "server auth" => ExtendedKeyUsagePurpose::ServerAuth,
        "client auth" => ExtendedKeyUsagePurpose::ClientAuth,
        "code signing" => ExtendedKeyUsagePurpose::CodeSigning,
        "email protection" | "s/mime" => ExtendedKeyUsagePurpose::EmailProtection,
        "timestamping" => ExtendedKeyUsagePurpose::TimeStamping,
        "ocsp signing" => ExtendedKeyUsagePurpose::OcspSigning,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
    use rcgen::{BasicConstraints, DistinguishedName, DnType, KeyPair};

    fn authority() -> Authority {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = time::OffsetDateTime::from_unix_timestamp(4_000_000_000).unwrap();
        Authority {
            cert: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }

    fn csr(name: &str, names: &[&str], usages: &[&str], seconds: Option<i32>) -> CertificateSigningRequest {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .distinguished_name
            .push(DnType::OrganizationName, "system:nodes");
        let pem = params
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
            .unwrap();
        CertificateSigningRequest {
            spec: CertificateSigningRequestSpec {
                signer_name: KUBELET_CLIENT.into(),
                request: ByteString(pem.into_bytes()),
                usages: Some(usages.iter().map(|s| (*s).to_owned()).collect()),
                expiration_seconds: seconds,
                ..CertificateSigningRequestSpec::default()
            },
            ..CertificateSigningRequest::default()
        }
    }

    fn result(csr: &CertificateSigningRequest) -> CertificateSigningRequest {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let plan = reconcile(csr, &authority(), Duration::from_secs(86_400), now).unwrap();
        serde_json::from_value(plan.actions[0].body.clone()).unwrap()
    }

    #[test]
    fn certificate_matches_the_request() {
        let signed = result(&csr(
            "system:node:n1",
            &[],
            &["digital signature", "client auth"],
            Some(3600),
        ));
        let pem = signed.status.unwrap().certificate.unwrap().0;
        let der = pem::parse(pem).unwrap().into_contents();
        let (_, cert) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(cert.subject().to_string(), "CN=system:node:n1, O=system:nodes");
        assert_eq!(cert.validity().not_before.timestamp(), 1_800_000_000 - 300);
        assert_eq!(cert.validity().not_after.timestamp(), 1_800_000_000 + 3600);
        assert!(cert.extended_key_usage().unwrap().unwrap().value.client_auth);
        assert!(!cert.is_ca());
    }

    #[test]
    fn requests_with_one_key_get_different_serial_numbers() {
        let mut asked = csr("system:node:n1", &[], &["digital signature", "client auth"], None);
        let [first, second] = ["first", "second"].map(|uid| {
            asked.metadata.uid = Some(uid.to_owned());
            let block = pem::parse(result(&asked).status.unwrap().certificate.unwrap().0).unwrap();
            let (_, cert) = x509_parser::parse_x509_certificate(block.contents()).unwrap();
            cert.raw_serial().to_vec()
        });
        assert_ne!(first, second);
    }

    #[test]
    fn kubelets_serve_with_the_addresses_they_ask_for() {
        let names = ["n1", "10.0.0.1", "fd00::1"];
        let mut asked = csr(
            "system:node:n1",
            &names,
            &["digital signature", "server auth"],
            None,
        );
        asked.spec.signer_name = KUBELET_SERVING.into();
        let pem = result(&asked).status.unwrap().certificate.unwrap().0;
        let der = pem::parse(pem).unwrap().into_contents();
        let (_, cert) = x509_parser::parse_x509_certificate(&der).unwrap();
        let signed = cert.subject_alternative_name().unwrap().unwrap();
        assert_eq!(signed.value.general_names.len(), names.len());
        assert!(cert.extended_key_usage().unwrap().unwrap().value.server_auth);
    }

    #[test]
    fn invalid_request_gets_the_failed_condition() {
        let failed = result(&csr("somebody", &[], &["digital signature", "client auth"], None));
        let condition = failed.status.unwrap().conditions.unwrap().remove(0);
        assert_eq!(condition.type_, "Failed");
        assert_eq!(
            condition.message.as_deref(),
            Some("subject common name does not begin with system:node:")
        );
    }

    #[test]
    fn subject_keeps_all_its_groups() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "dev");
        params
            .distinguished_name
            .push(DnType::CustomDnType(vec![2, 5, 4, 10]), "ops");
        let request = params
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
        let mut asked = csr("alice", &[], &["client auth"], None);
        asked.spec.signer_name = APISERVER_CLIENT.into();
        asked.spec.request = ByteString(request.pem().unwrap().into());
        let issued = pem::parse(result(&asked).status.unwrap().certificate.unwrap().0).unwrap();
        let (_, cert) = x509_parser::parse_x509_certificate(issued.contents()).unwrap();
        assert_eq!(
            cert.subject().to_string(),
            "CN=rcgen self signed cert, O=dev, O=ops"
        );
    }
}
