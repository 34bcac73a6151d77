//! PATCH in its four forms.

use bytes::Bytes;
use keelson_machinery::{FieldErrors, GroupKind, GroupVersionKind, Path, Status, Value, go, meta};
use keelson_schema::decode::{self as schema_decode, Strictness};
use keelson_schema::managed::packed;
use keelson_schema::{json, long_numbers, patch, yaml};
use serde_json::json;

use super::decode::{check_custom_type, check_kind, read_body, strictness};
use super::unchanged_spec::{self, Stop};
use super::update::{Change, Managed, respond};
use super::{Target, applied_nulls, create, owners, rules};
use crate::handlers::Api;
use crate::registry::fixed_spec::FixedSpec;
use crate::registry::transaction::Transaction;
use crate::request::context::Context;
use crate::wire::Response;

/// A patch's form, by its content type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Json,
    Merge,
    Strategic,
    Apply,
}

/// Patch types for custom resources. Their schemas have no keys for a strategic merge.
const ACCEPTED_BY_CUSTOM: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

impl Form {
    fn of(content_type: &str, is_custom: bool) -> Result<Self, Status> {
        match content_type.split(';').next().unwrap_or_default().trim() {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" if !is_custom => Ok(Self::Strategic),
            "application/apply-patch+yaml" | "application/apply-patch+json" => Ok(Self::Apply),
            _ if is_custom => Err(Status::unsupported_media_type(ACCEPTED_BY_CUSTOM)),
            // For built-in kinds upstream's router rejects this without listing the accepted types.
            _ => Err(Status::new(
                415,
                "UnsupportedMediaType",
                "415: Unsupported Media Type",
                json!({}),
            )),
        }
    }
}

/// A parsed patch, applied again after each conflict.
struct Patch {
    form: Form,
    /// Of applies: the object applied; of others the patch itself.
    body: Value,
    /// The body as sent, for refusals that show it.
    text: Bytes,
    /// Keys given twice, as a strict decoder names them.
    duplicates: Vec<String>,
    strictness: Strictness,
    force: bool,
    /// Whether `body` has marked numbers, which may end up in fields of any type.
    has_long_numbers: bool,
}

impl Patch {
    /// Whether it is worth trying on an abridged pod.
    fn may_keep_spec(&self, target: &Target) -> bool {
        let is_beside_spec = |key: &String| matches!(&**key, "apiVersion" | "kind" | "metadata" | "status");
        match (self.form, &*target.subresource) {
            (Form::Merge | Form::Strategic, "" | "status") => self
                .body
                .as_object()
                .is_some_and(|body| body.keys().all(is_beside_spec)),
            (Form::Apply, "") => true,
            _ => false,
        }
    }
}

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let mut patch = read(context, target).await?;
    target.expect_stored().await;
    let dry_run = context.dry_run()?;
    let served = &target.served;
    let mut transaction = unchanged_spec::begin(api, target, patch.may_keep_spec(target));
    loop {
        transaction.set_needs_owners(patch.form == Form::Apply);
        unchanged_spec::attach(context, &transaction);
        // A rounded number would conflict with the owner of the stored one.
        if let Some(current) = transaction.current().filter(|_| patch.form == Form::Apply) {
            long_numbers::keep(&mut patch.body, &current.value, &served.def);
        }
        let decided = match transaction.current() {
            None if patch.form == Form::Apply && target.subresource.is_empty() => {
                if !transaction.reconsider().await? {
                    match Box::pin(create_applied(api, context, target, &patch)).await {
                        // Another request created it first: apply to that object.
                        Err(status) if status.reason == "AlreadyExists" => {
                            transaction = Transaction::begin(api, &served.hub, target.key());
                            transaction.reconsider().await?;
                        }
                        outcome => return outcome,
                    }
                }
                continue;
            }
            None => Err(target.not_found().into()),
            Some(current) => match patched(api, context, target, &current.value, &patch).await {
                Err(stop) => Err(stop),
                Ok(new) => {
                    let change = Change {
                        target,
                        managed: match patch.form {
                            Form::Apply => Managed::Done,
                            _ => Managed::Update,
                        },
                        dry_run,
                        admitted: false,
                    };
                    change.try_decide(api, context, current, new).await
                }
            },
        };
        match decided {
            Ok(decided) => {
                if let Some(done) = transaction.commit_reserved(decided).await? {
                    return respond(target, &done);
                }
            }
            Err(Stop::NeedsWholeSpec) if transaction.parse_whole_spec() => {}
            Err(stop) => {
                if !transaction.reconsider().await? {
                    return Err(stop.into_status());
                }
            }
        }
    }
}

