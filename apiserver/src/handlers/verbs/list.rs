//! LIST, from the cache or, for old revisions, from the store.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use keelson_machinery::{Status, Value};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::mvccpb::KeyValue;
use serde_json::json;

use super::Target;
use super::continue_token::Continue;
use super::list_options::{ListOptions, Match};
use crate::cache::Entry;
use crate::cache::feed::read_entry;
use crate::cache::resource::{Listing, Page};
use crate::handlers::Api;
use crate::handlers::encoding::object::respond_value;
use crate::handlers::encoding::protobuf::ListMeta;
use crate::handlers::encoding::{list, shared};
use crate::limits::{
    CONVERSION_OBJECTS_MAX, CONVERSIONS_AT_ONCE, LONG_SCAN_OBJECTS, STORE_PAGE, UNREADABLE_NAMED_MAX,
};
use crate::long_work::{Pace, aside_if};
use crate::registry::Hub;
use crate::request::context::Context;
use crate::storage::StoreError;
use crate::storage::keys::range_end;
use crate::wire::Response;

const REVISION_TOO_OLD: &str = "The resourceVersion for the provided list is too old.";
const TOO_OLD: &str = "The provided continue parameter is too old to display a consistent list result. \
You can start a new list without the continue parameter, or use the continue token in this response to \
retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - \
objects that were created, modified, or deleted between the time the first chunk was returned and now may \
show up in the list.";

pub async fn serve(api: &Api, context: &Context, target: &Target) -> Result<Response, Status> {
    let mut options = ListOptions::parse(&context.query, target, false)?;
    // As upstream, a list at "any" version is complete, so its client need not expect a continue token.
    if options.revision == Some(0) && options.next.is_none() {
        options.limit = 0;
    }
    target.served.hub.cache.require_loaded()?;
    let listing = match shown(api, target, &options).await {
        Ok(listing) => listing,
        Err(Refusal::Status(status)) => return Err(status),
        Err(Refusal::Expired(after)) => return expired(&after, target),
    };
    let (meta, mut listing) = meta(listing, &options, target);
    if super::delivery::is_shared(context, target) {
        return Ok(shared::respond(shared::list(
            &target.served,
            listing.entries,
            &meta,
        )));
    }
    if super::pod_summary::applies(context, target) {
        listing.entries = super::pod_summary::of_all(&listing.entries).await;
    }
    let variant = list::Variant::of(target.form, &context.parts.headers);
    list::respond_as(
        &target.served,
        listing.entries,
        &meta,
        target.form,
        target.view,
        variant,
    )
    .await
}

/// What a list with these options would return.
pub(super) async fn page(
    api: &Api,
    target: &Target,
    options: &ListOptions,
) -> Result<(ListMeta, Listing), Status> {
    match shown(api, target, options).await {
        Ok(listing) => Ok(meta(listing, options, target)),
        Err(Refusal::Status(status)) => Err(status),
        Err(Refusal::Expired(_)) => Err(Status::expired(REVISION_TOO_OLD)),
    }
}

