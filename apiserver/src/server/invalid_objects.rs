//! Names the stored objects that are unreadable, or that hold a value which a request could not set.
//!
//! The server does not parse most objects when it loads them, so it checks them only when it is asked. Each version that
//! passes is remembered, so a request that is cancelled leaves less work for the next.

use http::StatusCode;
use keelson_machinery::Value;
use keelson_schema::decode;
use keelson_schema::types::TypeDef;
use serde_json::json;

use crate::cache::Entry;
use crate::cache::resource::Page;
use crate::cache::selection::Selection;
use crate::limits::{LONG_WORK_BYTES, UNREADABLE_NAMED_MAX};
use crate::long_work::{self, Pace};
use crate::registry::Registry;
use crate::wire::body::{self, Body, Response};

pub(super) const PATH: &str = "/debug/invalid_objects";
/// An error may quote a value of any length.
const PROBLEM_CHARS_MAX: usize = 200;

/// Resources whose caches are still loading are only counted. `loading` and `undecryptable` are left out if zero.
pub(super) async fn serve(registry: &Registry) -> Response {
    long_work::expect_bytes(LONG_WORK_BYTES).await;
    let (mut count, mut objects, mut pace) = (0_usize, Vec::new(), Pace::default());
    let (mut undecryptable, mut loading) = (0_usize, 0_usize);
    for hub in registry.hubs() {
        if hub.cache.is_loading() {
            loading += 1;
            continue;
        }
        let entries = hub.cache.list(&Selection::all(None), &Page::default()).entries;
        for entry in entries.iter() {
            if let Some(problem) = entry.problem(|entry| invalid_value(entry, &hub.def)) {
                let lacks_key = entry.unreadable().is_some_and(|why| why.encrypted.is_some());
                count += 1;
                undecryptable += usize::from(lacks_key);
                if count <= UNREADABLE_NAMED_MAX {
                    let mut object = json!({
                        "resource": hub.kind.info().group_resource().to_string(),
                        "key": entry.key,
                        "problem": String::from_iter(problem.chars().take(PROBLEM_CHARS_MAX)),
                    });
                    if lacks_key {
                        object["undecryptable"] = json!(true);
                    }
                    objects.push(object);
                }
            }
            pace.step().await;
        }
    }
    let mut report = json!({"count": count, "objects": objects});
    for (field, number) in [("undecryptable", undecryptable), ("loading", loading)] {
        if number > 0 {
            report[field] = json!(number);
        }
    }
    body::response(
        StatusCode::OK,
        "application/json",
        Body::whole(report.to_string()),
    )
}

fn invalid_value(entry: &Entry, def: &TypeDef) -> Option<String> {
    // A custom resource loses its malformed metadata when it is read, and has no other typed values.
    if def.custom.is_some() {
        return None;
    }
    long_work::aside_for_bytes(entry.text.len(), || {
        match serde_json::from_slice::<Value>(&entry.json()) {
            Ok(mut object) => decode::normalize(&mut object, def).err(),
            Err(error) => Some(error.to_string()),
        }
    })
}
