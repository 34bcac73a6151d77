//! `meta.v1.DeleteOptions`, from the body or the query.

use keelson_machinery::{FieldErrors, GroupKind, Path, Status, Value};
use keelson_schema::{decode, protobuf, types, yaml};
use serde_json::json;

use super::decode::read_body;
use crate::request::context::Context;
use crate::wire::negotiate::{Encoding, body_encoding};

pub(crate) const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const KIND: GroupKind = GroupKind::new("meta.k8s.io", "DeleteOptions");

/// How deletion propagates to dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// The options, parsed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeleteOptions {
    pub grace_s: Option<i64>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub propagation: Option<Propagation>,
    /// The deprecated `orphanDependents`.
    pub orphan: Option<bool>,
    pub dry_run: bool,
    /// Without unknown fields, for admission.
    pub value: Value,
}

impl DeleteOptions {
    /// Reads the body, or the query where there is none.
    pub async fn read(context: &mut Context) -> Result<Self, Status> {
        let encoding = body_encoding(&context.parts.headers);
        let body = read_body(context).await?;
        decode::check_object_count(&body)?;
        let mut value = if body.is_empty() {
            from_query(context)?
        } else {
            let refuse = |why: String| Status::bad_request(why);
            match encoding? {
                Encoding::Protobuf => from_protobuf(&body)?,
                Encoding::Yaml => yaml::to_value(&body).map_err(|e| refuse(e.to_string()))?,
                Encoding::Json => decode::untyped(&body)
                    .map_err(|e| refuse(format!("couldn't get version/kind; json parse error: {e}")))?,
            }
        };
        // Some clients serialize absent options as `null`.
        if value.is_null() {
            value = json!({});
        }
        // A mistyped precondition or `dryRun` must not be read as absent.
        decode::normalize(&mut value, definition()?).map_err(Status::bad_request)?;
        let mut options = Self::parse(value)?;
        options.dry_run |= context.dry_run()?;
        Ok(options)
    }

