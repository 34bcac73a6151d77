//! Request bodies: bounded bytes, then objects of the kind the path names.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use keelson_machinery::{FieldErrors, GroupKind, GroupVersion, GroupVersionKind, Path, Status, Value, meta};
use keelson_schema::decode::{self, BodyError, Decoded, Strictness};
use keelson_schema::types::TypeDef;
use keelson_schema::{protobuf, types};

use super::{Target, owners};
use crate::handlers::Api;
use crate::limits::{REQUEST_BODY_BYTES_MAX, REQUEST_BODY_DRAIN_MAX};
use crate::long_work;
use crate::registry::transaction::Transaction;
use crate::request::context::Context;
use crate::wire::negotiate::{Encoding, body_encoding};

/// The whole body.
///
/// # Errors
/// 413 beyond 3 MiB, 400 where the client broke off.
pub async fn read_body(context: &mut Context) -> Result<Bytes, Status> {
    let Some(mut body) = context.body.take() else {
        return Ok(Bytes::new());
    };
    let mut gathered: Option<BytesMut> = None;
    let (mut first, mut length) = (Bytes::new(), 0);
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Status::bad_request(format!("error reading the request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > REQUEST_BODY_BYTES_MAX {
            drain(&mut body).await;
            return Err(Status::request_entity_too_large(REQUEST_BODY_BYTES_MAX));
        }
        match &mut gathered {
            Some(bytes) => bytes.extend_from_slice(&data),
            None if first.is_empty() => first = data,
            None => {
                let mut bytes = BytesMut::from(&first[..]);
                bytes.extend_from_slice(&data);
                gathered = Some(bytes);
            }
        }
    }
    let whole = gathered.map_or(first, BytesMut::freeze);
    long_work::expect_bytes(whole.len()).await;
    // The request is refused if a frame has another content type, so the audit log does not decode it either.
    let is_mislabelled =
        || protobuf::is_framed(&whole) && body_encoding(&context.parts.headers) != Ok(Encoding::Protobuf);
    if let Some(record) = context.audit.as_mut().filter(|_| !is_mislabelled()) {
        record.sent(&whole);
    }
    Ok(whole)
}

/// Takes the rest off the wire without keeping it: a client that still sends often does not see the answer.
async fn drain(body: &mut Incoming) {
    let mut left = REQUEST_BODY_DRAIN_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let length = frame.data_ref().map_or(0, Bytes::len);
        let Some(rest) = left.checked_sub(length) else {
            return;
        };
        left = rest;
    }
}

/// The `fieldValidation` asked for.
///
/// # Errors
/// 422 for an unknown one.
pub fn strictness(context: &Context) -> Result<Strictness, Status> {
    match context.query.get("fieldValidation") {
        None | Some("" | "Warn") => Ok(Strictness::Warn),
        Some("Ignore") => Ok(Strictness::Ignore),
        Some("Strict") => Ok(Strictness::Strict),
        Some(other) => {
            let kind = match context.info.verb.as_str() {
                "create" => "CreateOptions",
                "patch" => "PatchOptions",
                _ => "UpdateOptions",
            };
            let mut errors = FieldErrors::default();
            let supported = ["", "Ignore", "Strict", "Warn"];
            errors.not_supported(&Path::new("fieldValidation"), other, &supported);
            Err(Status::invalid(&GroupKind::new("meta.k8s.io", kind), "", &errors))
        }
    }
}

/// The body as an object of the kind.
pub async fn object(context: &mut Context, gvk: &GroupVersionKind, def: &TypeDef) -> Result<Value, Status> {
    object_of_versions(context, gvk, def, None).await
}

/// As [`object`], but also reads the API version `older`, which has the same fields.
pub(crate) async fn object_of_versions(
    context: &mut Context,
    gvk: &GroupVersionKind,
    def: &TypeDef,
    older: Option<&str>,
) -> Result<Value, Status> {
    let sent = Sent::read(context, def).await?;
    let mut decoded = sent.decode(def, None)?;
    if older.is_some_and(|version| decoded.value["apiVersion"] == version) {
        decoded.value["apiVersion"] = gvk.api_version().into();
    }
    sent.accept(context, decoded, gvk, def)
}

