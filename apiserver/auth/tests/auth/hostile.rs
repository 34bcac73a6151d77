//! Mutation tests for tokens, headers, certificates and credential files.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use jiff::Timestamp;
use keelson_auth::authn::bearer::token_of;
use keelson_auth::authn::bootstrap_token::split_token;
use keelson_auth::authn::client_ca::{ClientCa, not_after_s};
use keelson_auth::authn::token_file::TokenFile;
use keelson_auth::token::claims::Claims;
use keelson_auth::token::issuer::Issuer;
use keelson_auth::token::keys;
use keelson_auth::token::verifier::Verifier;
use keelson_testkit::Objects;
use keelson_testkit::mutations::feed;
use serde_json::json;

const ROUNDS: usize = 2_000;
const ISSUER: &str = "https://issuer";

fn payload() -> Vec<u8> {
    let account = json!({"name": "ci", "uid": "sa-1"});
    let own = json!({"namespace": "dev", "serviceaccount": account, "pod": {"name": "web", "uid": "p"},
        "warnafter": 4607});
    let claims = json!({"aud": ["api"], "exp": 4600, "iat": 1000, "nbf": 1000, "iss": ISSUER, "jti": "id",
        "kubernetes.io": own,
        "sub": "system:serviceaccount:dev:ci"});
    claims.to_string().into_bytes()
}

#[test]
fn any_token_is_verified_or_refused() {
    let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_pem();
    let issuer = Issuer::new(ISSUER, pem.as_bytes()).unwrap();
    let claims = Claims::from_value(&serde_json::from_slice(&payload()).unwrap()).unwrap();
    let token = issuer.issue(claims).unwrap();
    let account = json!({"metadata": {"namespace": "dev", "name": "ci", "uid": "sa-1"}});
    let pod = json!({"metadata": {"namespace": "dev", "name": "web", "uid": "p"}});
    let objects = Objects::new([("", "serviceaccounts", account), ("", "pods", pod)]);
    let keys = keys::public_keys(pem.as_bytes()).unwrap();
    let verifier = Verifier::new(vec![ISSUER.to_owned()], keys, Arc::new(objects));
    let now = Timestamp::from_second(2_000).unwrap();
    let verify = |token: &str| verifier.verify(token, &["api".to_owned()], now);
    assert!(matches!(verify(&token), Ok(Some(_))));
    let foreign = b"abcdef.0123456789abcdef";
    feed(
        &[token.as_bytes(), foreign],
        &[".", "=", "eyJ9", "e30"],
        ROUNDS,
        |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let _ = split_token(&text);
            if let Ok(Some(_)) = verify(&text) {
                assert_eq!(text, token, "what was changed is no longer signed");
            }
        },
    );
    // Signed or not, what a token claims is read.
    let pieces = [
        "null",
        "-1",
        "1e999",
        "[]",
        "{}",
        "\"\"",
        "\"node\":",
        "9223372036854775808",
    ];
    feed(&[&payload()], &pieces, ROUNDS, |bytes| {
        let encoded = URL_SAFE_NO_PAD.encode(bytes);
        assert!(!matches!(verify(&format!("e30.{encoded}.AAAA")), Ok(Some(_))));
        let value = serde_json::from_slice(bytes).ok();
        if let Some(claims) = value.as_ref().and_then(Claims::from_value) {
            assert_eq!(Claims::from_value(&claims.to_value()), Some(claims));
        }
    });
}

#[test]
fn any_header_has_a_token_or_none() {
    let protocol = b"base64url.bearer.authorization.k8s.io.YWJj, v5.channel.k8s.io";
    feed(
        &[b"Bearer abc", protocol],
        &["bearer ", " ", ",", "="],
        ROUNDS,
        |bytes| {
            for name in [AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL] {
                if let Ok(value) = HeaderValue::from_bytes(bytes) {
                    let headers: HeaderMap = [(name, value)].into_iter().collect();
                    assert!(token_of(&headers).is_none_or(|token| !token.is_empty()));
                }
            }
        },
    );
}

#[test]
fn any_file_of_credentials_is_read_or_refused() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let parameters = rcgen::CertificateParams::new(Vec::new()).unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    let (pem, tokens) = (certificate.pem(), b"t1,ann,1\nt2,bob,2,\"dev,ops\"\n");
    let pieces = [",", "\"", "\n", "-----"];
    feed(&[tokens, pem.as_bytes()], &pieces, ROUNDS / 4, |bytes| {
        let _ = TokenFile::parse(&String::from_utf8_lossy(bytes), Vec::new());
        let _ = (ClientCa::from_pem(bytes), keys::public_keys(bytes));
    });
    feed(&[certificate.der()], &["\0", "\u{1}"], ROUNDS / 4, |bytes| {
        let _ = not_after_s(&bytes.to_vec().into());
    });
}