async fn read(context: &mut Context, target: &Target) -> Result<Patch, Status> {
    let form = Form::of(context.header("content-type"), target.served.def.custom.is_some())?;
    let strictness = strictness(context)?;
    let text: Bytes = read_body(context).await?;
    // An apply may repeat a larger stored object.
    if form != Form::Apply && target.served.def.custom.is_none() {
        schema_decode::check_object_count(&text)?;
    }
    let (mut body, mut duplicates) = match form {
        Form::Apply => yaml::to_value_noting_duplicates(&text)
            .map_err(|error| Status::bad_request(format!("error decoding YAML: {error}")))?,
        _ => schema_decode::untyped_noting_duplicates(&text).map_err(|error| match form {
            Form::Strategic => Status::bad_request(error),
            _ => Status::bad_request(format!("error decoding patch: {error}")),
        })?,
    };
    match form {
        Form::Apply => {
            if !duplicates.is_empty() {
                duplicates = yaml::repeated_keys(&text);
            }
            check_applied(&mut body, &target.served.gvk)?;
        }
        Form::Json => {
            duplicates.extend(unknown_keys(&body));
            duplicates.sort_by_key(|error| operation_index(error));
            duplicates
                .iter_mut()
                .for_each(|one| one.insert_str(0, "json patch "));
        }
        Form::Merge | Form::Strategic => {}
    }
    let marked = match form {
        // Upstream rounds the numbers of the other forms too.
        Form::Json | Form::Merge => long_numbers::marked_patch(&text, &target.served.def),
        Form::Strategic | Form::Apply => None,
    };
    Ok(Patch {
        form,
        has_long_numbers: marked.is_some(),
        body: marked.unwrap_or(body),
        text,
        duplicates,
        strictness,
        force: context.query.flag("force").unwrap_or(false),
    })
}

/// What a strict decoder says against the keys of a JSON patch's operations.
fn unknown_keys(operations: &Value) -> impl Iterator<Item = String> {
    const ERRORS_MAX: usize = 100;
    let operations = operations.as_array().into_iter().flatten().enumerate();
    let keys = operations.flat_map(|(index, one)| {
        one.as_object()
            .into_iter()
            .flatten()
            .map(move |(key, _)| (index, key))
    });
    let unknown = keys.filter(|(_, key)| !["op", "path", "from", "value"].contains(&key.as_str()));
    unknown
        .take(ERRORS_MAX)
        .map(|(index, key)| format!("unknown field {:?}", format!("[{index}].{key}")))
}

/// The index of the operation that a strict error of a JSON patch names.
fn operation_index(error: &str) -> Option<usize> {
    error.split(['[', ']']).nth(1)?.parse().ok()
}

/// Validates an apply configuration before it is merged.
pub(crate) fn check_applied(value: &mut Value, expected: &GroupVersionKind) -> Result<(), Status> {
    let empty = |name: &str| value[name].as_str().unwrap_or_default().is_empty();
    if empty("apiVersion") || empty("kind") || check_kind(value, expected).is_err() {
        let version = meta::api_version(value);
        let slash = if version.contains('/') { "" } else { "/" };
        let kind = meta::kind(value);
        return Err(Status::bad_request(format!(
            "invalid object type: {slash}{version}, Kind={kind}"
        )));
    }
    if value["metadata"]
        .get("managedFields")
        .is_some_and(|fields| !fields.is_null())
    {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }

    Ok(())
}

