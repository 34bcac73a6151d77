//! Decodes JSON, YAML or protobuf into the value that upstream would store.
//!
//! Each encoding is first read into a JSON value. `walk` then checks types, makes quantities and times canonical, drops
//! empty optional fields and adds those that Go always writes. `fieldValidation` decides whether unknown and duplicate
//! fields are errors, warnings or ignored.

pub(crate) mod bytes;
mod invalid;
mod prune;
pub(crate) mod size;
mod syntax;
mod text;
mod walk;

pub use size::check_object_count;
pub(crate) use text::lossy_utf8;
pub use walk::prune;
pub(crate) use walk::{fill, go_kind, is_empty, zero};

use keelson_machinery::Status;
use serde_json::Value;

use crate::types::{self, TypeDef};
use crate::{long_numbers, protobuf};
use invalid::Allowed;

/// What to do about unknown and duplicate fields: the `fieldValidation` parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    Ignore,
    Warn,
    Strict,
}

impl Strictness {
    /// Reads the parameter; "" is `Warn`, the server's default.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "Ignore" => Some(Self::Ignore),
            "" | "Warn" => Some(Self::Warn),
            "Strict" => Some(Self::Strict),
            _ => None,
        }
    }
}

/// An encoding of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }
}

/// Why a request body is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// A value does not fit its field, or there are too many objects. The stored object may excuse it.
    #[error(transparent)]
    Misfit(Status),
    /// The body cannot be parsed, or has unknown or duplicate fields.
    #[error(transparent)]
    Malformed(#[from] Status),
}

impl From<BodyError> for Status {
    fn from(error: BodyError) -> Self {
        let (BodyError::Misfit(status) | BodyError::Malformed(status)) = error;
        status
    }
}

/// Why a value does not fit its definition. The text is Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FitError(String);

/// A decoded object.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    pub value: Value,
    /// Texts for `Warning` headers; empty unless asked for.
    pub warnings: Vec<String>,
}

/// The Go type into which upstream first reads a body.
const TYPE_META: &str =
    r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
/// Upstream reports no more strict errors than this.
const STRICT_ERRORS_MAX: usize = 100;
/// Greatest depth of nesting, as serde_json's own limit.
pub const DEPTH_MAX: usize = 128;

/// Decodes a request body into an object of `def`. It may keep the invalid values of the `stored` object.
///
/// # Errors
/// As [`json`].
pub fn body(
    bytes: &[u8],
    encoding: Encoding,
    def: &TypeDef,
    strictness: Strictness,
    stored: Option<&Value>,
) -> Result<Decoded, BodyError> {
    match encoding {
        Encoding::Json => from_json(bytes, def, strictness, stored.into()),
        Encoding::Yaml => from_yaml(bytes, def, strictness, stored.into()),
        Encoding::Protobuf => from_protobuf(bytes, def, stored.into()),
    }
}

/// Decodes JSON text into an object of `def`.
///
/// # Errors
/// 400 with upstream's text: broken JSON, a value of the wrong type, or (strict) unknown and duplicate fields.
pub fn json(bytes: &[u8], def: &TypeDef, strictness: Strictness) -> Result<Decoded, Status> {
    Ok(from_json(bytes, def, strictness, Allowed::None)?)
}

fn from_json(
    bytes: &[u8],
    def: &TypeDef,
    strictness: Strictness,
    allowed: Allowed<'_>,
) -> Result<Decoded, BodyError> {
    let syntax = |why| {
        unreadable(
            bytes,
            def,
            &format!("couldn't get version/kind; json parse error: {why}"),
        )
    };
    if def.custom.is_some() {
        let (value, duplicates) = text::parse(bytes).map_err(syntax)?;
        return fitted(value, duplicates, def, strictness, allowed);
    }
    check_size(size::in_json(bytes), def, &allowed)?;
    let (mut value, mut strict) = text::parse_struct(bytes, &[]).map_err(syntax)?;
    if !value.is_object() {
        let found = walk::go_kind(&value);
        let why = format!("json: cannot unmarshal {found} into Go value of type {TYPE_META}");
        return Err(syntax(why).into());
    }
    let mut unknown = Vec::new();
    walk::fit(&mut value, def, allowed, &mut unknown)
        .map_err(|why| BodyError::Misfit(unhandled(&value, def, &why)))?;
    long_numbers::restore(&mut value, bytes, def);
    if !unknown.is_empty() && strictness != Strictness::Ignore {
        // The value has lost the order of its keys.
        strict = text::parse_struct(bytes, &unknown).map_err(syntax)?.1;
    }
    Ok(report(value, strict, def, strictness)?)
}

