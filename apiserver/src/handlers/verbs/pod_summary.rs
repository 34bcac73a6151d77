//! Pods reduced to their identity, labels, addresses, images and ports, for node add-ons that watch all pods.
//!
//! RBAC cannot hide fields, and environments, arguments, annotations and messages may hold secrets. Members of the
//! groups in `KEELSON_POD_SUMMARY_GROUPS`, separated by commas, read only these summaries.

use std::sync::{Arc, LazyLock};

use keelson_machinery::Value;
use keelson_schema::{json, types};
use serde_json::Map;

use super::Target;
use crate::cache::Entry;
use crate::cache::entry::Unreadable;
use crate::cache::text::Interner;
use crate::handlers::encoding::list::Entries;
use crate::limits::LIST_TURN;
use crate::request::context::Context;
use crate::storage::codec;

static GROUPS: LazyLock<String> =
    LazyLock::new(|| std::env::var("KEELSON_POD_SUMMARY_GROUPS").unwrap_or_default());

const METADATA: &[&str] = &[
    "name",
    "namespace",
    "uid",
    "labels",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
const CONTAINER: &[&str] = &["name", "image", "ports", "restartPolicy"];
const STATUS: &[&str] = &["phase", "podIP", "podIPs", "hostIP", "hostIPs"];

/// Whether this request gets summaries.
pub(super) fn applies(context: &Context, target: &Target) -> bool {
    context.info.resource == "pods"
        && target.served.api_version == "v1"
        && GROUPS
            .split(',')
            .any(|group| !group.is_empty() && context.user.in_group(group))
}

pub(super) async fn of_all(entries: &Entries) -> Entries {
    let mut summaries = Vec::with_capacity(entries.len());
    for some in entries.chunks(LIST_TURN) {
        summaries.extend(some.iter().map(|entry| of(entry)));
        tokio::task::yield_now().await;
    }
    Arc::new(summaries)
}

/// The summary has no selectable fields, so selectors must be applied first.
pub(super) fn of(entry: &Entry) -> Arc<Entry> {
    let pod = types::of("", "v1", "Pod").expect("Pod is a built-in kind");
    let text = json::to_vec(&summarize(&entry.value()), pod);
    let no_fields: &[(&str, String)] = &[];
    Arc::new(match codec::serve(&text, entry.revision) {
        Ok(served) => Entry::new(
            &entry.key,
            entry.revision,
            served,
            no_fields,
            false,
            &Interner::default(),
        ),
        Err(error) => {
            let why = Unreadable {
                message: error.to_string(),
                encrypted: None,
            };
            Entry::placeholder(&entry.key, entry.revision, why)
        }
    })
}

pub(super) fn summarize(pod: &Value) -> Value {
    let mut summary = pick(pod, &["kind", "apiVersion"]);
    summary["metadata"] = pick(&pod["metadata"], METADATA);
    if let Some(mirror) = pod["metadata"]["annotations"].get(MIRROR_ANNOTATION) {
        summary["metadata"]["annotations"][MIRROR_ANNOTATION] = mirror.clone();
    }
    summary["spec"] = pick(&pod["spec"], &["nodeName", "hostNetwork"]);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        if let Some(containers) = pod["spec"][list].as_array() {
            summary["spec"][list] = containers.iter().map(|one| pick(one, CONTAINER)).collect();
        }
    }
    summary["status"] = pick(&pod["status"], STATUS);
    summary
}

fn pick(object: &Value, names: &[&str]) -> Value {
    let present = names
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), object.get(name)?.clone())));
    present.collect::<Map<_, _>>().into()
}
