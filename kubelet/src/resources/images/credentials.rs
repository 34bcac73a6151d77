//! Credentials for registries, from `imagePullSecrets` (dockerconfigjson and dockercfg).
//!
//! The files are read as Go reads them: keys in any case, and null for an unset value.

use super::keyring::Credential;
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use k8s_openapi::api::core::v1::Secret;
use keelson_proto::cri::v1::AuthConfig;
use serde_json::Value;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Why a Secret, or one of its entries, gives no login. No message quotes the content.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("it has neither .dockerconfigjson nor .dockercfg")]
    NoKey,
    #[error("it is not valid JSON")]
    Syntax,
    #[error("an entry has neither a username and password nor an auth of the form base64(username:password)")]
    NoLogin,
}

/// The logins in image pull secrets.
pub fn of_secrets(secrets: &[Secret]) -> Vec<Credential> {
    secrets
        .iter()
        .flat_map(registries)
        .flat_map(|all| logins(&all))
        .flatten()
        .collect()
}

/// Checks that every entry of a Secret can be read.
pub(crate) fn check(secret: &Secret) -> Result<(), Error> {
    logins(&registries(secret)?)
        .into_iter()
        .try_for_each(|login| login.map(drop))
}

/// The node's own logins, from `config.json` in the kubelet's root directory.
pub fn of_node(root: &std::path::Path) -> Vec<Credential> {
    let path = root.join("config.json");
    let config: Value = crate::system::checkpoint::read(&path).unwrap_or_else(|error| {
        // A parse error may quote a password.
        tracing::warn!(?path, error = %error.kind(), "cannot read the node's registry credentials");
        Value::Null
    });
    logins(field(&config, "auths")).into_iter().flatten().collect()
}

/// The object that has an entry for each registry.
fn registries(secret: &Secret) -> Result<Value, Error> {
    let parse = |key: &str| {
        Some(serde_json::from_slice::<Value>(&secret.data.as_ref()?.get(key)?.0).map_err(|_| Error::Syntax))
    };
    match parse(".dockerconfigjson") {
        Some(config) => Ok(field(&config?, "auths").clone()),
        None => parse(".dockercfg").ok_or(Error::NoKey)?,
    }
}

fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields
        .find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null())
        .map_or(&Value::Null, |(_, value)| value)
}

fn logins(registries: &Value) -> Vec<Result<Credential, Error>> {
    let entries = registries.as_object().into_iter().flatten();
    entries
        .map(|(place, entry)| {
            Ok(Credential {
                place: place.clone(),
                auth: auth(entry)?,
            })
        })
        .collect()
}

fn auth(entry: &Value) -> Result<AuthConfig, Error> {
    let text = |name| field(entry, name).as_str().unwrap_or_default();
    let decoded = BASE64.decode(text("auth").replace(char::is_whitespace, "")).ok();
    let pair = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let (username, password) = match pair.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((username, password)) => (username, password.trim_end_matches('\0')),
        None if text("username").is_empty() && text("password").is_empty() => return Err(Error::NoLogin),
        None => (text("username"), text("password")),
    };
    Ok(AuthConfig {
        username: username.into(),
        password: password.into(),
        ..AuthConfig::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_login_are_read() {
        let secret: Secret = serde_json::from_value(serde_json::json!({"data": {".dockerconfigjson":
            base64::engine::general_purpose::STANDARD.encode(
                r#"{"auths":{"https://index.docker.io/v1/":{"auth":"dTpw"},"r.io":{"username":"a","password":"b"}}}"#)}}))
        .unwrap();
        let found = of_secrets(&[secret]);
        let passwords: Vec<_> = found
            .iter()
            .map(|one| (one.place.as_str(), one.auth.password.as_str()))
            .collect();
        assert_eq!(passwords, [("https://index.docker.io/v1/", "p"), ("r.io", "b")]);
    }

    fn secret(key: &str, text: &str) -> Secret {
        serde_json::from_value(serde_json::json!({"data": {key: BASE64.encode(text)}})).unwrap()
    }

    #[test]
    fn reads_every_form_that_go_reads() {
        for entry in [
            r#"{"auth": "dTpwdw"}"#,
            r#"{"auth": "dTp\r\nwdw==\n"}"#,
            r#"{"Auth": "dTpwdw==", "username": null}"#,
            r#"{"UserName": "u", "PASSWORD": "pw", "auth": null}"#,
        ] {
            let registries = format!(r#"{{"r.io": {entry}, "other.io": null}}"#);
            let found = of_secrets(&[
                secret(".dockerconfigjson", &format!(r#"{{"Auths": {registries}}}"#)),
                secret(".dockercfg", &registries),
            ]);
            let passwords: Vec<_> = found.iter().map(|one| one.auth.password.as_str()).collect();
            assert_eq!(passwords, ["pw", "pw"], "{entry}");
        }
    }

    #[test]
    fn reports_unreadable_secrets() {
        assert_eq!(check(&secret("token", "x")), Err(Error::NoKey));
        assert_eq!(check(&secret(".dockercfg", "{")), Err(Error::Syntax));
        assert_eq!(
            check(&secret(".dockercfg", r#"{"r.io": {"auth": "!"}}"#)),
            Err(Error::NoLogin)
        );
        assert_eq!(
            check(&secret(".dockercfg", r#"{"r.io": {"auth": "dTpw"}}"#)),
            Ok(())
        );
    }
}