/// Decodes YAML text into an object of `def`, as kubectl's parser reads YAML 1.1.
///
/// # Errors
/// As [`json`].
pub fn yaml(bytes: &[u8], def: &TypeDef, strictness: Strictness) -> Result<Decoded, Status> {
    Ok(from_yaml(bytes, def, strictness, Allowed::None)?)
}

fn from_yaml(
    bytes: &[u8],
    def: &TypeDef,
    strictness: Strictness,
    allowed: Allowed<'_>,
) -> Result<Decoded, BodyError> {
    let (parsed, mut duplicates) =
        crate::yaml::to_value_noting_duplicates(bytes).map_err(|why| unreadable(bytes, def, &why))?;
    check_size(size::in_value(&parsed), def, &allowed)?;
    if !duplicates.is_empty() {
        duplicates = crate::yaml::repeated_keys(bytes);
        if strictness == Strictness::Strict {
            duplicates = vec![format!("yaml: unmarshal errors:\n  {}", duplicates.join("\n  "))];
        }
    }
    fitted(parsed, duplicates, def, strictness, allowed)
}

/// The result has the `kind` and `apiVersion` of the frame, which the caller compares with those that it expects.
/// The message of another kind is not read, because the client must not choose what is decoded.
fn from_protobuf(bytes: &[u8], def: &TypeDef, allowed: Allowed<'_>) -> Result<Decoded, BodyError> {
    let (kind, raw) = protobuf::unframe(bytes).map_err(|error| Status::bad_request(error.to_string()))?;
    let is_expected =
        types::of_kind(&kind).is_none_or(|named| !named.has_kind || named.go_name() == def.go_name());
    let raw = if is_expected { raw } else { &[] };
    let def = types::of_kind(&kind)
        .filter(|named| named.has_kind)
        .unwrap_or(def);
    check_size(size::in_message(raw, def), def, &allowed)?;
    let refuse = |why: &str| unhandled(&Value::Null, def, why);
    let value = protobuf::decode_typed(raw, &kind, def).map_err(|error| refuse(&error.to_string()))?;
    // The messages and the JSON within them each have a limit, but only their sum says whether the result can be parsed.
    if is_deeper_than(&value, DEPTH_MAX - 1) {
        return Err(refuse("exceeded max depth").into());
    }
    fitted(value, Vec::new(), def, Strictness::Ignore, allowed)
}

fn check_size(count: usize, def: &TypeDef, allowed: &Allowed<'_>) -> Result<(), BodyError> {
    let stored = match allowed {
        Allowed::Stored(stored, _) => Some(*stored),
        _ => None,
    };
    size::check(count, def, stored).map_err(|error| BodyError::Misfit(error.into()))
}

/// Whether objects and lists are nested more than `limit` levels deep. It descends no further than that.
pub(crate) fn is_deeper_than(value: &Value, limit: usize) -> bool {
    match value {
        Value::Array(items) => limit == 0 || items.iter().any(|item| is_deeper_than(item, limit - 1)),
        Value::Object(map) => limit == 0 || map.values().any(|item| is_deeper_than(item, limit - 1)),
        _ => false,
    }
}

/// Turns `2.0` into `2` throughout, as Go does when it converts untyped data.
pub(crate) fn whole_floats_to_integers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            *value = number
                .as_f64()
                .and_then(keelson_machinery::go::number)
                .unwrap_or_default()
        }
        Value::Array(items) => items.iter_mut().for_each(whole_floats_to_integers),
        Value::Object(map) => map.values_mut().for_each(whole_floats_to_integers),
        _ => {}
    }
}

/// Adds the top-level fields Go always writes and a rule took away: a dropped status is an empty one.
pub fn complete(value: &mut Value, def: &TypeDef) {
    if let Value::Object(map) = value {
        walk::fill(map, def);
    }
}

/// Fits a value to a definition: what a patched or converted object goes through.
///
/// # Errors
/// As [`json`].
pub fn value(value: Value, def: &TypeDef, strictness: Strictness) -> Result<Decoded, Status> {
    Ok(fitted(value, Vec::new(), def, strictness, Allowed::None)?)
}

/// Fits a value that the server made to a definition, dropping what the definition does not know.
///
/// # Errors
/// Go's text of the first value of a wrong type, without a frame around it.
pub fn normalize(value: &mut Value, def: &TypeDef) -> Result<(), String> {
    walk::fit(value, def, Allowed::None, &mut Vec::new())
}

