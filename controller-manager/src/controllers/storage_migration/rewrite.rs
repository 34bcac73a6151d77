//! Lists a resource page by page, and rewrites its objects with patches that change nothing.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use keelson_client::path_segment;
use kube::Client;
use serde::Deserialize;
use serde_json::json;

use crate::discovery::Resource;
use crate::requests;

const PAGE_SIZE: usize = 500;
/// Patches in flight for one migration.
const PATCHES_MAX: usize = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Characters of the server's message that are reported.
const MESSAGE_MAX: usize = 1024;

/// A request failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}: {message:.MESSAGE_MAX$}")]
pub struct RewriteError {
    action: String,
    /// 0 without a response.
    code: u16,
    message: String,
    /// Continues an expired list at the newest revision.
    continue_token: Option<String>,
}

impl RewriteError {
    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(self.code, 0 | 401 | 408 | 429 | 500..)
    }
}

/// The position of a migration in its list.
#[derive(Debug, Default)]
pub struct Cursor {
    token: String,
    /// Objects on the finished pages.
    pub processed: usize,
    pub is_done: bool,
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    metadata: ListMeta,
    items: Option<Vec<Item>>,
}

#[derive(Deserialize)]
struct Item {
    metadata: Identity,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Identity {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
}

/// The version up to which objects must be rewritten.
pub async fn current_version(client: &Client, resource: &Resource) -> Result<String, RewriteError> {
    let page = list(client, resource, 1, "").await?;
    Ok(page.metadata.resource_version.unwrap_or_default())
}

/// Rewrites the objects of the next page that are not newer than `start_version`. After an error the page is repeated.
pub async fn next_page(
    client: &Client,
    resource: &Resource,
    start_version: &str,
    cursor: &mut Cursor,
) -> Result<(), RewriteError> {
    if cursor.is_done {
        return Ok(());
    }
    let page = match list(client, resource, PAGE_SIZE, &cursor.token).await {
        Err(error) if error.code == 410 && !cursor.token.is_empty() => {
            match error.continue_token {
                Some(token) => cursor.token = token,
                None => *cursor = Cursor::default(),
            }
            return Ok(());
        }
        page => page?,
    };
    let items = page.items.unwrap_or_default();
    let count = items.len();
    let outdated = items
        .into_iter()
        .filter(|item| !is_newer(&item.metadata.resource_version, start_version));
    stream::iter(outdated)
        .map(Ok)
        .try_for_each_concurrent(PATCHES_MAX, |item| rewrite(client, resource, item.metadata))
        .await?;
    cursor.processed += count;
    cursor.token = page.metadata.continue_.unwrap_or_default();
    cursor.is_done = cursor.token.is_empty();
    Ok(())
}

/// Versions that are not numbers, as an extension server may have, cannot be compared.
fn is_newer(version: &str, than: &str) -> bool {
    matches!((version.parse::<u64>(), than.parse::<u64>()), (Ok(version), Ok(than)) if version > than)
}

async fn list(client: &Client, resource: &Resource, limit: usize, token: &str) -> Result<Page, RewriteError> {
    let token: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
    let path = format!("{}?limit={limit}&continue={token}", resource.path(None));
    let request = requests::get(client, &path, requests::METADATA_LIST);
    finish(request, format!("list {}", resource.plural)).await
}

async fn rewrite(client: &Client, resource: &Resource, object: Identity) -> Result<(), RewriteError> {
    let collection = resource.path(Some(&path_segment(&object.namespace)));
    let patch = json!({"metadata": {"uid": object.uid, "resourceVersion": object.resource_version}});
    let path = format!("{collection}/{}", path_segment(&object.name));
    let name = format!("{}/{}", object.namespace, object.name);
    let action = format!("rewrite {}", name.trim_start_matches('/'));
    match finish(requests::send(client, Method::PATCH, &path, &patch), action).await {
        // Another writer has rewritten or deleted it.
        Err(error) if matches!(error.code, 404 | 409) => Ok(()),
        result => result,
    }
}

async fn finish<T>(
    request: impl Future<Output = kube::Result<T>>,
    action: String,
) -> Result<T, RewriteError> {
    let (code, message, continue_token) = match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(kube::Error::Api(status))) => {
            let token = status.metadata.and_then(|list| list.continue_);
            (status.code, status.message, token)
        }
        Ok(Err(error)) => (0, keelson_base::error::chain(&error), None),
        Err(_) => (0, "the request timed out".to_owned(), None),
    };
    Err(RewriteError {
        action,
        code,
        message,
        continue_token,
    })
}