/// The object after the patch, in the cached version, defaults filled in.
async fn patched(
    api: &Api,
    context: &mut Context,
    target: &Target,
    live: &Value,
    patch: &Patch,
) -> Result<Value, Stop> {
    let served = &target.served;
    if patch.form == Form::Apply {
        let mut new = match context.parts.extensions.get() {
            Some(spec) => unchanged_spec::apply(context, target, spec, live, &patch.body, patch.force)?,
            None => owners::applied(api, context, target, Some(live), &patch.body, patch.force).await?,
        };
        rules::check_identity(&mut new, target)?;
        note_applied_twice(context, patch)?;
        warn_of_pruned_fields(context, target, patch);
        applied_nulls::check(target, &patch.body, &new)?;
        served.kind.set_defaults(&mut new);
        return Ok(new);
    }
    let mut original = owners::in_request_version(target, live);
    if patch.form == Form::Json && may_read_owners(&patch.body) {
        packed::unpack(original.to_mut());
    }
    let merge = || match patch.form {
        Form::Json => patch::json_patch(&original, &patch.body),
        Form::Merge => patch::merge_patch(&original, &patch.body),
        Form::Strategic | Form::Apply => patch::strategic_merge(&original, &patch.body, &served.def),
    };
    let mut new = merge()?;
    let exact = patch.has_long_numbers.then(|| new.clone());
    if exact.is_some() {
        long_numbers::round_all(&mut new);
    }
    fit(context, target, &mut new, &original, patch, &merge)?;
    if let Some(exact) = exact {
        long_numbers::keep(&mut new, &exact, &served.def);
    }
    if served.def.custom.is_some() {
        check_custom_type(&new, &served.gvk)?;
    }
    check_kind(&mut new, &served.gvk)?;
    rules::check_identity(&mut new, target)?;
    if let Some(conversion) = &served.conversion {
        (conversion.to_hub)(&mut new);
    }
    served.kind.set_defaults(&mut new);
    Ok(new)
}

/// Whether an operation of a JSON patch names a place in or above `managedFields`.
fn may_read_owners(operations: &Value) -> bool {
    const OWNERS: &str = "/metadata/managedFields";
    let operations = operations.as_array().into_iter().flatten();
    let mut paths = operations
        .flat_map(|one| [&one["path"], &one["from"]])
        .filter_map(Value::as_str);
    paths.any(|path| !path.starts_with('/') || path.starts_with(OWNERS) || OWNERS.starts_with(path))
}

/// Fits the patched object to its definition. What a strict decoder says against it, or against the patch, is refused
/// or becomes warnings; `merge` makes the object once more where a refusal shows it.
fn fit(
    context: &mut Context,
    target: &Target,
    new: &mut Value,
    stored: &Value,
    patch: &Patch,
    merge: &dyn Fn() -> Result<Value, Status>,
) -> Result<(), Status> {
    let def = &*target.served.def;
    let shown = || match (patch.form, merge()) {
        (Form::Strategic, _) | (_, Err(_)) => go::plain(&patch.body),
        (_, Ok(mut merged)) => {
            packed::unpack(&mut merged);
            if let Some(spec) = context.parts.extensions.get::<FixedSpec>() {
                spec.expand(&mut merged);
            }
            String::from_utf8_lossy(&json::to_vec(&merged, def)).into_owned()
        }
    };
    let unknown = schema_decode::fit_update(new, Some(stored), def)
        .map_err(|why| refuse(&shown(), &why.to_string()))?;
    let only_patch = unknown.is_empty() && patch.form != Form::Strategic;
    let strict: Vec<String> = patch.duplicates.iter().cloned().chain(unknown).collect();
    match patch.strictness {
        Strictness::Strict if !strict.is_empty() => {
            let why = format!("strict decoding error: {}", strict.join(", "));
            let text = match only_patch {
                true => String::from_utf8_lossy(&patch.text).into_owned(),
                false => shown(),
            };
            return Err(refuse(&text, &why));
        }
        Strictness::Warn => strict.into_iter().for_each(|one| context.warn(one)),
        _ => {}
    }
    Ok(())
}

/// 422 for a patch whose result is no object of its kind.
fn refuse(shown: &str, why: &str) -> Status {
    let mut errors = FieldErrors::default();
    errors.invalid(&Path::new("patch"), shown, why);
    Status::invalid(&GroupKind::new("", ""), "", &errors)
}

