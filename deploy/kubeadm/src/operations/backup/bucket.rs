//! The objects below a backup target's prefix, through the S3 protocol. Signed URLs appear in no error.

use std::fs::File;
use std::io::Seek;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use http::{Request, StatusCode, header};
use hyper::body::Incoming;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};
use tokio::io::AsyncWrite;

use crate::io::stream::{self, Body};
use crate::io::{https, text};
use crate::model::backup_target::{Target, is_plain_name};

/// S3's limit for one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
const PAGES_MAX: usize = 100;
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
const RESPONSE_LIMIT: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_S_MIN: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the server answered {status} ({code}){}", advice(*.status, .code))]
    Refused { status: StatusCode, code: String },
    #[error("the stored object differs from what was sent")]
    Corrupted,
    #[error("it is larger than {OBJECT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the list has more than {PAGES_MAX} pages: use a prefix that holds only backups")]
    TooManyObjects,
}

fn advice(status: StatusCode, code: &str) -> &'static str {
    match code {
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => ": check accessKeyID and secretAccessKey",
        "NoSuchBucket" => ": create the bucket first",
        "NoSuchKey" => ": see 'kubeadm backup-target list'",
        _ if status == StatusCode::FORBIDDEN => ": check the access key's rights and this machine's clock",
        _ if status.is_redirection() => ": check endpoint and region",
        _ => "",
    }
}

pub(crate) struct Object {
    /// Without the target's prefix.
    pub name: String,
    pub bytes: u64,
}

pub(crate) struct Bucket {
    urls: rusty_s3::Bucket,
    credentials: Credentials,
    prefix: String,
    client: https::Client,
}

impl Bucket {
    pub(crate) fn new(target: &Target) -> anyhow::Result<Self> {
        let style = if target.virtual_hosted_style {
            UrlStyle::VirtualHost
        } else {
            UrlStyle::Path
        };
        Ok(Self {
            urls: rusty_s3::Bucket::new(target.url()?, style, target.bucket.clone(), target.region.clone())
                .context("bucket and endpoint do not form a host name")?,
            credentials: Credentials::new(&target.access_key_id, &target.secret_access_key),
            prefix: target.prefix.clone(),
            client: https::client(https::trusting(target.ca.as_deref())?),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The objects whose names begin with `start`.
    pub(crate) async fn list(&self, start: &str) -> anyhow::Result<Vec<Object>> {
        let (mut objects, mut token) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let mut action = self.urls.list_objects_v2(Some(&self.credentials));
            action.with_prefix(self.key(start));
            action.with_delimiter("/");
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let text = read_text(self.send(action, None).await.context("list the bucket")?).await?;
            let page = ListObjectsV2::parse_response(&in_amazon_namespace(&text))
                .ok()
                .context("the endpoint did not return an S3 list")?;
            objects.extend(page.contents.iter().filter_map(|object| {
                let name = object.key.strip_prefix(&self.prefix)?;
                (name.starts_with(start) && is_plain_name(name)).then(|| Object {
                    name: name.to_owned(),
                    bytes: object.size.unwrap_or_default(),
                })
            }));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
        bail!(Error::TooManyObjects)
    }

    /// Stores a file and reads it back. An object that differs is deleted.
    pub(crate) async fn put(&self, name: &str, file: File) -> anyhow::Result<()> {
        let (key, file) = (self.key(name), Arc::new(file));
        let action = self.urls.put_object(Some(&self.credentials), &key);
        _ = self
            .send(action, Some(file.clone()))
            .await
            .with_context(|| format!("upload {name}"))?;
        let sent =
            tokio::task::spawn_blocking(move || (&*file).rewind().and_then(|()| stream::sha256(&*file)))
                .await??;
        if self
            .get(name, tokio::io::sink())
            .await
            .context("verify the upload")?
            != sent
        {
            self.delete(name).await.context(Error::Corrupted)?;
            bail!(Error::Corrupted);
        }
        Ok(())
    }

    /// Downloads an object, and returns its SHA-256.
    pub(crate) async fn get(&self, name: &str, output: impl AsyncWrite + Unpin) -> anyhow::Result<String> {
        let key = self.key(name);
        let body = self
            .send(self.urls.get_object(Some(&self.credentials), &key), None)
            .await;
        stream::receive(
            body.with_context(|| format!("download {name}"))?,
            OBJECT_BYTES_MAX,
            output,
        )
        .await
    }

    pub(crate) async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let key = self.key(name);
        let sent = self
            .send(self.urls.delete_object(Some(&self.credentials), &key), None)
            .await;
        sent.map(drop).with_context(|| format!("delete {name}"))
    }

    async fn send<'a, A: S3Action<'a>>(
        &self,
        action: A,
        file: Option<Arc<File>>,
    ) -> anyhow::Result<Incoming> {
        let mut request = Request::builder()
            .method(A::METHOD.to_str())
            .uri(action.sign(SIGNATURE_LIFETIME).as_str());
        let (mut body, mut limit) = (Body::default(), RESPONSE_LIMIT);
        if let Some(file) = file {
            let bytes = file.metadata()?.len();
            anyhow::ensure!(bytes <= OBJECT_BYTES_MAX, Error::TooLarge);
            request = request.header(header::CONTENT_LENGTH, bytes);
            body = stream::body_of(file, bytes, Default::default());
            limit += Duration::from_secs(bytes / UPLOAD_BYTES_PER_S_MIN);
        }
        let silent = || format!("no response from {}", self.urls.base_url());
        let response = tokio::time::timeout(limit, self.client.request(request.body(body)?)).await;
        let (head, body) = response.with_context(silent)?.with_context(silent)?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        // The rest of an error document may repeat the signed request.
        let document = read_text(body).await.unwrap_or_default();
        let code = document
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split_once('<'));
        bail!(Error::Refused {
            status: head.status,
            code: code.map_or("no S3 error code".into(), |(code, _)| text::word(code))
        })
    }
}

async fn read_text(body: Incoming) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    stream::receive(body, RESPONSE_BYTES_MAX, &mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The parser accepts no other XML namespace. Google has its own, and some servers name none.
fn in_amazon_namespace(list: &str) -> String {
    let root = list
        .split_once("<ListBucketResult")
        .and_then(|(_, rest)| rest.split_once('>'));
    root.map_or(String::new(), |(_, content)| {
        format!(r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{content}"#)
    })
}
