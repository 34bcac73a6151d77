//! Trust bundles and pod certificate requests.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_kinds::{Kind, find};
use keelson_machinery::FieldErrors;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use crate::samples::sample;

fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

fn kind(resource: &str) -> &'static dyn Kind {
    find("certificates.k8s.io", resource).unwrap()
}

/// Asserts that there is one error, which ends with `expected`, or none if that is empty.
#[track_caller]
pub fn assert_error(errors: &FieldErrors, expected: &str) {
    assert_eq!(errors.0.len(), usize::from(!expected.is_empty()), "{errors}");
    assert!(
        errors.0.iter().all(|error| error.to_string().ends_with(expected)),
        "{errors}"
    );
}

fn certificate(key: &KeyPair, name: &str, lifetime_s: u64) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2030, 1, 1);
    params.not_after = params.not_before + Duration::from_secs(lifetime_s);
    params.self_signed(key).unwrap().pem()
}

fn stub(key: &KeyPair) -> Vec<u8> {
    CertificateParams::default()
        .serialize_request(key)
        .unwrap()
        .der()
        .to_vec()
}

fn request(stub: &[u8]) -> Value {
    let mut request = sample(kind("podcertificaterequests"));
    request["metadata"] = json!({"name": "a", "namespace": "d", "resourceVersion": "1"});
    request["spec"]["stubPKCS10Request"] = STANDARD.encode(stub).into();
    kind("podcertificaterequests").set_defaults(&mut request);
    request
}

#[test]
fn bundle_holds_distinct_ca_certificates_under_its_signers_name() {
    let bundles = kind("clustertrustbundles");
    let anchor = sample(bundles)["spec"]["trustBundle"]
        .as_str()
        .unwrap()
        .to_owned();
    let key = new_key();
    for (name, signer, content, expected) in [
        ("a.b:c:d", "a.b/c", format!("comment\n{anchor}"), ""),
        (
            "a",
            "",
            anchor.replacen("-\n", "-\nKey: value\n\n", 1),
            "has PEM block headers",
        ),
        ("d", "a.b/c", anchor.clone(), "must be named with prefix a.b:c:"),
        ("a.b:c:d", "", anchor.clone(), "must not have \":\" in its name"),
        (
            "a",
            "",
            String::new(),
            "at least one trust anchor must be provided",
        ),
        (
            "a",
            "",
            anchor.repeat(2),
            "duplicate trust anchor (indices [0 1])",
        ),
        (
            "a",
            "",
            certificate(&key, "a", 1),
            "entry 0 does not have the CA bit set",
        ),
        (
            "a",
            "",
            key.serialize_pem(),
            "entry 0 has bad block type: PRIVATE KEY",
        ),
    ] {
        let bundle =
            json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": content}});
        assert_error(&bundles.validate(&bundle, None), expected);
    }
}

#[test]
fn request_proves_possession_of_a_supported_key() {
    let check = |stub: &[u8]| kind("podcertificaterequests").validate(&request(stub), None);
    let rsa = |size| KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size).unwrap();
    let others = [
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
    ];
    let others = others.map(|algorithm| KeyPair::generate_for(algorithm).unwrap());
    for key in others.into_iter().chain([rsa(rcgen::RsaKeySize::_3072)]) {
        let mut stub = stub(&key);
        assert_error(&check(&stub), "");
        *stub.last_mut().unwrap() ^= 1;
        assert_error(&check(&stub), "invalid signature");
    }
    assert_error(
        &check(&stub(&rsa(rcgen::RsaKeySize::_2048))),
        "must have modulus size 3072 or 4096",
    );
    assert_error(&check(b"text"), "must be a valid PKCS#10 CSR");
}

#[test]
fn request_bounds_its_lifetime_and_needs_domains_in_annotations() {
    let valid = request(&stub(&new_key()));
    assert_eq!(valid["spec"]["maxExpirationSeconds"], 86_400);
    for (signer, field, value, expected) in [
        ("a.b/c", "maxExpirationSeconds", json!(7_862_400), ""),
        ("a.b/c", "maxExpirationSeconds", json!(3599), "[3600, 7862400]"),
        (
            "kubernetes.io/c",
            "maxExpirationSeconds",
            json!(86_401),
            "[3600, 86400]",
        ),
        ("a.b/c", "unverifiedUserAnnotations", json!({"a.b/C": ""}), ""),
        (
            "a.b/c",
            "unverifiedUserAnnotations",
            json!({"c": ""}),
            "(such as \"acme.io/foo\")",
        ),
        ("a.b/c", "nodeUID", json!(""), "must not be empty"),
    ] {
        let mut request = valid.clone();
        request["spec"]["signerName"] = signer.into();
        request["spec"][field] = value;
        assert_error(&kind("podcertificaterequests").validate(&request, None), expected);
    }
}

fn at(clock: &str) -> Value {
    json!(format!("2030-01-01T{clock}:00Z"))
}

fn condition(name: &str) -> Value {
    json!({"type": name, "status": "True", "reason": name, "lastTransitionTime": at("00:00")})
}

#[test]
fn status_is_set_once_and_must_fit_the_request() {
    let (key, other) = (new_key(), new_key());
    let mut pending = request(&stub(&key));
    pending["spec"]["maxExpirationSeconds"] = 3600.into();
    let chain = certificate(&key, "a", 3600);
    let mut issued = pending.clone();
    issued["status"] = json!({"conditions": [condition("Issued")], "certificateChain": chain,
        "notBefore": at("00:00"), "beginRefreshAt": at("00:30"), "notAfter": at("01:00")});
    let check = |old: &Value, changes: Value| {
        let mut new = issued.clone();
        new["status"]
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().cloned().unwrap());
        kind("podcertificaterequests")
            .status()
            .unwrap()
            .validate(&new, old)
    };
    let lasting =
        |seconds, end| json!({"certificateChain": certificate(&key, "a", seconds), "notAfter": at(end)});
    for (changes, expected) in [
        (json!({}), ""),
        (json!({"conditions": []}), "\"Issued\", \"Denied\", or \"Failed\""),
        (
            json!({"conditions": [condition("Denied")]}),
            "when denying or failing the PodCertificateRequest",
        ),
        (
            json!({"conditions": [condition("Issued"), condition("Failed")]}),
            "or \"Failed\"",
        ),
        (
            json!({"certificateChain": certificate(&other, "a", 3600)}),
            "not issued to the requested public key",
        ),
        (
            json!({"certificateChain": certificate(&key, "a..b", 3600)}),
            "should not contain '..'",
        ),
        (
            json!({"certificateChain": chain.clone() + &key.serialize_pem()}),
            "entirely of CERTIFICATE PEM blocks",
        ),
        (
            json!({"notBefore": at("00:01")}),
            "NotBefore time encoded in the leaf certificate",
        ),
        (
            json!({"notAfter": null}),
            "consistent with the issued certificate",
        ),
        (
            json!({"beginRefreshAt": at("00:09")}),
            "10 minutes after status.notBefore",
        ),
        (
            json!({"beginRefreshAt": at("00:51")}),
            "10 minutes before status.notAfter",
        ),
        (lasting(3540, "00:59"), "must be >= 1 hour"),
        (lasting(3660, "01:01"), "spec.maxExpirationSeconds (3600)"),
    ] {
        assert_error(&check(&pending, changes), expected);
    }
    assert_error(&check(&issued, json!({})), "");
    assert_error(
        &check(&issued, json!({"beginRefreshAt": at("00:31")})),
        "is issued, denied, or failed",
    );
}
