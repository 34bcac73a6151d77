//! Requests for resources that other servers may implement, such as custom resources and metrics.
//!
//! Those servers are tested against Go's decoder, which takes `null` for a missing field and gives that its zero value.
//! Types that are decoded here should therefore have a default for every field.

use http::{Method, Request, header};
use kube::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Media types to accept.
pub(crate) const JSON: &str = "application/json";
pub(crate) const METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
pub(crate) const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

pub(crate) async fn get<T: DeserializeOwned>(client: &Client, path: &str, accept: &str) -> kube::Result<T> {
    let request = Request::get(path).header(header::ACCEPT, accept).body(Vec::new());
    let text = client
        .request_text(request.map_err(kube::Error::HttpError)?)
        .await?;
    decode(&text).map_err(kube::Error::SerdeError)
}

/// Sends a write and ignores the body of the response. A patch is a merge patch.
pub(crate) async fn send(client: &Client, method: Method, path: &str, body: &Value) -> kube::Result<()> {
    let content_type = if method == Method::PATCH {
        "application/merge-patch+json"
    } else {
        JSON
    };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, content_type);
    let request = request.body(body.to_string().into_bytes());
    client
        .request_text(request.map_err(kube::Error::HttpError)?)
        .await
        .map(drop)
}

/// The HTTP code of a failure, if the server answered.
pub(crate) fn code(error: &kube::Error) -> Option<u16> {
    match error {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

/// Only a text that fails as it is becomes a tree, because lists can be large.
fn decode<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    serde_json::from_str(text).or_else(|_| {
        let mut value = serde_json::from_str(text)?;
        remove_nulls(&mut value);
        serde_json::from_value(value)
    })
}

/// The parser limits the depth.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.retain(|item| !item.is_null());
            items.iter_mut().for_each(remove_nulls);
        }
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}
