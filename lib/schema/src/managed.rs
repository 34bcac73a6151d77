//! Field ownership: `managedFields` on every write, and server-side apply (KEP-555).
//!
//! Every write other than apply takes the fields it changes from whoever had them; apply takes the fields of its
//! configuration, refuses to change what another owns unless forced, and removes what it gave up and nobody else
//! owns. Values are taken apart as their definition says: lists as atoms, sets or maps by key, maps and structs
//! field by field unless atomic.
//!
//! Sets are kept as written. Where versions of a kind have other fields than each other, what an owner wrote in another
//! version is compared and pruned in that one ([`Versions`]).

mod compare;
mod element;
mod entries;
mod fields;
mod last_applied;
pub mod packed;
pub mod scale;
mod set;
mod typed;
mod unchanged;
mod versions;

use std::borrow::Cow;
use std::collections::BTreeMap;

use keelson_machinery::{Status, excerpt, meta};
use serde_json::{Value, json};

use crate::decode;
use crate::types::TypeDef;
use entries::Entry;
use fields::Fields;
use set::Set;
use typed::Type;
pub use unchanged::is_unchanged_by;
use versions::Changes;
pub use versions::{Known, Versions};

/// Owns what an object held when it is applied for the first time without known owners.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The conflicts that a refusal lists. The others are only counted.
const LISTED_CONFLICTS_MAX: usize = 1_000;

/// Fields that belong to the server or to the object's identity; nobody owns them.
const UNOWNED: &[&[&str]] = &[
    &["f:apiVersion"],
    &["f:kind"],
    &["f:metadata", "f:name"],
    &["f:metadata", "f:namespace"],
    &["f:metadata", "f:creationTimestamp"],
    &["f:metadata", "f:selfLink"],
    &["f:metadata", "f:uid"],
    &["f:metadata", "f:clusterName"],
    &["f:metadata", "f:generation"],
    &["f:metadata", "f:managedFields"],
    &["f:metadata", "f:resourceVersion"],
];

/// Notes who owns what after a write other than apply.
///
/// `old` is `None` for a create. `now` is the server's time in RFC 3339. What the request says of `managedFields` is
/// taken where it is well-formed (clients may rewrite it, or reset it with `[]` or `[{}]`), except on subresources.
pub fn update<'a>(
    old: Option<&Value>,
    new: &mut Value,
    def: impl Into<Known<'a>>,
    manager: &str,
    subresource: &str,
    now: &str,
) {
    update_packed(old, new, def.into(), manager, subresource, now);
    packed::unpack(new);
}

/// As [`update`], and leaves `new` [packed]. Both objects may be packed already.
pub fn update_packed(
    old: Option<&Value>,
    new: &mut Value,
    known: Known<'_>,
    manager: &str,
    subresource: &str,
    now: &str,
) {
    let live = &*old.map_or_else(|| Cow::Owned(blank(known.def)), Cow::Borrowed);
    let reset = subresource.is_empty() && entries::is_reset(new);
    let mut owners = match reset || !subresource.is_empty() || !entries::name_their_format(new) {
        true => Vec::new(),
        false => entries::read(new),
    };
    if owners.is_empty() && !reset {
        owners = entries::read(live);
    }
    meta::set(new, "managedFields", Value::Null);
    // Objects whose owners are unknown stay so until they are applied.
    if old.is_some() && owners.is_empty() {
        return;
    }
    let writer = Entry::new(manager, false, meta::api_version(new), subresource);
    let owners = took(live, new, known, owners, writer, now);
    entries::write(new, owners);
}

