//! The objects below a backup target's prefix, through the S3 protocol. Signed URLs appear in no error.

mod credentials;

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{S3Action, UrlStyle};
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
/// The delay doubles with each.
const RETRIES_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(250);
const RESUMPTIONS_MAX: usize = 100;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the server answered {status} ({code}){}", advice(*.status, .code))]
    Refused { status: StatusCode, code: String },
    #[error("no response from {0}")]
    Disconnected(String, #[source] hyper_util::client::legacy::Error),
    #[error("the server does not resume it")]
    NotResumed,
    #[error("the stored object differs from what was sent")]
    Corrupted,
    #[error("it is larger than {OBJECT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the list has more than {PAGES_MAX} pages: use a prefix that holds only backups")]
    TooManyObjects,
}

impl Error {
    fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, .. } => matches!(status.as_u16(), 408 | 429 | 500 | 502..=504),
            other => matches!(other, Self::Disconnected(..)),
        }
    }
}

fn advice(status: StatusCode, code: &str) -> &'static str {
    match code {
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => ": check accessKeyID and secretAccessKey",
        "ExpiredToken" | "InvalidToken" => ": renew sessionToken",
        "AuthorizationQueryParametersError" | "AuthorizationHeaderMalformed" | "InvalidRegion" => {
            ": check region"
        }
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
    credentials: credentials::Source,
    may_delete: bool,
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
        let tls = https::trusting(target.ca.as_deref())?;
        Ok(Self {
            urls: rusty_s3::Bucket::new(target.url()?, style, target.bucket.clone(), target.region.clone())
                .context("bucket and endpoint do not form a host name")?,
            credentials: credentials::Source::of(target, &tls)?,
            may_delete: target.prunes(),
            prefix: target.prefix.clone(),
            client: https::client_through(target.proxy()?, tls),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The objects whose names begin with `start`.
    pub(crate) async fn list(&self, start: &str) -> anyhow::Result<Vec<Object>> {
        let (mut objects, mut token) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let credentials = self.credentials.current().await?;
            let mut action = self.urls.list_objects_v2(Some(&credentials));
            action.with_prefix(self.key(start));
            action.with_delimiter("/");
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let response = self.send(action, None).await.context("list the bucket")?;
            let text = stream::read_text(response.into_body(), RESPONSE_BYTES_MAX).await?;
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
        let read = file.clone();
        let (sent, md5) = tokio::task::spawn_blocking(move || checksums(&read)).await??;
        let credentials = self.credentials.current().await?;
        let mut action = self.urls.put_object(Some(&credentials), &key);
        // Object Lock demands a checksum, and every server knows this one.
        action.headers_mut().insert("content-md5", md5);
        self.send(action, Some(file))
            .await
            .with_context(|| format!("upload {name}"))?;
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
        let response = self
            .open(name, 0)
            .await
            .with_context(|| format!("download {name}"))?;
        let download = Download {
            bucket: self,
            name,
            version: response.headers().get(header::ETAG).cloned(),
            body: response.into_body(),
            received: 0,
            resumptions: 0,
        };
        let frames = futures::stream::try_unfold(download, |mut download| async {
            let frame = download.next().await.map_err(std::io::Error::other)?;
            std::io::Result::Ok(frame.map(|frame| (frame, download)))
        });
        stream::receive(StreamBody::new(pin!(frames)), OBJECT_BYTES_MAX, output).await
    }

    async fn open(&self, name: &str, offset: usize) -> anyhow::Result<Response<Incoming>> {
        let (key, credentials) = (self.key(name), self.credentials.current().await?);
        let mut action = self.urls.get_object(Some(&credentials), &key);
        if offset > 0 {
            action.headers_mut().insert("range", format!("bytes={offset}-"));
        }
        self.send(action, None).await
    }

    /// Does nothing if the target forbids deletions.
    pub(crate) async fn delete(&self, name: &str) -> anyhow::Result<()> {
        if !self.may_delete {
            return Ok(());
        }
        let (key, credentials) = (self.key(name), self.credentials.current().await?);
        let sent = self
            .send(self.urls.delete_object(Some(&credentials), &key), None)
            .await;
        sent.map(drop)
            .with_context(|| format!("delete {name} (for a key that may not delete, set 'prune: false')"))
    }

    async fn send<'a>(
        &self,
        mut action: impl S3Action<'a>,
        file: Option<Arc<File>>,
    ) -> anyhow::Result<Response<Incoming>> {
        for retry in 0..RETRIES_MAX {
            match self.send_once(&mut action, file.clone()).await {
                Err(error) if error.downcast_ref().is_some_and(Error::is_transient) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_DELAY * (1 << retry)).await;
        }
        self.send_once(&mut action, file).await
    }

    async fn send_once<'a, A: S3Action<'a>>(
        &self,
        action: &mut A,
        file: Option<Arc<File>>,
    ) -> anyhow::Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(A::METHOD.to_str())
            .uri(action.sign(SIGNATURE_LIFETIME).as_str());
        for (name, value) in action.headers_mut().iter() {
            request = request.header(name, value);
        }
        let (mut body, mut limit) = (Body::default(), RESPONSE_LIMIT);
        if let Some(file) = file {
            let bytes = file.metadata()?.len();
            ensure!(bytes <= OBJECT_BYTES_MAX, Error::TooLarge);
            request = request.header(header::CONTENT_LENGTH, bytes);
            body = stream::body_of(file, bytes, Default::default());
            limit += Duration::from_secs(bytes / UPLOAD_BYTES_PER_S_MIN);
        }
        let server = self.urls.base_url();
        let response = tokio::time::timeout(limit, self.client.request(request.body(body)?))
            .await
            .with_context(|| format!("no response from {server}"))?
            .map_err(|error| Error::Disconnected(server.to_string(), error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        // The rest of an error document may repeat the signed request.
        let document = stream::read_text(body, RESPONSE_BYTES_MAX)
            .await
            .unwrap_or_default();
        let code = document
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split_once('<'));
        bail!(Error::Refused {
            status: head.status,
            code: code.map_or("no S3 error code".into(), |(code, _)| text::word(code))
        })
    }
}

/// An object's content, which continues after a lost connection.
struct Download<'a> {
    bucket: &'a Bucket,
    name: &'a str,
    version: Option<HeaderValue>,
    body: Incoming,
    received: usize,
    resumptions: usize,
}

