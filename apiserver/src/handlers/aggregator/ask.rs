//! Fetches discovery and OpenAPI documents from an aggregated API server.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use http::{Request, StatusCode, header};
use keelson_auth::UserInfo;
use keelson_auth::user::MASTERS;
use keelson_machinery::Value;
use keelson_openapi::Other;

use super::availability::Verdict;
use super::remote::Remote;
use super::{Told, discovery, identity};
use crate::handlers::Api;
use crate::limits::{
    AGGREGATED_DISCOVERY_BYTES_MAX, AGGREGATED_DISCOVERY_TIMEOUT, AGGREGATED_DOCUMENT_BYTES_MAX,
    AVAILABILITY_ATTEMPTS,
};
use crate::outbound::{self, service};

/// Who asks aggregated API servers whether they are there, as upstream.
const USER: &str = "system:kube-aggregator";

/// Where a server lists all its groups, and the forms in which that list includes their resources.
const ALL_GROUPS: &str = "/apis";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

/// What a server says in OpenAPI v2, and what it knows that by.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    etag: String,
    pub other: Arc<Other>,
}

/// Checks that a server answers for its version, and learns its resources.
///
/// As upstream, its aggregated discovery counts even if the check fails.
pub async fn ask_and_learn(api: &Api, remote: &Remote) -> Verdict {
    let (checked, all) = tokio::join!(ask_version(api, remote), ask(api, remote, ALL_GROUPS));
    let all = all.unwrap_or_default();
    let listed = discovery::aggregated_resources(remote, &all);
    let (verdict, listed, index) = match checked {
        Ok(list) => {
            let listed = listed.unwrap_or_else(|| discovery::Listed {
                resources: discovery::resources(remote, &list),
                unscoped: Vec::new(),
            });
            // Only newer ones have it, and nobody has to.
            let index = ask(api, remote, "/openapi/v3").await.unwrap_or_default();
            (Verdict::passed(), Some(listed), Some(index))
        }
        Err(verdict) => (verdict, listed, None),
    };
    api.aggregator.learn(&remote.name, |old| {
        let mut told = old.cloned().unwrap_or_default();
        told.is_current = listed.is_some();
        if let Some(listed) = listed {
            told.resources = listed.resources;
            told.unscoped = listed.unscoped;
        }
        if let Some(index) = &index {
            let url = index["paths"][remote.schemas()]["serverRelativeURL"].as_str();
            told.schemas = url.map(str::to_owned);
        }
        Some(told)
    });
    verdict
}

/// The version's own discovery document. Most servers answer at once. Of one that does not, another endpoint may.
async fn ask_version(api: &Api, remote: &Remote) -> Result<Value, Verdict> {
    let path = remote.discovery_path();
    let mut outcome = ask(api, remote, &path).await;
    if outcome.is_err() {
        let others = (1..AVAILABILITY_ATTEMPTS).map(|_| ask(api, remote, &path));
        let mut others: FuturesUnordered<_> = others.collect();
        while outcome.is_err()
            && let Some(next) = others.next().await
        {
            outcome = next;
        }
    }
    outcome.map_err(|why| Verdict::failed("FailedDiscoveryCheck", why))
}

/// Keeps the resources of a server that cannot be asked, and marks them as stale.
pub(super) fn mark_stale(api: &Api, name: &str) {
    api.aggregator.learn(name, |old| {
        let mut told = old.cloned().unwrap_or_default();
        told.is_current = false;
        Some(told)
    });
}

/// Asks a server what it says in OpenAPI v2, unless it is what we know. Nobody has to have it, and nobody waits for it.
pub async fn learn_document(api: &Api, remote: &Remote) {
    let discovered = api.aggregator.told();
    let known = discovered
        .get(&remote.name)
        .and_then(|discovered| discovered.document.as_ref());
    let etag = known.map_or("", |known| &known.etag);
    let answer = exchange(api, remote, "/openapi/v2", etag, AGGREGATED_DOCUMENT_BYTES_MAX).await;
    // What was known while it cannot be asked, or has not changed, is still told.
    let Ok(Some((etag, body))) = answer else { return };
    let document = Other::read(&body).map(|other| Document {
        etag,
        other: Arc::new(other),
    });
    let learnt = |old: Option<&Told>| {
        Some(Told {
            document,
            ..old?.clone()
        })
    };
    api.aggregator.learn(&remote.name, learnt);
}

/// What the server tells of itself at this path.
async fn ask(api: &Api, remote: &Remote, path: &str) -> Result<Value, String> {
    let answer = exchange(api, remote, path, "", AGGREGATED_DISCOVERY_BYTES_MAX).await?;
    let (_, body) = answer.unwrap_or_default();
    // One that answers something else is there, and has no resources.
    Ok(serde_json::from_slice(&body).unwrap_or_default())
}

/// Its answer with the ETag; `None`: what is known by `etag` has not changed. Errors are worded as upstream's.
async fn exchange(
    api: &Api,
    remote: &Remote,
    path: &str,
    etag: &str,
    bytes_max: usize,
) -> Result<Option<(String, Bytes)>, String> {
    let aggregator = &api.aggregator;
    let way = aggregator.clients.get(&remote.proof)?;
    let authority = service::resolve(&*api.reader, &remote.service, aggregator.by_endpoint)?;
    let url = format!("https://{authority}{path}");
    let missing = |why: &str| format!("failing or missing response from {url}: {why}");
    let broken = |why: &str| missing(&format!("Get {url:?}: {why}"));
    let accept = if path == ALL_GROUPS {
        AGGREGATED
    } else {
        "application/json"
    };
    let mut request = Request::get(&url)
        .header(header::ACCEPT, accept)
        .header(header::VIA, format!("1.1 {}", aggregator.pseudonym));
    if !etag.is_empty() {
        request = request.header(header::IF_NONE_MATCH, etag);
    }

    let mut request = request
        .body(Bytes::new())
        .map_err(|error| missing(&error.to_string()))?;
    let user = UserInfo::new(USER, &[MASTERS]);
    identity::set(request.headers_mut(), &user).map_err(|error| missing(&error.message))?;
    let answer = way
        .short
        .fetch(request, AGGREGATED_DISCOVERY_TIMEOUT, bytes_max)
        .await;
    let answer = answer.map_err(|error| match error {
        outbound::Error::Timeout => {
            broken("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")
        }
        error => broken(&error.to_string()),
    })?;
    let status = answer.status();
    if status == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    if !status.is_success() {
        return Err(missing(&format!("bad status from {url}: {}", status.as_u16())));
    }
    let etag = answer.headers().get(header::ETAG);
    let etag = etag
        .and_then(|etag| etag.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    Ok(Some((etag, answer.into_body())))
}