    /// # Errors
    /// 400 or 422 with upstream's texts.
    pub fn parse(value: Value) -> Result<Self, Status> {
        let mut errors = FieldErrors::default();
        let kind = value["kind"].as_str().unwrap_or("DeleteOptions");
        if !kind.is_empty() && kind != "DeleteOptions" {
            return Err(Status::bad_request(format!(
                "decoded object cannot be converted to DeleteOptions: {kind}"
            )));
        }
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let propagation = match value["propagationPolicy"].as_str() {
            None => None,
            Some("Orphan") => Some(Propagation::Orphan),
            Some("Background") => Some(Propagation::Background),
            Some("Foreground") => Some(Propagation::Foreground),
            Some(other) => {
                errors.not_supported(
                    &Path::new("propagationPolicy"),
                    other,
                    &["Foreground", "Background", "Orphan", "nil"],
                );
                None
            }
        };
        let orphan = value["orphanDependents"].as_bool();
        if orphan.is_some() && value["propagationPolicy"].is_string() {
            errors.invalid(
                &Path::new("propagationPolicy"),
                value["propagationPolicy"].clone(),
                "orphanDependents and deletionPropagation cannot be both set",
            );
        }
        let dry_runs: Vec<&str> = value["dryRun"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        if dry_runs.iter().any(|value| *value != "All") {
            errors.not_supported(&Path::new("dryRun"), dry_runs.clone(), &["All"]);
        }
        for field in [
            "propagationPolicy",
            "orphanDependents",
            "gracePeriodSeconds",
            "preconditions",
        ] {
            if value[IGNORE_READ_ERRORS] == true && !value[field].is_null() {
                let why = format!("cannot be set together with .{field}");
                errors.extend(ignoring_read_errors_is_invalid(&why));
            }
        }
        if !errors.is_empty() {
            return Err(Status::invalid(&KIND, "", &errors));
        }
        Ok(Self {
            grace_s: value["gracePeriodSeconds"].as_i64(),
            uid: text(&value["preconditions"]["uid"]),
            resource_version: text(&value["preconditions"]["resourceVersion"]),
            propagation,
            orphan,
            dry_run: !dry_runs.is_empty(),
            value,
        })
    }

    /// Whether the request is for the removal of an unreadable object.
    pub(crate) fn ignores_read_errors(&self) -> bool {
        self.value[IGNORE_READ_ERRORS] == true
    }
}

/// 422 for a request that may not have that option.
pub(super) fn refuse_ignoring_read_errors(why: &str) -> Status {
    Status::invalid(&KIND, "", &ignoring_read_errors_is_invalid(why))
}

pub(super) fn ignoring_read_errors_is_invalid(why: &str) -> FieldErrors {
    let mut errors = FieldErrors::default();
    errors.invalid(&Path::new(IGNORE_READ_ERRORS), true, why);
    errors
}

/// Clients frame the options under the group and version of whatever they delete.
fn from_protobuf(body: &[u8]) -> Result<Value, Status> {
    let refuse = |error: protobuf::Error| Status::bad_request(error.to_string());
    let (_, raw) = protobuf::unframe(body).map_err(refuse)?;

    protobuf::decode_as(raw, definition()?).map_err(refuse)
}

fn from_query(context: &Context) -> Result<Value, Status> {
    let mut value = json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"});
    if let Some(grace) = context.query.get("gracePeriodSeconds") {
        let grace: i64 = grace.parse().map_err(|_| {
            Status::bad_request(format!("strconv.ParseInt: parsing {grace:?}: invalid syntax"))
        })?;
        value["gracePeriodSeconds"] = grace.into();
    }
    if let Some(policy) = context.query.get("propagationPolicy") {
        value["propagationPolicy"] = policy.into();
    }
    for field in ["uid", "resourceVersion"] {
        if let Some(wanted) = context.query.get(field).filter(|wanted| !wanted.is_empty()) {
            value["preconditions"][field] = wanted.into();
        }
    }
    let dry_runs: Vec<&str> = context
        .query
        .all("dryRun")
        .filter(|value| !value.is_empty())
        .collect();
    if !dry_runs.is_empty() {
        value["dryRun"] = dry_runs.into();
    }
    for field in ["orphanDependents", IGNORE_READ_ERRORS] {
        if let Some(flag) = context.query.flag(field) {
            value[field] = flag.into();
        }
    }
    Ok(value)
}

fn definition() -> Result<&'static types::TypeDef, Status> {
    types::of("", "v1", "DeleteOptions").ok_or_else(|| Status::internal("DeleteOptions has no definition"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_and_checked() {
        let options = DeleteOptions::parse(json!({
            "gracePeriodSeconds": 0, "propagationPolicy": "Foreground", "preconditions": {"uid": "u"},
            "dryRun": ["All"],
        }))
        .unwrap();
        assert_eq!(options.grace_s, Some(0));
        assert_eq!(options.propagation, Some(Propagation::Foreground));
        assert_eq!(options.uid.as_deref(), Some("u"));
        assert!(options.dry_run);
        for bad in [
            json!({"propagationPolicy": "Nope"}),
            json!({"dryRun": ["Some"]}),
            json!({"propagationPolicy": "Orphan", "orphanDependents": true}),
            json!({"kind": "Pod"}),
        ] {
            assert!(DeleteOptions::parse(bad.clone()).is_err(), "{bad}");
        }
    }

    #[test]
    fn empty_preconditions_and_policies_are_not_absent() {
        let options =
            DeleteOptions::parse(json!({"preconditions": {"uid": "", "resourceVersion": ""}})).unwrap();
        assert_eq!(options.uid.as_deref(), Some(""));
        assert_eq!(options.resource_version.as_deref(), Some(""));
        assert!(DeleteOptions::parse(json!({"propagationPolicy": ""})).is_err());
    }
}
