//! A simulated program's list and watch. It is renewed and resumed as a real one, but objects are neither parsed nor kept.
//!
//! Nor are they decompressed. A compressed watch therefore resumes from its last bookmark, which the server sends as plain
//! text, and may get some changes twice.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use memchr::memmem;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::link::{Failure, Link, Tally, collect};
use super::programs::Watched;
use crate::api::connection::length;

const TIMEOUT_S: u32 = 290;
/// Before each request, so that a watch that ends at once is not renewed in a tight loop.
const BACKOFF: Duration = Duration::from_millis(50);
const VERSION_KEY: &[u8] = b"\"resourceVersion\":\"";
const CONTINUE_KEY: &[u8] = b"\"continue\":\"";
/// As the programs' informers have it.
const PAGE_OBJECTS: usize = 500;
/// It occurs only in the event that ends an expired watch.
const EXPIRED: &[u8] = b"\"code\":410";

#[derive(Deserialize)]
struct List<T> {
    metadata: Value,
    items: Vec<T>,
}

/// Counts a watch as unopened until it is dropped.
struct Unopened(Arc<Tally>);

impl Unopened {
    fn new(tally: &Arc<Tally>) -> Self {
        tally.unopened.fetch_add(1, Ordering::Relaxed);
        Self(tally.clone())
    }
}

impl Drop for Unopened {
    fn drop(&mut self) {
        self.0.unopened.fetch_sub(1, Ordering::Relaxed);
    }
}

pub struct Watch {
    link: Arc<Link>,
    path: String,
    accept: &'static str,
    is_relevant_only: bool,
    /// The first timeout is shorter, which spreads the nodes' renewals.
    timeout_s: u32,
    /// Everything up to this version has arrived. Without one, the next watch begins with the existing objects.
    version: u64,
    is_expired: bool,
    unopened: Option<Unopened>,
}

impl Watch {
    pub fn new(link: Arc<Link>, watched: Watched) -> Self {
        Self {
            path: watched.path.replace("{node}", &link.node),
            accept: watched.accept,
            is_relevant_only: watched.is_relevant_only,
            timeout_s: TIMEOUT_S - (f64::from(TIMEOUT_S) * link.phase) as u32,
            version: 0,
            is_expired: false,
            unopened: Some(Unopened::new(&link.tally)),
            link,
        }
    }

    pub fn with_path(self, path: String) -> Self {
        Self { path, ..self }
    }

    /// Follows the collection for ever.
    pub async fn follow(mut self) {
        loop {
            self.take_expiry();
            if self.version == 0 && Box::pin(self.list()).await.is_err() {
                self.link.pause().await;
                continue;
            }
            if let Some(mut body) = self.open().await {
                while self.read(&mut body).await.is_some() {}
            }
        }
    }

    /// Reads all pages, and learns the collection's version.
    async fn list(&mut self) -> Result<(), Failure> {
        let accept = self.accept.replace("ObjectMetadata;", "ObjectMetadataList;");
        let (headers, mut token) = ([("accept", accept.as_str())], String::new());
        loop {
            let path = format!("{}&limit={PAGE_OBJECTS}&continue={token}", self.path);
            let mut body = self.link.send(Method::GET, &path, &headers, Bytes::new()).await?;
            let mut head = Vec::new();
            let items = loop {
                let frame = body
                    .frame()
                    .await
                    .and_then(Result::ok)
                    .ok_or(Failure::Transport)?;
                head.extend_from_slice(&frame.into_data().unwrap_or_default());
                if let Some(items) = memmem::find(&head, b"\"items\":") {
                    break items;
                }
            };
            length(body).await.map_err(|_| Failure::Transport)?;
            let head = &head[..items];
            token = last_text(head, CONTINUE_KEY).unwrap_or_default().to_owned();
            if token.is_empty() {
                self.version = last_version(head).ok_or(Failure::Transport)?;
                return Ok(());
            }
        }
    }

    /// Returns all objects. The watch continues from them.
    pub async fn read_list<T: DeserializeOwned>(&mut self) -> Result<Vec<T>, Failure> {
        let headers = [("accept", self.accept)];
        let body = self
            .link
            .send(Method::GET, &self.path, &headers, Bytes::new())
            .await?;
        let list: List<T> = serde_json::from_slice(&collect(body).await?).map_err(|_| Failure::Transport)?;
        self.version = version_of(&list.metadata)?;
        Ok(list.items)
    }

    /// Keeps the watch from resuming.
    pub fn expire(&mut self) {
        self.is_expired = true;
    }

    /// Whether the watch has expired since the last call. If so, it forgets its version.
    pub fn take_expiry(&mut self) -> bool {
        if self.is_expired {
            self.link.tally.incidents.lock().expired_watches += 1;
            self.version = 0;
        }
        std::mem::take(&mut self.is_expired)
    }

    pub async fn open(&mut self) -> Option<Incoming> {
        tokio::time::sleep(BACKOFF).await;
        let path = format!(
            "{}&watch=true&timeoutSeconds={}&allowWatchBookmarks=true&resourceVersion={}",
            self.path, self.timeout_s, self.version
        );
        let mut headers = vec![("accept", self.accept), ("accept-encoding", "identity")];
        if self.is_relevant_only {
            headers.push(("keelson-watch-changes", "relevant"));
        }
        match self.link.send(Method::GET, &path, &headers, Bytes::new()).await {
            Ok(body) => {
                (self.timeout_s, self.unopened) = (TIMEOUT_S, None);
                return Some(body);
            }
            Err(Failure::Status(StatusCode::GONE)) => self.is_expired = true,
            Err(_) => self.link.pause().await,
        }
        None
    }

    /// The next part of the stream, or `None` at its end.
    pub async fn read(&mut self, body: &mut Incoming) -> Option<Bytes> {
        let Ok(frame) = body.frame().await? else {
            self.unopened = Some(Unopened::new(&self.link.tally));
            return None;
        };
        let data = frame.into_data().unwrap_or_default();
        self.version = self.version.max(last_version(&data).unwrap_or(0));
        self.is_expired |= memmem::find(&data, EXPIRED).is_some();
        Some(data)
    }
}

fn version_of(metadata: &Value) -> Result<u64, Failure> {
    let version = metadata["resourceVersion"].as_str();
    version
        .and_then(|text| text.parse().ok())
        .ok_or(Failure::Transport)
}

/// A version that lies across two frames is missed, which at worst repeats an event after a renewal.
fn last_version(data: &[u8]) -> Option<u64> {
    last_text(data, VERSION_KEY)?.parse().ok()
}

fn last_text<'a>(data: &'a [u8], key: &[u8]) -> Option<&'a str> {
    let start = memmem::find_iter(data, key).last()? + key.len();
    std::str::from_utf8(&data[start..start + memchr::memchr(b'"', &data[start..])?]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_last_complete_version() {
        for (data, version) in [
            (r#"{"resourceVersion":"7"} {"resourceVersion":"12"}"#, Some(12)),
            (r#"{"resourceVersion":"12"#, None),
            (r#"{"note":"\"resourceVersion\":\"9\""}"#, None),
        ] {
            assert_eq!(last_version(data.as_bytes()), version, "{data}");
        }
    }
}