/// The body of a PUT. It may keep the invalid values that an earlier release has stored in the object.
pub(super) async fn replacement(api: &Api, context: &mut Context, target: &Target) -> Result<Value, Status> {
    let (gvk, def) = (&target.served.gvk, &*target.served.def);
    let sent = Sent::read(context, def).await?;
    let decoded = match sent.decode(def, None) {
        Err(BodyError::Misfit(refusal)) if def.custom.is_none() => {
            Box::pin(sent.decode_over_stored(api, target))
                .await?
                .ok_or(refusal)?
        }
        decoded => decoded?,
    };
    sent.accept(context, decoded, gvk, def)
}

/// A request's body, and how to decode it.
struct Sent {
    bytes: Bytes,
    encoding: Encoding,
    strictness: Strictness,
}

impl Sent {
    async fn read(context: &mut Context, def: &TypeDef) -> Result<Self, Status> {
        let encoding = body_encoding(&context.parts.headers)?;
        let strictness = strictness(context)?;
        let bytes = read_body(context).await?;
        if encoding == Encoding::Protobuf && def.custom.is_some() {
            return Err(Status::unsupported_media_type(
                "application/json, application/yaml",
            ));
        }
        Ok(Self {
            bytes,
            encoding,
            strictness,
        })
    }

    fn decode(&self, def: &TypeDef, stored: Option<&Value>) -> Result<Decoded, BodyError> {
        decode::body(&self.bytes, self.encoding, def, self.strictness, stored)
    }

    /// `None` if no object is stored or it cannot be read.
    async fn decode_over_stored(&self, api: &Api, target: &Target) -> Result<Option<Decoded>, Status> {
        let mut transaction = Transaction::begin(api, &target.served.hub, target.key());
        let (Ok(_), Some(current)) = (transaction.reconsider().await, transaction.current()) else {
            return Ok(None);
        };
        let stored = owners::in_request_version(target, &current.value);
        let mut decoded = self.decode(&target.served.def, Some(&stored))?;
        // Only this version excuses the values. An unconditional write could bring them back after a repair.
        if !meta::resource_version(&decoded.value)
            .parse::<u64>()
            .is_ok_and(|version| version > 0)
        {
            meta::set_str(
                &mut decoded.value,
                "resourceVersion",
                &current.revision.to_string(),
            );
        }
        Ok(Some(decoded))
    }

    /// Passes the decoder's warnings on, and checks the object's kind.
    fn accept(
        &self,
        context: &mut Context,
        Decoded { mut value, warnings }: Decoded,
        gvk: &GroupVersionKind,
        def: &TypeDef,
    ) -> Result<Value, Status> {
        for warning in warnings {
            context.warn(warning);
        }
        if def.custom.is_some() {
            require_type(&value, &self.bytes, gvk, self.strictness)?;
            check_custom_type(&value, gvk)?;
        }
        check_kind(&mut value, gvk)?;
        Ok(value)
    }
}

/// Unlike a built-in object, a custom resource must state its kind and API version.
fn require_type(
    value: &Value,
    body: &[u8],
    expected: &GroupVersionKind,
    strictness: Strictness,
) -> Result<(), Status> {
    if meta::kind(value).is_empty() {
        let (kind, version) = (&expected.kind, &expected.version);
        let why = format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(body));
        if matches!(strictness, Strictness::Ignore) {
            return Err(Status::bad_request(format!(
                "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
            )));
        }
        let start = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES)]);
        let more = if body.len() > QUOTED_BYTES { " ..." } else { "" };
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {kind}): {why} ({start}{more})"
        )));
    }
    require_version(meta::api_version(value), &expected.api_version())
}

/// How much of an unrecognized body upstream's message repeats at its end.
const QUOTED_BYTES: usize = 30;

fn require_version(found: &str, expected: &str) -> Result<(), Status> {
    if found == expected {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the API version in the data ({found}) does not match the expected API version ({expected})"
    )))
}

