//! Credentials for registries, from `imagePullSecrets` (dockerconfigjson and dockercfg).

use super::keyring::Credential;
use base64::Engine;
use k8s_openapi::api::core::v1::Secret;
use keelson_proto::cri::v1::AuthConfig;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize, Default)]
struct Entry {
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    #[serde(default)]
    auth: String,
}

#[derive(Deserialize, Default)]
struct DockerConfigJson {
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
}

/// The logins in image pull secrets.
pub fn of_secrets(secrets: &[Secret]) -> Vec<Credential> {
    secrets.iter().flat_map(entries).map(credential).collect()
}

/// The node's own logins, from `config.json` in the kubelet's root directory.
pub fn of_node(root: &std::path::Path) -> Vec<Credential> {
    let path = root.join("config.json");
    let config: DockerConfigJson = crate::system::checkpoint::read(&path).unwrap_or_else(|error| {
        // A parse error may quote a password.
        tracing::warn!(?path, error = %error.kind(), "cannot read the node's registry credentials");
        DockerConfigJson::default()
    });
    config.auths.into_iter().map(credential).collect()
}

fn credential((place, entry): (String, Entry)) -> Credential {
    Credential {
        place,
        auth: auth(&entry),
    }
}

fn entries(secret: &Secret) -> BTreeMap<String, Entry> {
    let data = secret.data.as_ref();
    let get = |key: &str| data.and_then(|d| d.get(key)).map(|b| b.0.as_slice());
    if let Some(bytes) = get(".dockerconfigjson") {
        return serde_json::from_slice::<DockerConfigJson>(bytes)
            .map(|c| c.auths)
            .unwrap_or_default();
    }
    get(".dockercfg")
        .and_then(|bytes| serde_json::from_slice(bytes).ok())
        .unwrap_or_default()
}

fn auth(entry: &Entry) -> AuthConfig {
    let decoded = base64::engine::general_purpose::STANDARD.decode(&entry.auth).ok();
    let pair = decoded.and_then(|d| String::from_utf8(d).ok());
    let (username, password) = match pair.as_deref().and_then(|p| p.split_once(':')) {
        Some((user, password)) => (user.to_owned(), password.trim_end_matches('\0').to_owned()),
        None => (entry.username.clone(), entry.password.clone()),
    };
    AuthConfig {
        username,
        password,
        ..AuthConfig::default()
    }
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
}