impl Download<'_> {
    async fn next(&mut self) -> anyhow::Result<Option<Frame<Bytes>>> {
        loop {
            match tokio::time::timeout(RESPONSE_LIMIT, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => {
                    self.received += frame.data_ref().map_or(0, Bytes::len);
                    return Ok(Some(frame));
                }
                Ok(Some(Err(_))) | Err(_) => self.resume().await?,
            }
        }
    }

    async fn resume(&mut self) -> anyhow::Result<()> {
        self.resumptions += 1;
        ensure!(self.resumptions <= RESUMPTIONS_MAX, Error::NotResumed);
        let (head, body) = self.bucket.open(self.name, self.received).await?.into_parts();
        let is_rest = self.received == 0 || head.status == StatusCode::PARTIAL_CONTENT;
        ensure!(
            is_rest && head.headers.get(header::ETAG) == self.version.as_ref(),
            Error::NotResumed
        );
        self.body = body;
        Ok(())
    }
}

/// The SHA-256 in hex, and the MD5 in base64.
fn checksums(mut file: &File) -> std::io::Result<(String, String)> {
    file.rewind()?;
    let (mut reader, mut md5) = (BufReader::new(file), Md5::new());
    while let length @ 1.. = reader.fill_buf()?.len() {
        md5.update(reader.buffer());
        reader.consume(length);
    }
    file.rewind()?;
    Ok((stream::sha256(file)?, STANDARD.encode(md5.finalize())))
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