/// Why a list failed.
enum Refusal {
    Status(Status),
    /// History does not reach back that far; the page would go on after this key.
    Expired(String),
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

/// The list in the version asked for.
async fn shown(api: &Api, target: &Target, options: &ListOptions) -> Result<Listing, Refusal> {
    if target.served.hub.converted.is_none() {
        return read(api, target, options).await;
    }
    let mut wide = options.clone();
    if let Some(place) = options.selection.place() {
        let is_exact = options.limit > 0 && options.revision.is_some_and(|revision| revision > 0);
        wide.revision_match = options.revision_match.or(is_exact.then_some(Match::Exact));
        (wide.selection, wide.limit) = (place, 0);
    }
    let listing = read(api, target, &wide).await?;
    Ok(converted(api, target, options, listing).await?)
}

/// Objects that are cached as they are stored, in the version asked for: only there it shows what a selector selects. The
/// listing holds all that are in the right place, or without further selectors a page of them.
pub async fn converted(
    api: &Api,
    target: &Target,
    options: &ListOptions,
    listing: Listing,
) -> Result<Listing, Status> {
    let hub = &target.served.hub;
    if options.selection.place().is_none() {
        let entries = Arc::new(hub.all_shown(api, &listing.entries).await?);
        return Ok(Listing { entries, ..listing });
    }
    let limit = if options.limit == 0 {
        usize::MAX
    } else {
        options.limit
    };
    let mut entries = Vec::new();
    for some in listing
        .entries
        .chunks(CONVERSION_OBJECTS_MAX * CONVERSIONS_AT_ONCE)
    {
        let shown = hub.all_shown(api, some).await?;
        entries.extend(shown.into_iter().filter(|entry| options.selection.matches(entry)));
        if entries.len() > limit {
            break;
        }
    }
    let more = entries.len() > limit;
    entries.truncate(limit);
    Ok(Listing {
        entries: Arc::new(entries),
        revision: listing.revision,
        remaining: 0,
        more,
    })
}

/// The objects as they are cached. Fails if one of them is unreadable.
async fn read(api: &Api, target: &Target, options: &ListOptions) -> Result<Listing, Refusal> {
    let listing = select(api, target, options).await?;
    let is_long = listing.entries.len() > LONG_SCAN_OBJECTS;
    aside_if(is_long, || check_readable(api, target, &listing))?;
    Ok(listing)
}

/// Names the unreadable objects, so that an administrator can find them all with one request.
fn check_readable(api: &Api, target: &Target, listing: &Listing) -> Result<(), Status> {
    let entries = listing.entries.iter();
    let mut unreadable = entries
        .filter_map(|entry| Some((&entry.key, &entry.unreadable()?.message)))
        .peekable();
    let Some(&(_, first)) = unreadable.peek() else {
        return Ok(());
    };
    let prefix = api.keys.resource(target.served.hub.kind.info());
    let named = unreadable.by_ref().take(UNREADABLE_NAMED_MAX).map(|(key, why)| {
        json!({"reason": "UnexpectedServerResponse", "field": format!("{prefix}{key}"), "message": why})
    });
    let mut causes: Vec<Value> = named.collect();
    if unreadable.next().is_some() {
        causes.push(
            json!({"reason": "FieldValueTooMany", "message": "too many errors, the list is truncated"}),
        );
    }
    let resource = target.served.group_resource();
    let message = format!("failed to read one or more {resource} from the storage: {first}");
    let details =
        json!({"group": resource.group, "kind": resource.resource, "name": "list", "causes": causes});
    Err(Status::new(500, "StorageReadError", message, details))
}

async fn select(api: &Api, target: &Target, options: &ListOptions) -> Result<Listing, Refusal> {
    let page = Page {
        after: options
            .next
            .as_ref()
            .map_or_else(String::new, |next| format!("{}{}", scope(target), next.after)),
        limit: options.limit,
    };
    let hub = &target.served.hub;
    let cache = &hub.cache;
    let at = match (&options.next, options.revision, options.revision_match) {
        (Some(next), _, _) => next.revision,
        (None, Some(revision), Some(Match::Exact)) => Some(revision),
        // Upstream reads a limit with a revision and no match as "exact" of old.
        (None, Some(revision), None) if options.limit > 0 && revision > 0 => Some(revision),
        _ => None,
    };
    let Some(at) = at else {
        match (&options.next, options.revision) {
            (Some(_), _) | (None, None) => hub.progress().wait_current().await?,
            (None, Some(0)) => {}
            (None, Some(revision)) => hub.progress().wait_for(revision).await?,
        }
        return Ok(cache.list(&options.selection, &page));
    };
    hub.progress().wait_for(at).await?;
    // The cache may remember more than the store, but a revision must expire on every server at once.
    if let Err(StoreError::Compacted) = hub.store().check_revision(at).await {
        return Err(Refusal::Expired(page.after));
    }
    match cache.list_at(at, &options.selection, &page) {
        Ok(listing) => Ok(listing),
        Err(_) => from_store(api, target, options, &page, at).await,
    }
}

/// A page out of the store's history, read in pieces and no further than it reaches.
async fn from_store(
    api: &Api,
    target: &Target,
    options: &ListOptions,
    page: &Page,
    at: i64,
) -> Result<Listing, Refusal> {
    let hub = &target.served.hub;
    let prefix = api.keys.resource(hub.kind.info());
    let scope = match &options.selection.namespace {
        Some(namespace) => format!("{prefix}{namespace}/"),
        None => prefix.clone(),
    };
    let mut start = Bytes::from(match page.after.is_empty() {
        true => scope.clone(),
        false => format!("{prefix}{}\0", page.after),
    });
    let limit = if page.limit == 0 { usize::MAX } else { page.limit };
    let mut piece = i64::try_from(limit).unwrap_or(STORE_PAGE).min(STORE_PAGE);
    let (mut entries, mut pace) = (Vec::new(), Pace::default());
    loop {
        let request = pb::RangeRequest {
            key: start,
            range_end: range_end(scope.as_bytes()).into(),
            revision: at,
            limit: piece,
            ..Default::default()
        };
        let call = hub.store().range(request);
        let answer = match api.metrics.store.observe("list", hub.kind.info(), call).await {
            Ok(answer) => answer,
            Err(StoreError::Compacted) => return Err(Refusal::Expired(page.after.clone())),
            Err(error) => return Err(Refusal::Status(error.into())),
        };
        // Counted from the piece's start to the end of the range.
        let mut unread = usize::try_from(answer.count).unwrap_or(0);
        for kv in &answer.kvs {
            if entries.len() == limit {
                break;
            }
            unread = unread.saturating_sub(1);
            let entry = entry_at(hub, &prefix, kv).await;
            entries.extend(entry.filter(|entry| options.selection.matches(entry)));
            pace.step().await;
        }
        match answer.kvs.last() {
            Some(last) if answer.more && entries.len() < limit => {
                start = [&last.key[..], &[0]].concat().into()
            }
            _ => {
                let listing = Listing {
                    entries: Arc::new(entries),
                    revision: at,
                    remaining: unread,
                    more: unread > 0,
                };
                return Ok(listing);
            }
        }
        // As upstream, pages grow because matches may be rare.
        piece = (2 * piece).min(STORE_PAGE);
    }
}

/// An object as it was. One that has not changed since is the cache's own, and costs its readers nothing.
async fn entry_at(hub: &Hub, prefix: &str, kv: &KeyValue) -> Option<Arc<Entry>> {
    let key = String::from_utf8_lossy(&kv.key);
    let key = key.strip_prefix(prefix)?;
    let now = hub
        .cache
        .get(key)
        .filter(|entry| entry.revision == kv.mod_revision);
    match now {
        Some(entry) => Some(entry),
        None => Some(Arc::new(read_entry(hub.store(), hub, key, kv).await)),
    }
}

/// What a token leaves out of the keys: the namespace of a list of one. Upstream's tokens do, and either server goes on
/// where the other stopped.
fn scope(target: &Target) -> String {
    match target.namespace.is_empty() || !target.served.info.namespaced {
        true => String::new(),
        false => format!("{}/", target.namespace),
    }
}

/// A token that goes on after a key.
fn token(after: &str, revision: Option<i64>, target: &Target) -> String {
    let after = after.strip_prefix(&scope(target)).unwrap_or(after).to_owned();
    Continue { revision, after }.encode()
}

fn meta(listing: Listing, options: &ListOptions, target: &Target) -> (ListMeta, Listing) {
    let next = match (listing.more, listing.entries.last()) {
        (true, Some(last)) => token(&last.key, Some(listing.revision), target),
        _ => String::new(),
    };
    let plain = options.selection.is_plain();
    let remaining = (listing.more && plain).then(|| i64::try_from(listing.remaining).unwrap_or(i64::MAX));
    let meta = ListMeta {
        resource_version: listing.revision.to_string(),
        next,
        remaining,
    };
    (meta, listing)
}

/// 410, with a token that goes on inconsistently.
fn expired(after: &str, target: &Target) -> Result<Response, Status> {
    if after.is_empty() {
        return Err(Status::expired(REVISION_TOO_OLD));
    }
    let mut status = Status::expired(TOO_OLD).to_value();
    status["metadata"]["continue"] = token(after, None, target).into();
    respond_value(StatusCode::GONE, &status, target.form)
}