/// The owners after `writer` changed `live` to `new` by a write other than apply.
fn took(
    live: &Value,
    new: &Value,
    known: Known<'_>,
    mut owners: Vec<Entry>,
    mut writer: Entry,
    now: &str,
) -> Vec<Entry> {
    known.forget_retired(&mut owners, new);
    // A schema changes while its objects exist. A built-in kind does so rarely, and its next apply catches up.
    if known.def.custom.is_some() {
        known.fit_to_schema(&mut owners);
    }
    let mut changes = Changes::between(live, new, known, &owners);
    changes.ignore(|fields| unreset(fields, known.def, &writer.subresource));
    for owner in &mut owners {
        changes.take_from(owner);
    }
    writer.fields = changes.own.taken.into();
    strip(&mut writer.fields);

    if !writer.fields.is_empty() {
        now.clone_into(&mut writer.time);
        match owners.iter_mut().find(|owner| owner.is_same(&writer)) {
            Some(owner) => {
                owner.fields.add(&writer.fields);
                owner.time = writer.time;
            }
            None => owners.push(writer),
        }
    }
    owners.retain(|owner| !owner.fields.is_empty());
    entries::cap(&mut owners);
    owners
}

/// What a new object is compared with. Nobody owns the structs that a built-in kind always has.
fn blank(def: &TypeDef) -> Value {
    let mut object = json!({});
    if def.custom.is_none() {
        decode::complete(&mut object, def);
    }
    object
}

fn strip(fields: &mut Fields) {
    let owns_metadata = fields.at(&["f:metadata"]).is_some_and(|metadata| metadata.member);
    if !fields.member && !owns_metadata && UNOWNED.iter().all(|path| fields.at(path).is_none()) {
        return;
    }
    let fields = fields.edit();
    for path in UNOWNED {
        fields.remove_tree(path);
    }
    fields.remove_member(&["f:metadata"]);
    fields.member = false;
}

/// Drops the fields the endpoint does not write: status on the object, spec on its status.
fn unreset(fields: &mut Set, def: &TypeDef, subresource: &str) {
    match subresource {
        "" if def.has_status() => fields.remove_tree(&["f:status"]),
        "status" => fields.remove_tree(&["f:spec"]),
        _ => {}
    }
    let more: &[&[&str]] = match (def.go_name(), subresource) {
        (_, "status") if def.custom.is_some() => &[&["f:metadata"]],
        _ if def.custom.is_some() => &[],
        ("CertificateSigningRequest", "") => &[&["f:spec"]],
        ("CertificateSigningRequest", "status") => &[&["f:status", "f:conditions"]],
        ("CertificateSigningRequest", "approval") => &[&["f:spec"], &["f:status", "f:certificate"]],
        ("Deployment", "status") => &[&["f:metadata", "f:labels"]],
        ("Pod", "status") => &[
            &["f:metadata", "f:ownerReferences"],
            &["f:metadata", "f:deletionTimestamp"],
        ],
        ("Pod", "resize" | "ephemeralcontainers") | ("Namespace", "finalize") => &[&["f:status"]],
        (
            "APIService"
            | "FlowSchema"
            | "ResourceClaim"
            | "ServiceCIDR"
            | "PriorityLevelConfiguration"
            | "ValidatingAdmissionPolicy"
            | "VolumeAttachment"
            | "DeviceTaintRule"
            | "PodCertificateRequest"
            | "StorageVersionMigration",
            "status",
        ) => &[&["f:metadata"]],
        _ => &[],
    };
    more.iter().for_each(|path| fields.remove_tree(path));
}

/// What server-side apply is asked to do.
#[derive(Clone, Copy)]
struct Apply<'a> {
    manager: &'a str,
    /// Takes fields from others instead of refusing.
    force: bool,
    subresource: &'a str,
    /// The server's time in RFC 3339.
    now: &'a str,
    /// The part of the configuration that is merged, if the rest is known to change nothing.
    changes: Option<&'a Value>,
}

/// Applies a configuration to the live object (`None` creates); the result is fitted to its definition.
///
/// # Errors
/// 409 with one cause per field another manager owns; 400 and 500 with upstream's texts for a configuration that does
/// not fit the definition.
pub fn apply<'a>(
    live: Option<&Value>,
    applied: &Value,
    def: impl Into<Known<'a>>,
    manager: &str,
    force: bool,
    subresource: &str,
    now: &str,
) -> Result<Value, Status> {
    let mut result = apply_packed(live, applied, def.into(), manager, force, subresource, now)?;
    packed::unpack(&mut result);
    Ok(result)
}

