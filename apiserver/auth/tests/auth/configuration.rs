//! The authentication, authorization and ABAC files, and ID tokens under them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keelson_auth::authn::config::AuthenticationConfig;
use keelson_auth::authn::oidc::{JwtError, KeySet, jwks_uri};
use keelson_auth::authz::abac::Abac;
use keelson_auth::token::{Issuer, Jws};
use keelson_auth::{Attributes, Authorizer, Decision, UserInfo, authn, authz};
use keelson_testkit::mutations::feed;
use serde_json::{Value, json};

const AUTHENTICATION: &str = include_str!("../../../fuzz/seeds/auth_config/authentication.yaml");
const AUTHORIZATION: &str = include_str!("../../../fuzz/seeds/auth_config/authorization.yaml");
const ABAC: &str = include_str!("../../../fuzz/seeds/auth_config/abac.jsonl");

/// A signer and its key set.
fn signer(algorithm: &'static rcgen::SignatureAlgorithm) -> (Issuer, String) {
    let issuer = Issuer::new(
        "",
        rcgen::KeyPair::generate_for(algorithm)
            .unwrap()
            .serialize_pem()
            .as_bytes(),
    )
    .unwrap();
    let keys = json!({"keys": [{"kty": "oct", "k": "AAAA"}, issuer.public_key().to_jwk()]});
    (issuer, keys.to_string())
}

fn claims() -> Value {
    json!({
        "iss": "https://issuer.test", "aud": ["x", "cluster"], "nbf": 1000, "exp": 3000, "sub": "7", "jti": "j",
        "email": "ann@example.test", "hd": "example.test", "roles": "dev,ops", "tenant": "blue",
    })
}

fn authenticate(token: &str, keys: &str) -> Result<UserInfo, JwtError> {
    let config = AuthenticationConfig::parse(AUTHENTICATION.as_bytes(), &[]).unwrap();
    let (token, keys) = (
        Jws::parse(token).ok_or(JwtError::Signature)?,
        KeySet::parse(keys.as_bytes()).unwrap_or_default(),
    );
    config.jwt[0].authenticate(&token, &keys, jiff::Timestamp::from_second(2000).unwrap())
}

fn request(user: &str, verb: &'static str, namespace_or_path: &str) -> Attributes {
    Attributes {
        user: UserInfo::new(user, &["system:authenticated"]).into(),
        verb: verb.into(),
        resource: "pods".into(),
        namespace: namespace_or_path.to_owned(),
        path: namespace_or_path.to_owned(),
        is_resource: !namespace_or_path.starts_with('/'),
        ..Attributes::default()
    }
}

#[test]
fn claims_map_to_a_user() {
    for algorithm in [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
    ] {
        let (issuer, keys) = signer(algorithm);
        let user = authenticate(&issuer.sign(&claims()).unwrap(), &keys).unwrap();
        let extra =
            json!({"example.test/tenant": ["blue"], "authentication.kubernetes.io/credential-id": ["JTI=j"]});
        assert_eq!(
            user.to_value(),
            json!({"username": "ann@example.test", "uid": "7", "groups": ["dev", "ops"], "extra": extra})
        );
    }
}

#[test]
fn only_google_may_omit_the_scheme_of_its_issuer() {
    let (issuer, keys) = signer(&rcgen::PKCS_ECDSA_P256_SHA256);
    let keys = KeySet::parse(keys.as_bytes()).unwrap();
    for (host, accepted) in [("accounts.google.com", true), ("issuer.test", false)] {
        let config = AUTHENTICATION.replace("url: https://issuer.test", &format!("url: https://{host}"));
        let config = AuthenticationConfig::parse(config.as_bytes(), &[]).unwrap();
        let mut claims = claims();
        claims["iss"] = host.into();
        let (token, now) = (
            issuer.sign(&claims).unwrap(),
            jiff::Timestamp::from_second(2000).unwrap(),
        );
        let user = config.jwt[0].authenticate(&Jws::parse(&token).unwrap(), &keys, now);
        assert_eq!(user.is_ok(), accepted, "{host}: {user:?}");
    }
}

