//! Tries the CAs and logins of a registry setting before it is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::Engine;
use http::{StatusCode, header};
use url::Url;

use crate::io::https;
use crate::io::text::describe;
use crate::model::registries::{Endpoint, Registries, Registry};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("it refuses the login of {0:?}: the username or password is wrong")]
    WrongLogin(String),
    #[error("it requires a login: give it an entry with username and password")]
    MissingLogin,
    #[error(
        "its certificate is not trusted ({0}): set its ca or caFile, and use a name that the certificate has"
    )]
    Untrusted(String),
    /// Says nothing about the setting: the nodes may reach a server that this machine does not.
    #[error("{}", describe(.0))]
    Unchecked(#[from] anyhow::Error),
}

/// Tries each mirror, and each registry with a CA or login. Connections are direct, also if a proxy is set.
pub(crate) async fn check(setting: &Registries) -> anyhow::Result<Vec<(String, Result<(), Failure>)>> {
    let mut endpoints = BTreeSet::new();
    for (host, registry) in &setting.registries {
        let mirrors = setting.mirrors(host)?.into_iter();
        endpoints.extend(mirrors.map(|mirror| Endpoint {
            prefix: String::new(),
            ..mirror
        }));
        if registry.ca.is_some() || registry.login().is_some() {
            endpoints.insert(setting.endpoint(host));
        }
    }
    // A mirror's URL may choose plain HTTP for a host whose entry does not.
    let mut endpoints = Vec::from_iter(endpoints.into_iter().rev());
    endpoints.dedup_by(|a, b| a.host == b.host);
    let one = async |endpoint: Endpoint| {
        let outcome = sign_in(&endpoint, &setting.of(&endpoint.host)).await;
        (endpoint.host, outcome)
    };
    Ok(futures::future::join_all(endpoints.into_iter().rev().map(one)).await)
}

async fn sign_in(endpoint: &Endpoint, registry: &Registry) -> Result<(), Failure> {
    let (tls, url) = (tls_config(registry)?, format!("{}/v2/", endpoint.origin()));
    let (mut status, challenge) = get(&tls, &url, None).await?;
    if status == StatusCode::UNAUTHORIZED {
        let token_url = token_url(&challenge, endpoint.plain_http)?;
        let Some(login) = registry.login() else {
            // A token service may also serve anonymous clients.
            return token_url.map(drop).ok_or(Failure::MissingLogin);
        };
        (status, _) = get(&tls, token_url.as_ref().map_or(&url, Url::as_str), Some(login)).await?;
        if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status) {
            return Err(Failure::WrongLogin(login.0.to_owned()));
        }
    }
    if status.is_success() {
        Ok(())
    } else {
        Err(anyhow!("it answers {status}").into())
    }
}

/// Where a Bearer challenge sends clients for a token.
fn token_url(challenge: &str, plain_http: bool) -> anyhow::Result<Option<Url>> {
    let Some((_, parameters)) = challenge
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
    else {
        return Ok(None);
    };
    let parameter = |name: &str| {
        let mut pairs = parameters
            .split(',')
            .filter_map(|pair| pair.trim().split_once('='));
        pairs
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value.trim_matches('"'))
    };
    let realm = parameter("realm").and_then(|realm| Url::parse(realm).ok());
    let mut url = realm
        .filter(|url| url.scheme() == "https" || plain_http)
        .context("it names no token service that uses HTTPS")?;
    url.query_pairs_mut()
        .extend_pairs(parameter("service").map(|service| ("service", service)));
    Ok(Some(url))
}

fn tls_config(registry: &Registry) -> anyhow::Result<rustls::ClientConfig> {
    if registry.insecure_skip_verify {
        Ok(keelson_base::any_server_config(None)?)
    } else {
        https::trusting(registry.ca.as_deref())
    }
}

/// Returns the status and the challenge. The body is not read, and redirects are not followed.
async fn get(
    tls: &rustls::ClientConfig,
    url: &str,
    login: Option<(&str, &str)>,
) -> Result<(StatusCode, String), Failure> {
    let client = https::client(tls.clone());
    let mut request = http::Request::get(url);
    if let Some((username, password)) = login {
        let encoded = base64::prelude::BASE64_STANDARD.encode(format!("{username}:{password}"));
        request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
    }
    let request = request.body(Default::default()).context("invalid URL")?;
    let response = tokio::time::timeout(TIMEOUT, client.request(request))
        .await
        .context("no response")?;
    let response = response.map_err(|error| {
        let error = anyhow::Error::from(error);
        match describe(&error).split_once("invalid peer certificate: ") {
            Some((_, why)) => Failure::Untrusted(why.to_owned()),
            None => error.into(),
        }
    })?;
    let challenge = response
        .headers()
        .get(header::WWW_AUTHENTICATE)
        .and_then(|value| value.to_str().ok());
    Ok((response.status(), challenge.unwrap_or_default().to_owned()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::testing::parse_registries;

    #[tokio::test]
    async fn login_is_tried_at_the_token_service() {
        keelson_base::tls::install_provider();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let request = String::from_utf8(request).unwrap();
                let is_right =
                    request.starts_with("GET /token?service=r ") && request.contains("Basic dTpyaWdodA==");
                let response = format!(
                    "HTTP/1.1 {} -\r\nwww-authenticate: Bearer realm=\"http://{address}/token\",service=\"r\"\r\n\r\n",
                    if is_right { 200 } else { 401 }
                );
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let outcome = async |password| {
            let body = format!(
                "registries: {{'{address}': {{plainHTTP: true, username: u, password: {password}}}}}"
            );
            check(&parse_registries(&body).unwrap())
                .await
                .unwrap()
                .remove(0)
                .1
        };
        outcome("right").await.unwrap();
        assert!(matches!(outcome("wrong").await, Err(Failure::WrongLogin(_))));
    }

    #[test]
    fn https_registry_cannot_send_the_password_over_plain_http() {
        assert!(token_url(r#"Bearer realm="http://a.example/token""#, false).is_err());
        assert_eq!(token_url(r#"Basic realm="x""#, false).unwrap(), None);
    }
}