/// As [`apply`], with a [packed] result. The live object may be packed already.
///
/// # Errors
/// As [`apply`].
pub fn apply_packed(
    live: Option<&Value>,
    applied: &Value,
    known: Known<'_>,
    manager: &str,
    force: bool,
    subresource: &str,
    now: &str,
) -> Result<Value, Status> {
    let request = Apply {
        manager,
        force,
        subresource,
        now,
        changes: None,
    };
    let config = configuration(applied)?;
    let fields = owned_fields(&config, applied, known.def, subresource)?;
    let live_object = &*live.map_or_else(|| Cow::Owned(blank(known.def)), Cow::Borrowed);
    let mut owners = entries::read(live_object);
    if owners.is_empty() && live.is_some() {
        let writer = Entry::new(BEFORE_FIRST_APPLY, false, meta::api_version(applied), subresource);
        let mut bare = live_object.clone();
        meta::set(&mut bare, "managedFields", Value::Null);
        owners = took(&blank(known.def), &bare, known, owners, writer, now);
    }
    merged(live_object, &config, known, owners, fields, &request)
}

/// As [`apply_packed`] without a subresource, where all of `applied` outside `changes` [changes nothing](is_unchanged_by).
/// `live` may lack the fields that `changes` does not name.
///
/// Returns `None` if the whole object is needed: it has no owners yet, or the manager gives up a field.
///
/// # Errors
/// As [`apply`].
pub fn apply_changes(
    live: &Value,
    applied: &Value,
    changes: &Value,
    def: &TypeDef,
    manager: &str,
    force: bool,
    now: &str,
) -> Result<Option<Value>, Status> {
    let request = Apply {
        manager,
        force,
        subresource: "",
        now,
        changes: Some(changes),
    };
    let config = configuration(applied)?;
    let fields = owned_fields(&config, applied, def, "")?;
    let (owners, writer) = (entries::read(live), Entry::new(manager, true, "", ""));
    let gives_up = |owner: &Entry| owner.is_same(&writer) && !owner.fields.is_within(&fields);
    if owners.is_empty() || owners.iter().any(gives_up) {
        return Ok(None);
    }
    merged(live, &config, def.into(), owners, fields, &request).map(Some)
}

/// Merges a configuration into an object as an apply does, without owners: for mutating policies, whose changes nobody
/// manages.
///
/// # Errors
/// The configuration does not fit the definition, or has maps or lists that it would replace as a whole.
pub fn merge(live: &Value, config: &Value, def: &TypeDef) -> Result<Value, String> {
    let of = Type::Struct(def);
    typed::fields_of(config, of)
        .map_err(|why| format!("failed to convert patch object to typed object: {why}"))?;
    let mut atomics = Vec::new();
    typed::atomics(config, of, "", &mut atomics);
    match atomics.is_empty() {
        true => Ok(typed::merge(live, config, of)),
        false => Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
            atomics.join(", ")
        )),
    }
}

/// The configuration without what only the server writes.
fn configuration(applied: &Value) -> Result<Cow<'_, Value>, Status> {
    let managed = meta::field(applied, "managedFields");
    if managed.as_array().is_some_and(|entries| !entries.is_empty()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let mut config = Cow::Borrowed(applied);
    if applied["metadata"].get("managedFields").is_some() {
        meta::set(config.to_mut(), "managedFields", Value::Null);
    }
    Ok(config)
}

fn kind_of(object: &Value) -> String {
    let version = meta::api_version(object);
    let slash = if version.contains('/') { "" } else { "/" };
    format!("{slash}{version}, Kind={}", meta::kind(object))
}

/// An object as upstream's apply errors name it.
fn describe(object: &Value) -> String {
    format!(
        "{}/{}; {}",
        meta::namespace(object),
        meta::name(object),
        kind_of(object)
    )
}

fn unconvertible(config: &Value, why: &str) -> Status {
    let (object, kind) = (describe(config), kind_of(config));
    let stage = if why.starts_with("illegal base64") {
        "error decoding from json: "
    } else {
        ""
    };
    let message = format!(
        "failed to convert new object ({object}) to proper version: \
         unable to convert unstructured object to {kind}: {stage}{why}"
    );
    Status::new(500, "", message, Value::Null)
}

