//! Lists: a header, the objects' own bytes, a footer; made as the connection takes them.
//!
//! A reader holds a share of the list of objects, which all readers of one state have in common, and one piece.

use std::io::Write;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use keelson_machinery::{Status, Value};
use keelson_schema::yaml;

use super::protobuf::{List, ListMeta, Raw};
use super::{View, beta, metadata, object, table};
use crate::cache::Entry;
use crate::limits::{FRAME_COPIED_BYTES, GZIP_BYTES_MIN, LONG_WORK_BYTES};
use crate::long_work::{Pace, aside_for_bytes, aside_if};
use crate::registry::Served;
use crate::wire::Rope;
use crate::wire::body::{self, Body, Pieces, Response};
use crate::wire::negotiate::{Encoding, Form, Shape};
use crate::wire::pretty::in_lines;

/// The objects of a list, shared by all who read the same state.
pub type Entries = Arc<Vec<Arc<Entry>>>;

/// What the `Accept` header asks of a list beyond its [`Form`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Variant {
    drops_managed_fields: bool,
    is_beta: bool,
}

impl Variant {
    pub(crate) fn of(form: Form, headers: &HeaderMap) -> Self {
        Self {
            drops_managed_fields: form.drops_managed_fields(headers, false),
            is_beta: form.is_beta(headers, false),
        }
    }
}

/// The answer that carries a list.
pub async fn respond(
    served: &Arc<Served>,
    entries: Entries,
    meta: &ListMeta,
    form: Form,
    view: View,
) -> Result<Response, Status> {
    respond_as(served, entries, meta, form, view, Variant::default()).await
}

