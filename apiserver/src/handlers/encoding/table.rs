//! `meta.k8s.io/v1 Table`: what `kubectl get` shows.

use std::sync::Arc;

use bytes::Bytes;
use keelson_admission::plugins::storage::default_storage_class;
use keelson_kinds::Column;
use keelson_machinery::{Value, meta};

use super::{IncludeObject, View, metadata, object};
use crate::cache::Entry;
use crate::cache::row::Row;
use crate::registry::{KindRef, Served};
use crate::storage::codec::member;
use crate::wire::Rope;

/// Everything before the rows; with the column definitions or, for later events of a watch, without.
pub fn head(served: &Served, list_meta: &str, with_columns: bool) -> String {
    head_of(with_columns.then(|| served.kind.columns()), list_meta)
}

fn head_of(columns: Option<&[Column]>, list_meta: &str) -> String {
    let columns = columns.map_or_else(|| "null".to_owned(), definitions);
    format!(
        r#"{{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{list_meta},"columnDefinitions":{columns},"rows":["#
    )
}

/// The end of a table.
pub const FOOT: &str = "]}";
const ROW_HEAD: &[u8] = b"{\"cells\":[";

fn definitions(columns: &[Column]) -> String {
    let mut out = String::from("[");
    for (index, column) in columns.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let text = |value: &str| Value::from(value).to_string();
        out.push_str(&format!(
            r#"{{"name":{},"type":{},"format":{},"description":{},"priority":{}}}"#,
            text(&column.name),
            text(&column.type_),
            text(&column.format),
            text(&column.description),
            column.priority
        ));
    }
    out.push(']');
    out
}

/// The rows of one list. Of several StorageClasses that are marked as the default, only the effective one prints as such.
pub(super) struct Rows {
    default_class: Option<Arc<Value>>,
}

impl Rows {
    pub(super) fn new(served: &Served, entries: &[Arc<Entry>]) -> Self {
        let classes = match !served.is_custom() && served.gvk.kind == "StorageClass" {
            true => entries.iter().map(|entry| entry.value()).collect(),
            false => Vec::new(),
        };
        Self {
            default_class: default_storage_class(classes),
        }
    }

    pub(super) fn write(&self, served: &Served, entry: &Entry, view: View, out: &mut Rope) {
        if self
            .default_class
            .as_ref()
            .is_none_or(|class| meta::name(class) == entry.name())
        {
            return write_row(served, entry, view, out);
        }
        let mut cells = served.kind.cells(&entry.value(), view.now);
        cells[0] = entry.name().into();
        out.put(ROW_HEAD);
        write_cells(&cells, out);
        close_row(served, entry, view, None, out);
    }
}

/// Appends the row of a cached object; it is made once where it can be kept.
pub fn write_row(served: &Served, entry: &Entry, view: View, out: &mut Rope) {
    out.put(ROW_HEAD);
    let conditions = match entry.row() {
        Some(row) => {
            row.write(view.now, out);
            row.conditions
        }
        None => {
            let value = entry.outline().unwrap_or_else(|| entry.value());
            let conditions = served.kind.row_conditions(&value);
            // The rows of a kind made at run time may differ between its versions.
            let same_for_all = matches!(served.kind, KindRef::Static(_));
            let row = Row::keepable(&value, view.now, |now| served.kind.cells(&value, now));
            match row.filter(|_| same_for_all) {
                Some(mut row) => {
                    row.conditions = conditions;
                    row.write(view.now, out);
                    entry.keep_row(row);
                }
                None => write_cells(&served.kind.cells(&value, view.now), out),
            }
            conditions
        }
    };
    close_row(served, entry, view, conditions, out);
}

fn close_row(served: &Served, entry: &Entry, view: View, conditions: Option<&str>, out: &mut Rope) {
    close_cells(conditions, out);
    write_object(
        view,
        out,
        |out| metadata::write_partial(entry, out),
        |out| object::write_versioned(served, entry, out),
    );
}

fn write_cells(cells: &[Value], out: &mut Rope) {
    for (index, cell) in cells.iter().enumerate() {
        if index > 0 {
            out.put(b",");
        }
        out.put(cell.to_string().as_bytes());
    }
}

fn close_cells(conditions: Option<&str>, out: &mut Rope) {
    out.put(b"]");
    if let Some(conditions) = conditions {
        out.put(b",\"conditions\":");
        out.put(conditions.as_bytes());
    }
}

/// Appends what of the object a row carries, and closes the row.
fn write_object(view: View, out: &mut Rope, partial: impl FnOnce(&mut Rope), whole: impl FnOnce(&mut Rope)) {
    out.put(b",\"object\":");
    match view.include {
        IncludeObject::None => out.put(b"null"),
        IncludeObject::Metadata => partial(out),
        IncludeObject::Object => whole(out),
    }
    out.put(b"}");
}

/// A table of one object, as GET answers; `cached` is the object's JSON in the cached version.
pub fn of_one(served: &Served, cached: &Bytes, view: View) -> Bytes {
    let value: Value = serde_json::from_slice(cached).unwrap_or(Value::Null);
    let cells = served.kind.cells(&value, view.now);
    let conditions = served.kind.row_conditions(&value);
    one(
        Some(served.kind.columns()),
        &cells,
        conditions,
        cached,
        view,
        || object::versioned(served, cached),
    )
}

/// A table of one object of no stored resource: a Scale.
pub fn of_value(columns: &[Column], cells: &[Value], json: &Bytes, view: View) -> Bytes {
    one(Some(columns), cells, None, json, view, || json.clone())
}

fn one(
    columns: Option<&[Column]>,
    cells: &[Value],
    conditions: Option<&str>,
    json: &Bytes,
    view: View,
    whole: impl FnOnce() -> Bytes,
) -> Bytes {
    let own_metadata = metadata::of(json);
    let revision = member(own_metadata, 0, "resourceVersion").map_or("\"\"".into(), |range| {
        String::from_utf8_lossy(&own_metadata[range])
    });
    let mut out = open(columns, &revision);
    out.put(ROW_HEAD);
    write_cells(cells, &mut out);
    close_cells(conditions, &mut out);
    write_object(
        view,
        &mut out,
        |out| out.share(metadata::partial(json)),
        |out| out.share(whole()),
    );
    out.put(FOOT.as_bytes());
    out.join()
}

/// A table of one object, as watches send them: the columns only with the first.
pub fn of_event(served: &Served, entry: &Entry, view: View, with_columns: bool) -> Bytes {
    let columns = with_columns.then(|| served.kind.columns());
    let mut out = open(columns, &format!("\"{}\"", entry.revision));
    write_row(served, entry, view, &mut out);
    out.put(FOOT.as_bytes());
    out.join()
}

/// A table up to its rows; `revision` as JSON.
fn open(columns: Option<&[Column]>, revision: &str) -> Rope {
    let meta = format!(r#"{{"resourceVersion":{revision}}}"#);
    Bytes::from(head_of(columns, &meta)).into()
}

/// A bookmark: one row for an empty object, whose metadata carry the revision and the end of the initial events.
pub fn of_bookmark(served: &Served, empty: &Bytes, view: View, with_columns: bool) -> Bytes {
    let cells = served
        .kind
        .cells(&serde_json::from_slice(empty).unwrap_or_default(), view.now);
    one(
        with_columns.then(|| served.kind.columns()),
        &cells,
        None,
        empty,
        view,
        || empty.clone(),
    )
}

/// A table without rows.
pub fn bookmark(served: &Served, metadata: &str) -> Bytes {
    format!("{}{FOOT}", head(served, metadata, false)).into()
}