/// Keys given twice in an applied configuration.
fn note_applied_twice(context: &mut Context, patch: &Patch) -> Result<(), Status> {
    match patch.strictness {
        Strictness::Strict if !patch.duplicates.is_empty() => {
            return Err(Status::bad_request(format!(
                "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  {}",
                patch.duplicates.join("\n  ")
            )));
        }
        Strictness::Warn => patch.duplicates.iter().for_each(|one| context.warn(one)),
        _ => {}
    }
    Ok(())
}

/// An apply refuses unknown fields, except in a custom resource's objects that declare no properties or lie below one that
/// preserves unknown fields. Upstream prunes those silently.
fn warn_of_pruned_fields(context: &mut Context, target: &Target, patch: &Patch) {
    let def = &target.served.def;
    if def.custom.is_some() && patch.strictness != Strictness::Ignore {
        let unknown = schema_decode::fit_noting_unknown(&mut patch.body.clone(), def);
        unknown.into_iter().flatten().for_each(|one| context.warn(one));
    }
}

/// Apply to a name that does not exist creates it.
async fn create_applied(
    api: &Api,
    context: &mut Context,
    target: &Target,
    patch: &Patch,
) -> Result<Response, Status> {
    if !meta::uid(&patch.body).is_empty() {
        return Err(Status::conflict(
            &target.served.group_resource(),
            &target.name,
            &format!(
                "uid mismatch: the provided object specified uid {}, and no existing object was found",
                meta::uid(&patch.body)
            ),
        ));
    }
    let mut new = owners::applied(api, context, target, None, &patch.body, patch.force).await?;
    rules::check_identity(&mut new, target)?;
    note_applied_twice(context, patch)?;
    warn_of_pruned_fields(context, target, patch);
    applied_nulls::check(target, &patch.body, &new)?;
    target.served.kind.set_defaults(&mut new);
    let done = create::store_new(api, context, target, new).await?;
    respond(target, &done)
}

/// For subresources of other kinds: one of the three plain patches on any value.
pub fn plain(
    context: &Context,
    target: &Target,
    original: &Value,
    body: &[u8],
    def: &keelson_schema::types::TypeDef,
) -> Result<Value, Status> {
    let form = Form::of(context.header("content-type"), target.served.def.custom.is_some())?;
    let body = match form {
        Form::Apply => yaml::to_value(body),
        _ => schema_decode::untyped(body),
    };
    let body = body.map_err(|error| Status::bad_request(format!("error decoding patch: {error}")))?;
    let merged = match form {
        Form::Json => patch::json_patch(original, &body),
        Form::Strategic => patch::strategic_merge(original, &body, def),
        Form::Merge | Form::Apply => patch::merge_patch(original, &body),
    }?;
    // Upstream blames only these two forms for a value of the wrong type.
    if matches!(form, Form::Json | Form::Merge)
        && let Err(why) = schema_decode::normalize(&mut merged.clone(), def)
    {
        return Err(refuse(
            &String::from_utf8_lossy(&json::to_vec_untyped(&merged)),
            &why,
        ));
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_patch_is_sent_as_is_refused_in_upstreams_words() {
        let strategic = "application/strategic-merge-patch+json";
        assert_eq!(Form::of(strategic, false), Ok(Form::Strategic));
        let refused = Form::of(strategic, true).unwrap_err();
        assert!(refused.message.ends_with(ACCEPTED_BY_CUSTOM), "{refused}");
        let refused = Form::of("application/json; charset=utf-8", false).unwrap_err();
        assert_eq!(
            (refused.code, &*refused.message),
            (415, "415: Unsupported Media Type")
        );
    }

    #[test]
    fn patches_are_shown_as_go_prints_maps() {
        let patch = json!({"spec": {"b": [1, "x"], "a": null}});
        assert_eq!(go::plain(&patch), "map[spec:map[a:<nil> b:[1 x]]]");
        let status = refuse("{}", "why");
        assert_eq!(
            (status.code, status.message.as_str()),
            (422, " \"\" is invalid: patch: Invalid value: \"{}\": why")
        );
    }
}
