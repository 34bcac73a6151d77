//! Runs a credential provider plugin. Its input and output may contain secrets and are never logged.

use super::cache::CacheKeyType;
use crate::resources::images::keyring::Credential;
use crate::settings::credential_providers::Provider;
use crate::settings::{file, limits};
use keelson_proto::cri::v1::AuthConfig;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// How long a program may take, as upstream.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Why a plugin gave no credentials. No message quotes the plugin's standard output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("error execing credential provider plugin {plugin} for image {image}: {source}")]
    Run {
        plugin: String,
        image: String,
        source: Box<Error>,
    },
    #[error("timed out after one minute")]
    TimedOut,
    #[error("{0}: {1}")]
    Exit(std::process::ExitStatus, String),
    #[error("output exceeds {0} bytes")]
    TooLong(u64),
    #[error("error decoding credential provider plugin response from stdout")]
    Unreadable,
    #[error(
        "apiVersion from credential plugin response did not match expected apiVersion:{0}, actual apiVersion:{1}"
    )]
    Version(String, String),
    #[error(transparent)]
    CacheDuration(#[from] file::Error),
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    #[error(transparent)]
    Token(#[from] crate::resources::volumes::tokens::Error),
    #[error("{}", keelson_base::error::chain(.0))]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Request<'a> {
    kind: &'static str,
    api_version: &'a str,
    pub image: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub service_account_token: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub service_account_annotations: &'a BTreeMap<String, String>,
}

/// A plugin's response.
pub struct Answer {
    pub key_type: CacheKeyType,
    /// None where the configuration decides.
    pub kept_for: Option<Duration>,
    pub credentials: Vec<Credential>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    kind: String,
    api_version: String,
    cache_key_type: CacheKeyType,
    #[serde(default)]
    cache_duration: Option<String>,
    #[serde(default)]
    auth: Option<BTreeMap<String, Login>>,
}

#[derive(Deserialize)]
struct Login {
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
}

/// Requests credentials. Errors never quote the plugin's standard output.
pub(crate) async fn request(
    provider: &Provider,
    image: &str,
    token: &str,
    annotations: &BTreeMap<String, String>,
) -> Result<Answer, Error> {
    let request = Request {
        kind: "CredentialProviderRequest",
        api_version: &provider.protocol,
        image,
        service_account_token: token,
        service_account_annotations: annotations,
    };
    let request = serde_json::to_vec(&request)?;
    let run = tokio::time::timeout(TIMEOUT, run(provider, request)).await;
    let output = run.unwrap_or(Err(Error::TimedOut));
    let output = output.map_err(|error| Error::Run {
        plugin: provider.name.clone(),
        image: image.into(),
        source: Box::new(error),
    })?;
    read(&output, &provider.protocol)
}

async fn run(provider: &Provider, request: Vec<u8>) -> Result<Vec<u8>, Error> {
    let mut child = Command::new(&provider.program)
        .args(&provider.args)
        .envs(provider.env.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write = async {
        if let Some(mut stdin) = stdin {
            // A plugin may respond without reading its input.
            let _ = stdin.write_all(&request).await;
        }
    };
    let ((), output, stderr) = tokio::join!(write, all_of(stdout), all_of(stderr));
    let status = child.wait().await?;
    if !status.success() {
        let stderr = stderr.unwrap_or_default();
        return Err(Error::Exit(
            status,
            String::from_utf8_lossy(&stderr).trim().into(),
        ));
    }
    output
}

/// Everything a program writes, or an error if that is too much.
async fn all_of(pipe: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let most = limits::CREDENTIALS_ANSWER_BYTES_MAX;
        let mut pipe = pipe.take(most + 1);
        pipe.read_to_end(&mut bytes).await?;
        if bytes.len() as u64 > most {
            return Err(Error::TooLong(most));
        }
    }
    Ok(bytes)
}

fn read(output: &[u8], protocol: &str) -> Result<Answer, Error> {
    // The parser's own words may quote a password.

    let response: Response = serde_json::from_slice(output).map_err(|_| Error::Unreadable)?;
    if response.kind != "CredentialProviderResponse" {
        return Err(Error::Unreadable);
    }
    if response.api_version != protocol {
        return Err(Error::Version(protocol.into(), response.api_version));
    }
    let kept_for = match &response.cache_duration {
        None => None,
        Some(text) => Some(file::duration("cacheDuration", Some(text))?.unwrap_or_default()),
    };
    let credential = |(place, login): (String, Login)| Credential {
        place,
        auth: AuthConfig {
            username: login.username,
            password: login.password,
            ..AuthConfig::default()
        },
    };
    Ok(Answer {
        key_type: response.cache_key_type,
        kept_for,
        credentials: response.auth.into_iter().flatten().map(credential).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_and_errors_quote_nothing() {
        let protocol = "credentialprovider.kubelet.k8s.io/v1";
        let answer = |rest: &str| {
            let head = format!("\"kind\":\"CredentialProviderResponse\",\"apiVersion\":\"{protocol}\"");
            read(format!("{{{head},{rest}}}").as_bytes(), protocol)
        };
        let good = answer(
            r#""cacheKeyType":"Registry","cacheDuration":"0s","auth":{"r.io":{"username":"u","password":"p"}}"#,
        );
        let good = good.unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(
            (good.key_type, good.kept_for),
            (CacheKeyType::Registry, Some(Duration::ZERO))
        );
        assert_eq!(good.credentials[0].auth.password, "p");
        let silent = answer(r#""cacheKeyType":"Image","auth":null"#);
        assert!(silent.is_ok_and(|answer| answer.kept_for.is_none() && answer.credentials.is_empty()));
        let wrong = answer(r#""cacheKeyType":"Image","auth":{"r.io":"secret"}"#)
            .err()
            .unwrap();
        assert!(!wrong.to_string().contains("secret"), "{wrong}");
        assert!(answer(r#""cacheKeyType":"Planet""#).is_err());
    }
}