#[test]
fn invalid_tokens_are_rejected() {
    let (issuer, keys) = signer(&rcgen::PKCS_ECDSA_P256_SHA256);
    for (claim, value, error) in [
        ("iss", json!("https://issuer.test/"), "different provider"),
        ("aud", json!("x"), "expected audience"),
        ("exp", json!(1999), "expired"),
        ("exp", Value::Null, "expired"),
        ("nbf", json!(2061), "not valid yet"),
        ("exp", json!(9000), "lifetime too long"),
        ("hd", json!("other.test"), "required claim hd"),
        ("email_verified", json!(false), "email not verified"),
        ("email", json!(""), "username"),
        ("roles", json!("dev,system:masters"), "reserved group"),
        ("roles", json!(1), "error evaluating"),
        ("tenant", json!([1]), "extra"),
    ] {
        let mut claims = claims();
        claims[claim] = value;
        let refused = authenticate(&issuer.sign(&claims).unwrap(), &keys)
            .unwrap_err()
            .to_string();
        assert!(refused.contains(error), "{claim}: {refused}");
    }
    for algorithm in ["none", "HS256"] {
        let [header, payload] =
            [json!({"alg": algorithm}), claims()].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        assert!(matches!(
            authenticate(&format!("{header}.{payload}."), &keys),
            Err(JwtError::Algorithm(_))
        ));
    }
}

#[test]
fn nested_email_needs_no_verification() {
    let nested = AUTHENTICATION.replace(
        "claim: email, prefix: \"\"",
        "expression: claims.profile.claims.email",
    );
    assert!(nested != AUTHENTICATION && AuthenticationConfig::parse(nested.as_bytes(), &[]).is_ok());
}

#[test]
fn configuration_errors_name_the_field() {
    for (from, to, error) in [
        ("https://issuer", "http://issuer", "jwt[0].issuer.url"),
        ("issuer.test", "accounts.test", "disallowed issuers"),
        ("MatchAny", "", "audienceMatchPolicy"),
        (", prefix: \"\"", "", "username.prefix"),
        (
            "claim: email, prefix: \"\"",
            "expression: claims.email",
            "email_verified",
        ),
        (
            "example.test/tenant",
            "authentication.kubernetes.io/node-name",
            "reserved",
        ),
        ("user.groups", "user.grups", "userValidationRules[0].expression"),
        ("userValidationRules", "userValidationRule", "userValidationRule"),
        ("enabled: true", "enabled: false", "anonymous.conditions"),
        ("anonymous:", "---\nanonymous:", "one document"),
    ] {
        let parsed = AuthenticationConfig::parse(
            AUTHENTICATION.replace(from, to).as_bytes(),
            &["https://accounts.test".to_owned()],
        );
        let message = parsed.unwrap_err().to_string();
        assert!(message.contains(error), "{to}: {message}");
    }
    for (from, to, error) in [
        ("3s", "31s", "timeout"),
        ("Deny", "Allow", "failurePolicy"),
        ("name: rbac", "name: guard", "authorizers[1].name"),
        ("type: RBAC", "type: Webhook", "authorizers[1].webhook"),
        ("/etc/", "", "absolute path"),
        (" == 'prod'", "", "must evaluate to bool"),
    ] {
        let message = authz::config::parse(AUTHORIZATION.replace(from, to).as_bytes())
            .unwrap_err()
            .to_string();
        assert!(message.contains(error), "{to}: {message}");
    }
}

#[test]
fn match_conditions_select_requests() {
    let windows = format!("\u{feff}{}", AUTHORIZATION.replace('\n', "\r\n"));
    let webhook = authz::config::parse(windows.as_bytes())
        .unwrap()
        .remove(0)
        .webhook
        .unwrap();
    assert_eq!(
        (
            webhook.authorized_ttl.as_secs(),
            webhook.unauthorized_ttl.as_secs()
        ),
        (300, 0)
    );
    for (target, matches) in [("prod", true), ("dev", false), ("", false), ("/metrics", false)] {
        assert_eq!(
            webhook.conditions.matches(&request("ann", "get", target)),
            Ok(matches),
            "{target}"
        );
    }
    let spec = json!({"user": "ann", "group": ["system:authenticated"],
        "resourceAttributes": {"verb": "get", "resource": "pods"}});
    assert_eq!(webhook.request(&request("ann", "get", ""))["spec"], spec);
}

