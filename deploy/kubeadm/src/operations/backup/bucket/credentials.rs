//! The credentials for a bucket: those in the target, or those of the machine's EC2 instance role.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::Request;
use keelson_client::path_segment;
use rusty_s3::Credentials;
use serde::Deserialize;
use url::Url;

use crate::io::{https, stream};
use crate::model::backup_target::Target;

const METADATA_LIMIT: Duration = Duration::from_secs(10);
const METADATA_BYTES_MAX: u64 = 64 << 10;

pub(super) enum Source {
    Fixed(Credentials),
    /// The metadata service, which is never asked through the proxy.
    InstanceRole(Url, Box<https::Client>),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    token: String,
}

impl Source {
    pub(super) fn of(target: &Target, tls: &rustls::ClientConfig) -> anyhow::Result<Self> {
        let (key, secret) = (&target.access_key_id, &target.secret_access_key);
        Ok(match (target.metadata_url()?, &target.session_token) {
            (Some(url), _) => Self::InstanceRole(url, https::client(tls.clone()).into()),
            (None, Some(token)) => Self::Fixed(Credentials::new_with_token(key, secret, token)),
            (None, None) => Self::Fixed(Credentials::new(key, secret)),
        })
    }

    /// A role's credentials may expire within minutes, so each request needs new ones.
    pub(super) async fn current(&self) -> anyhow::Result<Credentials> {
        match self {
            Self::Fixed(credentials) => Ok(credentials.clone()),
            Self::InstanceRole(url, client) => {
                let failed = || format!("get the instance role's credentials from {url}");
                let fetched = tokio::time::timeout(METADATA_LIMIT, fetch(url, client)).await;
                fetched.with_context(failed)?.with_context(failed)
            }
        }
    }
}

/// Version 2 of the metadata protocol.
async fn fetch(url: &Url, client: &https::Client) -> anyhow::Result<Credentials> {
    let session = Request::put(url.join("/latest/api/token")?.as_str())
        .header(http::header::CONTENT_LENGTH, 0)
        .header("x-aws-ec2-metadata-token-ttl-seconds", 60);
    let session = ask(client, session).await?;
    let roles = url.join("/latest/meta-data/iam/security-credentials/")?;
    let get = |role: &str| {
        Request::get(format!("{roles}{}", path_segment(role))).header("x-aws-ec2-metadata-token", &session)
    };
    let role = ask(client, get("")).await.context("this machine has no role")?;
    // The decoder's message could quote a secret.
    let issued: Issued = serde_json::from_str(&ask(client, get(role.trim())).await?)
        .ok()
        .context("the answer has no credentials")?;
    Ok(Credentials::new_with_token(
        issued.access_key_id,
        issued.secret_access_key,
        issued.token,
    ))
}

async fn ask(client: &https::Client, request: http::request::Builder) -> anyhow::Result<String> {
    let response = client.request(request.body(stream::Body::default())?).await?;
    ensure!(
        response.status().is_success(),
        "the service answered {}",
        response.status()
    );
    stream::read_text(response.into_body(), METADATA_BYTES_MAX).await
}