/// As [`normalize`] for an object from the store, which keeps quantities and times that cannot be read.
///
/// # Errors
/// The first value of a wrong type.
pub fn normalize_stored(value: &mut Value, def: &TypeDef) -> Result<(), FitError> {
    walk::fit(value, def, Allowed::Texts, &mut Vec::new()).map_err(FitError)
}

/// Fits a patched object to its definition; also what a strict decoder says against it.
///
/// # Errors
/// Go's text of the first value of a wrong type, without a frame around it.
pub fn fit_noting_unknown(value: &mut Value, def: &TypeDef) -> Result<Vec<String>, String> {
    fit_update(value, None, def).map_err(|error| error.0)
}

/// As [`fit_noting_unknown`] for a new version, which may keep the invalid values of the `stored` one.
///
/// # Errors
/// The first value of a wrong type, or too many objects.
pub fn fit_update(value: &mut Value, stored: Option<&Value>, def: &TypeDef) -> Result<Vec<String>, FitError> {
    size::check(size::in_value(value), def, stored).map_err(|error| FitError(error.to_string()))?;
    let mut strict = Vec::new();
    walk::fit(value, def, stored.into(), &mut strict).map_err(FitError)?;
    Ok(strict.iter().map(|path| unknown_field(path)).collect())
}

fn unknown_field(path: &str) -> String {
    format!("unknown field {path:?}")
}

/// Reads JSON text of any shape, with `duplicate field "path"` for each key given twice.
///
/// # Errors
/// The parser's text.
pub fn untyped_noting_duplicates(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    text::parse(bytes)
}

/// Reads JSON text of any shape, within the depth limit.
///
/// # Errors
/// The parser's text.
pub fn untyped(bytes: &[u8]) -> Result<Value, String> {
    text::parse(bytes).map(|(value, _)| value)
}

fn fitted(
    mut value: Value,
    duplicates: Vec<String>,
    def: &TypeDef,
    strictness: Strictness,
    allowed: Allowed<'_>,
) -> Result<Decoded, BodyError> {
    let (mut strict, mut unknown) = (duplicates, Vec::new());
    walk::fit(&mut value, def, allowed, &mut unknown)
        .map_err(|why| BodyError::Misfit(unhandled(&value, def, &why)))?;
    strict.extend(unknown.iter().map(|path| unknown_field(path)));
    Ok(report(value, strict, def, strictness)?)
}

/// Turns strict errors into a rejection or warnings.
fn report(
    value: Value,
    mut strict: Vec<String>,
    def: &TypeDef,
    strictness: Strictness,
) -> Result<Decoded, Status> {
    strict.truncate(STRICT_ERRORS_MAX);
    match strictness {
        Strictness::Strict if !strict.is_empty() => {
            let why = format!("strict decoding error: {}", strict.join(", "));
            Err(unhandled(&value, def, &why))
        }
        Strictness::Warn => Ok(Decoded {
            value,
            warnings: strict,
        }),
        _ => Ok(Decoded {
            value,
            warnings: Vec::new(),
        }),
    }
}

/// The body names a kind, but is none.
fn unhandled(value: &Value, def: &TypeDef, why: &str) -> Status {
    let text = |name: &str| value.get(name).and_then(Value::as_str).unwrap_or("");
    let (kind, api_version) = (text("kind"), text("apiVersion"));
    let kind = if kind.is_empty() { def.go_name() } else { kind };
    let version = match api_version.rsplit('/').next() {
        Some("") | None => def.name.rsplit('.').nth(1).unwrap_or(""),
        Some(version) => version,
    };
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {}: {why}",
        def.go_name()
    ))
}

/// The body is no object at all.
fn unreadable(bytes: &[u8], def: &TypeDef, why: &str) -> Status {
    Status::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): {why} ({})",
        def.go_name(),
        summary(bytes)
    ))
}

/// The start of a body, as upstream shows it: text where it looks like JSON, hexadecimal otherwise.
fn summary(bytes: &[u8]) -> String {
    const SHOWN_MAX: usize = 30;
    let shown = &bytes[..bytes.len().min(SHOWN_MAX)];
    let more = if bytes.len() > SHOWN_MAX { " ..." } else { "" };
    match bytes.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(shown)),
        Some(_) => format!("{}{more}", hex::encode(shown)),
    }
}

#[cfg(test)]
mod encoding_tests;
#[cfg(test)]
mod tests;
