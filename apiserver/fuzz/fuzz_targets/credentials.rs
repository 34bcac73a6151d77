//! Credential parsers: headers, tokens, claims, certificates and token files.

#![no_main]

use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use keelson_auth::authn::bearer::token_of;
use keelson_auth::authn::bootstrap_token::split_token;
use keelson_auth::authn::client_ca::{ClientCa, not_after_s};
use keelson_auth::authn::token_file::TokenFile;
use keelson_auth::token::claims::Claims;
use keelson_auth::token::keys;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    for name in [AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL] {
        if let Ok(value) = HeaderValue::from_bytes(bytes) {
            let headers: HeaderMap = [(name, value)].into_iter().collect();
            let _ = token_of(&headers);
        }
    }
    let text = String::from_utf8_lossy(bytes);
    let _ = (split_token(&text), TokenFile::parse(&text, Vec::new()));
    let _ = serde_json::from_slice(bytes).ok().as_ref().and_then(Claims::from_value);
    let _ = (ClientCa::from_pem(bytes), keys::public_keys(bytes), not_after_s(&bytes.to_vec().into()));
});