/// In a custom resource, another kind or API version is a validation error.
pub(super) fn check_custom_type(value: &Value, expected: &GroupVersionKind) -> Result<(), Status> {
    let mut errors = FieldErrors::default();
    let api_version = expected.api_version();
    for (field, wanted) in [("kind", &*expected.kind), ("apiVersion", &*api_version)] {
        let found = value[field].as_str().unwrap_or_default();
        if found != wanted {
            errors.invalid(&Path::new(field), found, format!("must be {wanted}"));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    let kind = GroupKind {
        group: expected.group.clone(),
        kind: meta::kind(value).to_owned().into(),
    };
    Err(Status::invalid(&kind, meta::name(value), &errors))
}

/// An absent kind is the expected one; another is refused.
pub fn check_kind(value: &mut Value, expected: &GroupVersionKind) -> Result<(), Status> {
    let Some(object) = value.as_object_mut() else {
        return Err(Status::bad_request("the request body is not an object"));
    };
    let text = |name: &str| {
        object
            .get(name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let (mut api_version, kind) = (text("apiVersion"), text("kind"));
    if api_version.starts_with('/') && api_version[1..] == expected.version && expected.group.is_empty() {
        api_version.remove(0);
    }
    let want = expected.api_version();
    if !(kind.is_empty() || kind == expected.kind) || !(api_version.is_empty() || api_version == want) {
        let known = GroupVersion::parse(&api_version).is_some_and(|gv| {
            types::of_kind(&GroupVersionKind {
                group: gv.group,
                version: gv.version,
                kind: kind.clone().into(),
            })
            .is_some()
        });
        if !known && !kind.is_empty() {
            return Err(Status::bad_request(format!(
                "{kind} in version {:?} cannot be handled as a {}: \
                 no kind {kind:?} is registered for version {:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\"",
                api_version
                    .rsplit('/')
                    .next()
                    .filter(|version| !version.is_empty())
                    .unwrap_or(&expected.version),
                expected.kind,
                if api_version.is_empty() {
                    &want
                } else {
                    &api_version
                }
            )));
        }
        if !api_version.is_empty() {
            require_version(&api_version, &want)?;
        }
        return Err(Status::bad_request(format!(
            "{kind} in version {:?} cannot be handled as a {}: converting ({}.{kind}) to ({}.{}): unknown conversion",
            expected.version,
            expected.kind,
            expected.version,
            if expected.group.is_empty() {
                "core"
            } else {
                &expected.group
            },
            expected.kind
        )));
    }
    object.insert("apiVersion".to_owned(), want.into());
    object.insert("kind".to_owned(), expected.kind.as_ref().into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_missing_kind_is_filled_in() {
        let gvk = GroupVersionKind::new("apps", "v1", "Deployment");
        let mut value = json!({"metadata": {}});
        check_kind(&mut value, &gvk).unwrap();
        assert_eq!(value["apiVersion"], "apps/v1");
        assert_eq!(value["kind"], "Deployment");
    }

    #[test]
    fn another_kind_is_refused() {
        let gvk = GroupVersionKind::new("", "v1", "Service");
        for (value, text) in [
            (
                json!({"apiVersion": "v1", "kind": "Nope"}),
                "no kind \"Nope\" is registered for version \"v1\"",
            ),
            (
                json!({"apiVersion": "v1", "kind": "Pod"}),
                "Pod in version \"v1\" cannot be handled as a Service",
            ),
            (
                json!({"apiVersion": "apps/v1", "kind": "Deployment"}),
                "the API version in the data (apps/v1)",
            ),
            (json!([]), "not an object"),
        ] {
            let error = check_kind(&mut value.clone(), &gvk).unwrap_err();
            assert!(error.message.contains(text), "{}", error.message);
        }
    }

    #[test]
    fn custom_resource_must_state_its_type() {
        let gvk = GroupVersionKind::new("a.example", "v1", "A");
        for (value, text) in [
            (
                json!({"apiVersion": "a.example/v1"}),
                "(must be of type A): Object 'Kind' is missing",
            ),
            (json!({"kind": "A"}), "the API version in the data ()"),
        ] {
            let error =
                require_type(&value, value.to_string().as_bytes(), &gvk, Strictness::Warn).unwrap_err();
            assert!(error.message.contains(text), "{}", error.message);
            assert!(check_custom_type(&value, &gvk).is_err(), "after a patch");
        }
    }
}