fn owned_fields(config: &Value, applied: &Value, def: &TypeDef, subresource: &str) -> Result<Fields, Status> {
    let mut fields = typed::fields_of(config, Type::Struct(def)).map_err(|why| {
        let message = format!(
            "failed to create typed patch object ({}): {why}",
            describe(applied)
        );
        Status::new(500, "", message, Value::Null)
    })?;
    unreset(&mut fields, def, subresource);
    let mut fields = fields.into();
    strip(&mut fields);
    Ok(fields)
}

fn merged(
    live: &Value,
    config: &Value,
    known: Known<'_>,
    mut owners: Vec<Entry>,
    fields: Fields,
    request: &Apply<'_>,
) -> Result<Value, Status> {
    let def = known.def;
    let of = Type::Struct(def);
    known.forget_retired(&mut owners, config);
    known.fit_to_schema(&mut owners);
    let mut writer = Entry::new(
        request.manager,
        true,
        meta::api_version(config),
        request.subresource,
    );
    let last = owners
        .iter()
        .position(|owner| owner.is_same(&writer))
        .map(|at| owners.remove(at));
    writer.fields = fields;
    let mut whole = typed::merge(live, request.changes.unwrap_or(config), of);
    if whole.get("metadata").is_some() {
        meta::set(&mut whole, "managedFields", Value::Null);
    }
    let mut result = match &last {
        // Where nothing is given up nothing is to be removed.
        Some(last) if known.is_other(&last.api_version, &whole) || !last.fields.is_within(&writer.fields) => {
            // With the name, which nobody owns: it is what keeps the metadata when nothing else of it is applied.
            let own = typed::fields_of(config, of).unwrap_or_default();
            let mut claimed = BTreeMap::from([(meta::api_version(&whole), own)]);
            for owner in &owners {
                let version = known.version_of(owner, &whole);
                claimed.entry(version).or_default().add(&owner.fields);
            }
            let pruned = pruned(&whole, last, &claimed, known);
            match def.custom {
                // Pruning also removes an object that it empties, even if the configuration asks for an empty one.
                Some(_) => typed::merge(&pruned, config, of),
                None => pruned,
            }
        }
        _ => whole,
    };

    let mut changes = Changes::between(live, &result, known, &owners);
    changes.ignore(|fields| unreset(fields, def, request.subresource));
    let mut conflicts = conflicts(&owners, &changes);
    if request.manager == last_applied::MANAGER && !request.force && !conflicts.is_empty() {
        last_applied::excuse(&mut conflicts, live, def);
    }
    if !request.force && !conflicts.is_empty() {
        return Err(refusal(&conflicts));
    }
    for owner in &mut owners {
        changes.take_from(owner);
    }
    writer.time = match same_but_for_owners(live, &result) {
        true => last.map(|last| last.time).unwrap_or_default(),
        false => request.now.to_owned(),
    };
    // Ownership is decided on the values as they were sent, so `0.5` conflicts with `500m`.
    decode::fit_update(&mut result, Some(live), def)
        .map_err(|why| unconvertible(config, &why.to_string()))?;

    if writer.api_version.is_empty() {
        meta::api_version(&result).clone_into(&mut writer.api_version);
    }
    owners.push(writer);
    owners.retain(|owner| !owner.fields.is_empty());
    restore_creation_time(&mut result, live);
    if request.manager == last_applied::MANAGER {
        last_applied::refresh(&mut result, config);
    }
    entries::write(&mut result, owners);
    Ok(result)
}

/// An applied `creationTimestamp`, even a null one, renews the manager's time but is not stored.
fn restore_creation_time(result: &mut Value, live: &Value) {
    let stored = meta::field(live, "creationTimestamp");
    if meta::field(result, "creationTimestamp") != stored {
        meta::set(result, "creationTimestamp", stored.clone());
    }
}