#[test]
fn abac_allows_only_what_a_line_matches() {
    let abac = Abac::parse(ABAC).unwrap();
    for (user, verb, target, allowed) in [
        ("ann", "list", "dev", true),
        ("ann", "delete", "dev", false),
        ("ann", "list", "prod", false),
        ("eve", "list", "dev", false),
        ("eve", "get", "/logs/a", true),
        ("bob", "delete", "prod", true),
        ("bob", "get", "/metrics", false),
    ] {
        assert_eq!(
            abac.authorize(&request(user, verb, target)).0 == Decision::Allow,
            allowed,
            "{user} {verb} {target}"
        );
    }
    let error = Abac::parse(&ABAC.replace("readonly", "readOnly")).unwrap_err();
    assert!(error.to_string().starts_with("line 2: unknown field"), "{error}");
}

#[test]
fn mutated_inputs_never_panic_or_forge_a_token() {
    let (issuer, keys) = signer(&rcgen::PKCS_ECDSA_P256_SHA256);
    let token = issuer.sign(&claims()).unwrap();
    let pieces = ["null", "[", "{}", "\"", "\n- ", ": ", ".", "-1", "é"];
    feed(
        &[AUTHENTICATION, AUTHORIZATION, ABAC].map(str::as_bytes),
        &pieces,
        200,
        |bytes| {
            let _ = (
                AuthenticationConfig::parse(bytes, &[]),
                authz::config::parse(bytes),
            );
            let _ = Abac::parse(&String::from_utf8_lossy(bytes));
        },
    );
    let response =
        r#"{"issuer": "i", "status": {"allowed": true, "authenticated": true, "user": {"groups": ["a"]}}}"#;
    feed(
        &[&token, &keys, response].map(str::as_bytes),
        &pieces,
        150,
        |bytes| {
            let text = String::from_utf8_lossy(bytes);
            assert_eq!(authenticate(&text, &keys).is_ok(), text == token);
            let _ = (authenticate(&token, &text), jwks_uri(bytes, "i"));
            let response = serde_json::from_slice(bytes).unwrap_or_default();
            let _ = (
                authn::webhook::user(&response, &[], &[]),
                authz::webhook::decision(&response),
            );
        },
    );
}

#[test]
fn doubtful_issuers_and_rules_cause_a_warning() {
    let warnings = |file: &str| {
        AuthenticationConfig::parse(file.as_bytes(), &[])
            .unwrap()
            .warnings()
    };
    for host in ["issuer.test", "issuer.test:8443", "issuer.test:", "[::1]"] {
        assert_eq!(
            warnings(&AUTHENTICATION.replace("issuer.test", &format!("{host}/a"))),
            [""; 0]
        );
    }
    for (sound, doubtful, expected) in [
        ("issuer.test", "issuer.test:https", "jwt[0].issuer.url"),
        ("issuer.test", "issuer.test:70000", "invalid port"),
        ("[cluster, other]", "[cluster, cluster]", "audiences"),
        ("claims.exp - claims.nbf <= 3600", "claims.active", "is a boolean"),
    ] {
        let found = warnings(&AUTHENTICATION.replace(sound, doubtful));
        assert!(
            matches!(&found[..], [only] if only.contains(expected)),
            "{found:?}"
        );
    }
}

#[test]
fn repeated_match_condition_causes_a_warning() {
    let file = AUTHORIZATION.replace(
        "request.resourceAttributes.namespace == 'prod'",
        "has(request.resourceAttributes)",
    );
    for (file, count) in [(AUTHORIZATION, 0), (&file, 1)] {
        let entries = authz::config::parse(file.as_bytes()).unwrap();
        assert_eq!(
            entries[0].webhook.as_ref().unwrap().conditions.warnings().len(),
            count
        );
    }
}