/// As [`respond`], in a variant of the form.
pub(crate) async fn respond_as(
    served: &Arc<Served>,
    entries: Entries,
    meta: &ListMeta,
    form: Form,
    view: View,
    variant: Variant,
) -> Result<Response, Status> {
    let json = |entries| in_json(served, entries, meta, form, view, variant);
    let large = form.gzip && is_worth_compressing(&entries);
    let pieces: Pieces = match form.encoding {
        Encoding::Protobuf => Box::new(in_protobuf(served, entries, meta, form.shape, variant).await?),
        Encoding::Yaml => Box::new(in_yaml(served, entries, meta, form, view, variant)?),
        Encoding::Json if form.pretty => Box::new(in_lines(json(entries))),
        Encoding::Json => Box::new(json(entries)),
    };
    let body = Body::Pieces(if large { Box::new(gzip(pieces)) } else { pieces });
    let mut response = body::response(StatusCode::OK, form.encoding.content_type(), body);
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    if large {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

fn is_worth_compressing(entries: &[Arc<Entry>]) -> bool {
    let mut bytes = 0;
    entries.iter().any(|entry| {
        bytes += entry.text.len();
        bytes >= GZIP_BYTES_MIN
    })
}

/// `ListMeta` as JSON.
pub fn meta_json(meta: &ListMeta) -> String {
    let mut out = format!(r#"{{"resourceVersion":"{}""#, meta.resource_version);
    if !meta.next.is_empty() {
        out.push_str(&format!(r#","continue":"{}""#, meta.next));
    }
    if let Some(remaining) = meta.remaining {
        out.push_str(&format!(r#","remainingItemCount":{remaining}"#));
    }
    out.push('}');
    out
}

/// Head, items and foot as pieces: `item` appends one entry, told whether it is the first.
fn pieces(
    head: Bytes,
    entries: Entries,
    foot: Bytes,
    mut item: impl FnMut(&Entry, bool, &mut Rope) + Send + 'static,
) -> impl FnMut(&mut Rope) -> bool + Send + 'static {
    let (mut head, mut foot) = (Some(head), Some(foot));
    let mut next = 0;
    move |out| {
        if let Some(head) = head.take() {
            out.share(head);
        } else if let Some(entry) = entries.get(next) {
            item(entry, next == 0, out);
            next += 1;
        } else if let Some(foot) = foot.take() {
            out.share(foot);
        } else {
            return false;
        }
        true
    }
}

/// The JSON before a list's items.
pub(super) fn head(served: &Served, meta: &ListMeta, form: Form, variant: Variant) -> Bytes {
    // Upstream's lists of custom resources always have this key, and untyped clients index it.
    let has_empty_token = served.is_custom() && form.shape == Shape::Whole && meta.next.is_empty();
    let mut meta = meta_json(meta);
    if has_empty_token {
        meta.insert_str(1, r#""continue":"","#);
    }
    let head = match form.shape {
        Shape::Whole => format!(
            r#"{{"kind":"{}","apiVersion":"{}","metadata":{meta},"items":["#,
            served.list_kind, served.api_version
        ),
        Shape::Metadata => format!(
            r#"{{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{meta},"items":["#
        ),
        Shape::Table => table::head(served, &meta, true),
    };
    if variant.is_beta {
        beta::relabel(head.into(), 0)
    } else {
        head.into()
    }
}

pub(super) const FOOT: &str = "]}\n";

/// A function that appends one of the entries in JSON.
fn item_writer(
    served: &Arc<Served>,
    entries: &Entries,
    form: Form,
    view: View,
    variant: Variant,
) -> impl Fn(&Entry, &mut Rope) + Send + use<> {
    let rows = (form.shape == Shape::Table).then(|| table::Rows::new(served, entries));
    let served = served.clone();
    let write = move |entry: &Entry, out: &mut Rope| match &rows {
        Some(rows) => aside_for_bytes(entry.text.len(), || rows.write(&served, entry, view, out)),
        None if form.shape == Shape::Metadata => metadata::write_item(entry, out),
        None => write_item(&served, entry, out),
    };
    move |entry, out| {
        if variant.is_beta {
            let mut json = Rope::default();
            write(entry, &mut json);
            out.share(beta::item(json.join(), form.shape, view));
        } else {
            write(entry, out);
        }
    }
}

fn in_json(
    served: &Arc<Served>,
    entries: Entries,
    meta: &ListMeta,
    form: Form,
    view: View,
    variant: Variant,
) -> impl FnMut(&mut Rope) -> bool + Send + use<> {
    let head = head(served, meta, form, variant);
    let (write, foot) = (
        item_writer(served, &entries, form, view, variant),
        Bytes::from_static(FOOT.as_bytes()),
    );
    pieces(head, entries, foot, move |entry, first, out| {
        if !first {
            out.put(b",");
        }
        let short = variant
            .drops_managed_fields
            .then(|| entry.without_managed_fields())
            .flatten();
        write(short.as_ref().unwrap_or(entry), out);
    })
}

/// The same as YAML, whose keys stand in alphabetical order: what comes before the items and what after them is cut out of a
/// list without any.
fn in_yaml(
    served: &Arc<Served>,
    entries: Entries,
    meta: &ListMeta,
    form: Form,
    view: View,
    variant: Variant,
) -> Result<impl FnMut(&mut Rope) -> bool + Send + use<>, Status> {
    let broken = |error: serde_json::Error| Status::internal(error.to_string());
    let empty = [&head(served, meta, form, variant)[..], FOOT.as_bytes()].concat();
    let empty: Value = serde_json::from_slice(&empty).map_err(broken)?;
    let empty = yaml::to_string(&empty);
    let name = if form.shape == Shape::Table {
        "rows"
    } else {
        "items"
    };
    // All that is not a key of the list itself is indented.
    let (head, foot) = match empty.split_once(&format!("\n{name}: []\n")) {
        Some((before, after)) if !entries.is_empty() => (format!("{before}\n{name}:\n"), after.to_owned()),
        _ => (empty, String::new()),
    };
    let write = item_writer(served, &entries, form, view, variant);
    Ok(pieces(head.into(), entries, foot.into(), move |entry, _, out| {
        let mut json = Rope::default();
        write(entry, &mut json);
        aside_for_bytes(json.len(), || {
            let item: Value = serde_json::from_slice(&json.join()).unwrap_or_default();
            out.put(yaml::to_string(&Value::Array(vec![item])).as_bytes());
        });
    }))
}

/// Appends one item: only those of custom resources carry `kind` and `apiVersion`.
fn write_item(served: &Served, entry: &Entry, out: &mut Rope) {
    let head = served.head.as_bytes();
    if served.conversion.is_none() {
        let has_head = !served.is_custom() && entry.text.front().starts_with(head);
        if has_head {
            out.put(b"{");
        }
        return entry.write_json(if has_head { head.len() } else { 0 }, out);
    }
    let json = object::versioned(served, &entry.json());
    match json.strip_prefix(head) {
        Some(rest) => {
            out.put(b"{");
            out.put(rest);
        }
        None => out.put(&json),
    }
}

/// A list in protobuf says its length first: messages not yet kept are made before the first byte is sent.
async fn in_protobuf(
    served: &Arc<Served>,
    entries: Entries,
    meta: &ListMeta,
    shape: Shape,
    variant: Variant,
) -> Result<impl FnMut(&mut Rope) -> bool + Send + use<>, Status> {
    let mut list = match shape {
        Shape::Metadata if variant.is_beta => List::beta(meta),
        Shape::Metadata => List::new("meta.k8s.io/v1", "PartialObjectMetadataList", meta),
        _ => List::new(&served.api_version, &served.list_kind, meta),
    };
    let mut pace = Pace::default();
    for entry in entries.iter() {
        let length = aside_for_bytes(entry.text.len(), || Raw::length_of(served, entry, shape))?;
        list.expect(length);
        pace.step().await;
    }
    let served = served.clone();
    Ok(pieces(
        list.head(),
        entries,
        List::foot(),
        move |entry, _, out| {
            let is_long = entry.text.len() >= LONG_WORK_BYTES
                && (entry.kept_message().is_none() || served.conversion.is_some());
            let raw = aside_if(is_long, || Raw::of(&served, entry, shape));
            let raw = raw.expect("its length was told, so it can be made");
            if variant.is_beta {
                List::beta_item(&raw, out);
            } else {
                List::item(&raw, out);
            }
        },
    ))
}

/// Compresses one piece for each call. Most calls append nothing, because the output is collected into frames.
fn gzip(
    mut pieces: impl FnMut(&mut Rope) -> bool + Send + 'static,
) -> impl FnMut(&mut Rope) -> bool + Send + 'static {
    let mut encoder = Some(GzEncoder::new(Vec::new(), crate::wire::gzip::LEVEL));
    move |out| {
        let Some(mut writer) = encoder.take() else {
            return false;
        };
        // Writing to a Vec cannot fail; the encoder's own errors are those of its writer.
        let mut plain = Rope::default();
        if !pieces(&mut plain) {
            out.put(&writer.finish().unwrap_or_default());
            return true;
        }
        aside_for_bytes(plain.len(), || {
            while plain.has_remaining() {
                let _ = writer.write_all(plain.chunk());
                plain.advance(plain.chunk().len());
            }
        });
        if writer.get_ref().len() >= FRAME_COPIED_BYTES {
            out.put(writer.get_ref());
            writer.get_mut().clear();
        }
        encoder = Some(writer);
        true
    }
}
