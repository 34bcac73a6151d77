//! Tables and object metadata in `meta.k8s.io/v1beta1`. They are encoded as `v1`, whose JSON has the same fields, and
//! then relabelled.

use bytes::Bytes;
use keelson_machinery::Status;

use super::{IncludeObject, View, object};
use crate::storage::codec::member;
use crate::wire::body::{Body, Response};
use crate::wire::negotiate::{Form, Shape};

pub(super) const API_VERSION: &str = "meta.k8s.io/v1beta1";

/// Relabels the JSON object that starts at `at`, if it is of `meta.k8s.io/v1`. The text may end after its `apiVersion`.
pub(super) fn relabel(json: Bytes, at: usize) -> Bytes {
    let version =
        member(&json, at, "apiVersion").filter(|range| json[range.clone()] == *br#""meta.k8s.io/v1""#);
    match version {
        Some(range) => [
            &json[..=range.start],
            API_VERSION.as_bytes(),
            &json[range.end - 1..],
        ]
        .concat()
        .into(),
        None => json,
    }
}

/// Relabels the metadata in the row that starts at `at`.
fn row(json: Bytes, at: usize, view: View) -> Bytes {
    match member(&json, at, "object") {
        Some(range) if view.include == IncludeObject::Metadata => relabel(json, range.start),
        _ => json,
    }
}

/// An item of a list: metadata, or a row.
pub(super) fn item(json: Bytes, shape: Shape, view: View) -> Bytes {
    match shape {
        Shape::Table => row(json, 0, view),
        _ => relabel(json, 0),
    }
}

/// One object's metadata, or a table of one row.
pub(super) fn single(json: Bytes, view: View) -> Bytes {
    let json = relabel(json, 0);
    match member(&json, 0, "rows") {
        Some(rows) => row(json, rows.start + 1, view),
        None => json,
    }
}

/// Turns a response with one object in compact JSON into `form`. Streams pass unchanged.
pub(crate) fn respond(response: Response, form: Form, view: View) -> Result<Response, Status> {
    let is_json = response
        .headers()
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|value| value == "application/json");
    match response.into_parts() {
        (mut parts, Body::Whole(rope)) if is_json => {
            let json = Bytes::copy_from_slice(rope.join().trim_ascii_end());
            let (new, body) = object::respond_json(parts.status, single(json, view), form)?.into_parts();
            parts.headers.extend(new.headers);
            Ok(Response::from_parts(parts, body))
        }
        (parts, body) => Ok(Response::from_parts(parts, body)),
    }
}
