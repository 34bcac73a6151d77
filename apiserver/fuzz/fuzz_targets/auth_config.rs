//! Authentication and authorization configuration, and what OIDC issuers and webhooks send.

#![no_main]

use keelson_auth::authn::config::AuthenticationConfig;
use keelson_auth::authn::oidc::{KeySet, jwks_uri};
use keelson_auth::authz::abac::Abac;
use keelson_auth::token::Jws;
use keelson_auth::{Attributes, authn, authz};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    let _ = (AuthenticationConfig::parse(bytes, &[]), Abac::parse(&text));
    for entry in authz::config::parse(bytes).unwrap_or_default() {
        let _ = entry.webhook.map(|webhook| webhook.conditions.matches(&Attributes::default()));
    }
    let _ = jwks_uri(bytes, "https://issuer.test");
    let (token, keys) = text.split_once('\n').unwrap_or((&text, &text));
    if let (Some(token), Ok(keys)) = (Jws::parse(token), KeySet::parse(keys.as_bytes())) {
        let _ = keys.verifies(&token);
    }
    if let Ok(response) = serde_json::from_slice(bytes) {
        let _ = (authn::webhook::user(&response, &[], &[]), authz::webhook::decision(&response));
    }
});
