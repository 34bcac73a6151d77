//! Encodes one object in the negotiated form.

use bytes::Bytes;
use http::StatusCode;
use keelson_machinery::{Status, Value};
use keelson_schema::{json, types, yaml};

use super::protobuf::{Frame, Raw};
use super::{View, fallback, metadata, protobuf, table};
use crate::cache::Entry;
use crate::registry::Served;
use crate::wire::Rope;
use crate::wire::body::{self, Body, Response};
use crate::wire::negotiate::{Encoding, Form, Shape};
use crate::wire::pretty;

/// The object's JSON in the version of the request.
pub fn versioned(served: &Served, cached: &Bytes) -> Bytes {
    match &served.conversion {
        None => cached.clone(),
        Some(conversion) => {
            let mut value = serde_json::from_slice(cached).unwrap_or(Value::Null);
            (conversion.from_hub)(&mut value);
            json::to_vec(&value, &served.def).into()
        }
    }
}

/// Appends a cached object's JSON in the version of the request.
pub fn write_versioned(served: &Served, entry: &Entry, out: &mut Rope) {
    match served.conversion {
        None => entry.write_json(0, out),
        Some(_) => out.share(versioned(served, &entry.json())),
    }
}

/// An answer with JSON, in the encoding asked for.
///
/// # Errors
/// A kind without protobuf form.
pub fn respond_json(code: StatusCode, json: Bytes, form: Form) -> Result<Response, Status> {
    let body = match form.encoding {
        Encoding::Json if form.pretty => pretty::body(json),
        Encoding::Json => {
            let mut line = Rope::from(json);
            line.put(b"\n");
            Body::Whole(line)
        }
        Encoding::Yaml => {
            let value: Value =
                serde_json::from_slice(&json).map_err(|error| Status::internal(error.to_string()))?;
            Body::whole(yaml::to_string(&value))
        }
        Encoding::Protobuf => Body::whole(protobuf::framed(&json)?),
    };
    Ok(body::response(code, form.encoding.content_type(), body))
}

/// Responds with a cached object, reusing its cached encodings.
pub fn respond_cached(served: &Served, entry: &Entry, form: Form, view: View) -> Result<Response, Status> {
    let rope = match (form.encoding, form.shape) {
        (Encoding::Protobuf, Shape::Whole | Shape::Metadata) => {
            let raw = Raw::of(served, entry, form.shape)?;
            Frame::of(served, form.shape).object(&raw)
        }
        (Encoding::Json, Shape::Whole) if !form.pretty => {
            let mut rope = Rope::default();
            write_versioned(served, entry, &mut rope);
            rope.put(b"\n");
            rope
        }
        _ => return respond(StatusCode::OK, served, &entry.json(), form, view),
    };
    let body = Body::Whole(rope);
    Ok(body::response(StatusCode::OK, form.encoding.content_type(), body))
}

/// The answer that carries one object; `cached` is JSON of the cached version.
pub fn respond(
    code: StatusCode,
    served: &Served,
    cached: &Bytes,
    form: Form,
    view: View,
) -> Result<Response, Status> {
    let json = match form.shape {
        Shape::Whole => versioned(served, cached),
        Shape::Metadata => metadata::partial(cached),
        Shape::Table => table::of_one(served, cached, view),
    };
    respond_json(code, json, form)
}

/// As [`respond`] after a write, with the [`fallback`].
pub(crate) fn respond_written(
    code: StatusCode,
    served: &Served,
    cached: &Bytes,
    form: Form,
    view: View,
) -> Result<Response, Status> {
    respond(code, served, cached, form, view)
        .or_else(|error| respond(code, served, cached, fallback(form, error)?, view))
}

/// The answer that carries an object of no stored resource: reviews, discovery, `Status`.
pub fn respond_value(code: StatusCode, value: &Value, form: Form) -> Result<Response, Status> {
    respond_json(code, plain_json(value), form)
}

/// A refusal. Protobuf where the client asked for it, as client-go expects.
pub fn respond_status(status: &Status, form: Form) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let value = status.to_value();
    let mut response = respond_value(code, &value, form).unwrap_or_else(|_| {
        let text = plain_json(&value);
        body::response(code, "application/json", Body::whole(text))
    });
    if let Some(seconds) = status.details["retryAfterSeconds"]
        .as_u64()
        .filter(|seconds| *seconds > 0)
    {
        response
            .headers_mut()
            .insert(http::header::RETRY_AFTER, http::HeaderValue::from(seconds));
    }
    response
}

/// JSON in the field order of the value's type, where it is a known one.
pub fn plain_json(value: &Value) -> Bytes {
    let gvk = keelson_machinery::GroupVersion::parse(value["apiVersion"].as_str().unwrap_or_default());
    let def = gvk.and_then(|gv| {
        types::of_kind(&keelson_machinery::GroupVersionKind {
            group: gv.group,
            version: gv.version,
            kind: value["kind"].as_str().unwrap_or_default().to_owned().into(),
        })
    });
    match def {
        Some(def) => json::to_vec(value, def).into(),
        None => value.to_string().into(),
    }
}