/// Compares objects without what they say of their owners, and without a copy of either.
pub fn same_but_for_owners(object: &Value, other: &Value) -> bool {
    fn but<'a>(value: &'a Value, left_out: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        let fields = value.as_object().into_iter().flatten();
        fields.filter(move |(name, _)| *name != left_out)
    }
    but(object, "metadata").eq(but(other, "metadata"))
        && but(&object["metadata"], "managedFields").eq(but(&other["metadata"], "managedFields"))
}

/// Removes what was applied last time, is not applied now, and no other manager owns; `claimed` by version.
fn pruned(whole: &Value, last: &Entry, claimed: &BTreeMap<&str, Set>, known: Known<'_>) -> Value {
    fn fields(value: &Value, of: Type<'_>) -> Set {
        typed::with_named_fields(&typed::stored_fields(value, of), of)
    }
    let version = known.version_of(last, whole);
    let (then, of) = known.shown(whole, version);
    let last = typed::with_named_fields(&last.fields, of);
    // Without all of the last configuration; then with what managers still own; then with what was never its own.
    let mut left = typed::without(&then, &last, of);
    known.keep_emptied(&mut left, &then);
    // The applier's version goes first: a field can come back only after the list item that holds it.
    let others = claimed.iter().filter(|(other, _)| **other != version);
    for (version, claimed) in claimed.iter().filter(|(own, _)| **own == version).chain(others) {
        let ((all, of), (bare, _)) = (known.shown(whole, version), known.shown(&left, version));
        let kept = fields(&bare, of).union(&typed::with_named_fields(claimed, of));
        left = typed::without(&all, &fields(&all, of).difference(&kept), of);
        known.keep_emptied(&mut left, &all);
    }
    let (left, _) = known.shown(&left, version);
    let gone = fields(&then, of)
        .difference(&fields(&left, of))
        .intersection(&last);
    let pruned = typed::without(&then, &gone, of);
    known.shown(&pruned, meta::api_version(whole)).0.into_owned()
}

/// The owners whose fields would change, with those fields.
fn conflicts<'a>(owners: &'a [Entry], changes: &Changes) -> Vec<(&'a Entry, Set)> {
    let mut found: Vec<(&Entry, Set)> = owners
        .iter()
        .map(|owner| (owner, changes.of(owner).taken.intersection(&owner.fields)))
        .filter(|(_, fields)| !fields.is_empty())
        .collect();
    found.sort_by_cached_key(|(owner, _)| owner.printed());
    found
}

fn refusal(conflicts: &[(&Entry, Set)]) -> Status {
    let (mut causes, mut count) = (Vec::new(), 0);
    let mut listed: Vec<(String, Vec<String>)> = Vec::new();
    for (owner, fields) in conflicts {
        let printed = owner.printed();
        let mut paths = Vec::new();
        fields.each_path(&mut |path| {
            count += 1;
            if count <= LISTED_CONFLICTS_MAX {
                paths.push(excerpt::of(path));
            }
        });
        if paths.is_empty() {
            continue;
        }
        for path in &paths {
            causes.push(json!({
                "reason": "FieldManagerConflict",
                "message": format!("conflict with {printed}"),
                "field": path,
            }));
        }
        listed.push((printed, paths));
    }
    let message = match listed.as_slice() {
        [(owner, paths)] if paths.len() == 1 => {
            format!(
                "Apply failed with 1 conflict: conflict with {owner}: {}",
                paths[0]
            )
        }
        many => {
            let lines = many.iter().flat_map(|(owner, paths)| {
                let head = format!("conflicts with {owner}:");
                std::iter::once(head).chain(paths.iter().map(|path| format!("- {path}")))
            });
            let mut lines: Vec<String> = lines.collect();
            if count > LISTED_CONFLICTS_MAX {
                lines.push(format!(
                    "only the first {LISTED_CONFLICTS_MAX} conflicts are listed"
                ));
            }
            format!("Apply failed with {count} conflicts: {}", lines.join("\n"))
        }
    };
    Status::new(409, "Conflict", message, json!({"causes": causes}))
}

#[cfg(test)]
mod tests;
