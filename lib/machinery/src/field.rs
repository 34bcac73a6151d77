//! Field errors with their paths, and a cursor that walks an object and knows where it is.
//!
//! Texts are upstream's (`k8s.io/apimachinery/pkg/util/validation/field`): clients and people match on them.
//!
//! ```
//! use keelson_machinery::{Cursor, FieldErrors};
//! let pod = serde_json::json!({"spec": {"containers": [{"name": ""}]}});
//! let mut errors = FieldErrors::default();
//! for container in Cursor::root(&pod).child("spec").child("containers").items() {
//!     if container.child("name").str().is_empty() {
//!         errors.required(container.child("name").path(), "");
//!     }
//! }
//! assert_eq!(errors.to_string(), "spec.containers[0].name: Required value");
//! ```

use std::collections::HashSet;
use std::fmt;
use std::rc::Rc;

use compact_str::CompactString;
use serde_json::Value;

use crate::{excerpt, go};

static NULL: Value = Value::Null;

/// The place of a field: `spec.containers[0].ports[1].hostPort`, `metadata.labels[a/b]`.
#[derive(Clone, Debug, Default)]
pub struct Path {
    shared: Option<Rc<Path>>,
    /// Kept inline, because validation makes a path for every field that it looks at, and prints few of them.
    last: Option<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Child(CompactString),
    Index(usize),
    Key(CompactString),
}

/// A long name is cut, because a step is copied for each path that extends it.
fn shown(name: &str) -> CompactString {
    match name.len() {
        ..=excerpt::BYTES_MAX => name.into(),
        _ => excerpt::of(name).into(),
    }
}

impl Path {
    /// A path of one or more dotted names.
    pub fn new(name: &str) -> Self {
        Self::default().child(name)
    }

    /// The named field below this one.
    pub fn child(&self, name: &str) -> Self {
        self.step(Step::Child(shown(name)))
    }

    /// An item of this list.
    pub fn index(&self, index: usize) -> Self {
        self.step(Step::Index(index))
    }

    /// An entry of this map.
    pub fn key(&self, key: &str) -> Self {
        self.step(Step::Key(shown(key)))
    }

    fn step(&self, step: Step) -> Self {
        let shared = match self.last {
            None => self.shared.clone(),
            Some(_) => Some(Rc::new(self.clone())),
        };
        Self {
            shared,
            last: Some(step),
        }
    }

    /// The same path, in the form that is extended without an allocation.
    fn into_shared(self) -> Self {
        match self.last {
            None => self,
            Some(_) => Self {
                shared: Some(Rc::new(self)),
                last: None,
            },
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.iter().try_for_each(|shared| shared.fmt(f))?;
        match &self.last {
            None => Ok(()),
            Some(Step::Child(name)) if self.shared.is_some() => write!(f, ".{name}"),
            Some(Step::Child(name)) => f.write_str(name),
            Some(Step::Index(index)) => write!(f, "[{index}]"),
            Some(Step::Key(key)) => write!(f, "[{key}]"),
        }
    }
}

/// What is wrong with a field; the reason in `Status.details.causes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorType {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
    TypeInvalid,
}

impl ErrorType {
    /// The machine-readable reason.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Internal => "InternalError",
            Self::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
            Self::TypeInvalid => "Invalid value",
        }
    }
}

/// One error of one field.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldError {
    pub kind: ErrorType,
    /// The field's path, as printed. A long one is cut to an [excerpt].
    pub field: String,
    /// The refused value; `None` where the text shows none.
    pub value: Option<Value>,
    pub detail: String,
}

impl FieldError {
    /// The text without the path, as in `Status.details.causes[].message`.
    pub fn body(&self) -> String {
        let head = match (&self.value, self.kind) {
            (_, ErrorType::Required | ErrorType::Forbidden | ErrorType::TooLong | ErrorType::Internal)
            | (None, _) => self.kind.text().to_owned(),
            (Some(value), _) => format!("{}: {}", self.kind.text(), go_value(value)),
        };
        if self.detail.is_empty() {
            head
        } else {
            format!("{head}: {}", self.detail)
        }
    }

    /// About the length of the text.
    fn size(&self) -> usize {
        self.field.len() + self.detail.len() + self.value.as_ref().map_or(0, value_size)
    }
}

fn value_size(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(value_size).sum(),
        Value::Object(map) => map.iter().map(|(key, value)| key.len() + value_size(value)).sum(),
        _ => 0,
    }
}

/// A value as field errors show it: strings quoted, anything else as JSON.
fn go_value(value: &Value) -> String {
    value.as_str().map_or_else(|| go::json(value), go::quote)
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

/// Errors beyond this many are left out, and one more says so.
const ERRORS_MAX: usize = 10_000;
/// The list also ends at an error whose size, times the number of errors before it, exceeds this.
const REPEATED_BYTES_MAX: usize = 4 << 20;
/// Starts the last error of a full list.
const ONLY_THE_FIRST: &str = "only the first";

/// The errors of one object, in the order found, up to a limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether errors were left out. Removing those that are known does not show that there are no others.
    pub fn is_full(&self) -> bool {
        let says_so =
            |last: &FieldError| last.kind == ErrorType::TooMany && last.detail.starts_with(ONLY_THE_FIRST);
        self.0.len() > ERRORS_MAX || self.0.last().is_some_and(says_so)
    }

    pub fn push(&mut self, kind: ErrorType, path: &Path, value: Option<Value>, detail: impl Into<String>) {
        self.add(|| FieldError {
            kind,
            field: excerpt::of(path),
            value,
            detail: detail.into(),
        });
    }

    pub fn extend(&mut self, other: FieldErrors) {
        for error in other.0 {
            self.add(|| error);
        }
    }

    fn add(&mut self, error: impl FnOnce() -> FieldError) {
        if self.is_full() {
            return;
        }
        let (error, count) = (error(), self.0.len());
        let reason = match count {
            ERRORS_MAX => String::new(),
            _ if error.size().saturating_mul(count) > REPEATED_BYTES_MAX => {
                format!(", because of the limit of {REPEATED_BYTES_MAX} bytes")
            }
            _ => return self.0.push(error),
        };
        self.0.push(FieldError {
            kind: ErrorType::TooMany,
            field: "<nil>".to_owned(),
            value: None,
            detail: format!("{ONLY_THE_FIRST} {count} errors are reported{reason}"),
        });
    }

    pub fn required(&mut self, path: &Path, detail: impl Into<String>) {
        self.push(ErrorType::Required, path, None, detail);
    }

    pub fn invalid(&mut self, path: &Path, value: impl Into<Value>, detail: impl Into<String>) {
        if !self.is_full() {
            self.push(ErrorType::Invalid, path, Some(value.into()), detail);
        }
    }

    pub fn duplicate(&mut self, path: &Path, value: impl Into<Value>) {
        self.push(ErrorType::Duplicate, path, Some(value.into()), "");
    }

    pub fn not_found(&mut self, path: &Path, value: impl Into<Value>) {
        self.push(ErrorType::NotFound, path, Some(value.into()), "");
    }

    pub fn forbidden(&mut self, path: &Path, detail: impl Into<String>) {
        self.push(ErrorType::Forbidden, path, None, detail);
    }

    /// `supported` in the order it is to be listed.
    pub fn not_supported(&mut self, path: &Path, value: impl Into<Value>, supported: &[&str]) {
        let listed: Vec<String> = supported.iter().map(|one| format!("{one:?}")).collect();
        let detail = match listed.is_empty() {
            true => String::new(),
            false => format!("supported values: {}", listed.join(", ")),
        };
        self.push(ErrorType::NotSupported, path, Some(value.into()), detail);
    }

    /// More than `max` bytes.
    pub fn too_long(&mut self, path: &Path, max: usize) {
        self.push(
            ErrorType::TooLong,
            path,
            None,
            format!(
                "may not be more than {max} {}",
                if max == 1 { "byte" } else { "bytes" }
            ),
        );
    }

    /// More than `max` items.
    pub fn too_many(&mut self, path: &Path, actual: usize, max: usize) {
        let noun = if max == 1 { "item" } else { "items" };
        self.push(
            ErrorType::TooMany,
            path,
            Some(actual.into()),
            format!("must have at most {max} {noun}"),
        );
    }
}

/// Joined as upstream's aggregate prints: one alone, several in brackets, duplicates once.
impl fmt::Display for FieldErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut seen = HashSet::new();
        let mut texts: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        texts.retain(|text| seen.insert(text.clone()));
        match texts.as_slice() {
            [one] => f.write_str(one),
            many => write!(f, "[{}]", many.join(", ")),
        }
    }
}

/// A value and where it is. Absent fields read as `null`, so a walk needs no `if let` at every step.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    value: &'a Value,
    path: Path,
}

impl<'a> Cursor<'a> {
    /// The whole object.
    pub fn root(value: &'a Value) -> Self {
        Self {
            value,
            path: Path::default(),
        }
    }

    /// A value that stands at `path`.
    pub fn at(value: &'a Value, path: Path) -> Self {
        let has_children = value.is_object() || value.is_array();
        let path = if has_children { path.into_shared() } else { path };
        Self { value, path }
    }

    pub fn child(&self, name: &str) -> Cursor<'a> {
        Self::at(self.value.get(name).unwrap_or(&NULL), self.path.child(name))
    }

    /// The items of a list; none where it is absent or no list.
    pub fn items(&self) -> impl Iterator<Item = Cursor<'a>> + use<'a> {
        let path = self.path.clone();
        let list: &'a [Value] = self.value.as_array().map_or(&[], Vec::as_slice);
        list.iter()
            .enumerate()
            .map(move |(index, value)| Self::at(value, path.index(index)))
    }

    /// The entries of a map with paths as `labels[key]`.
    pub fn entries(&self) -> impl Iterator<Item = (&'a str, Cursor<'a>)> + use<'a> {
        let path = self.path.clone();
        self.value
            .as_object()
            .into_iter()
            .flatten()
            .map(move |(key, value)| (key.as_str(), Self::at(value, path.key(key))))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn value(&self) -> &'a Value {
        self.value
    }

    /// Absent or `null`.
    pub fn is_absent(&self) -> bool {
        self.value.is_null()
    }

    /// Absent, `null`, or of zero value or length: what Go's typed structs cannot tell from unset.
    pub fn is_zero(&self) -> bool {
        match self.value {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
        }
    }

    /// The string, or "" where there is none.
    pub fn str(&self) -> &'a str {
        self.value.as_str().unwrap_or("")
    }

    pub fn i64(&self) -> Option<i64> {
        self.value.as_i64()
    }

    pub fn bool(&self) -> Option<bool> {
        self.value.as_bool()
    }

    /// The number of items or fields; 0 where it is neither list nor map.
    pub fn len(&self) -> usize {
        match self.value {
            Value::Array(items) => items.len(),
            Value::Object(fields) => fields.len(),
            _ => 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_shown_as_go_shows_them() {
        for (value, shown) in [
            (json!(null), "null"),
            (json!(true), "true"),
            (json!(-1), "-1"),
            (json!("a \"b\" \\ <c>"), r#""a \"b\" \\ <c>""#),
            (json!("\u{1}\u{7}\n\u{7f}\u{85}ä"), r#""\x01\a\n\x7f\u0085ä""#),
            (json!(["a", "b"]), r#"["a","b"]"#),
            (json!({"a": "<b & c>"}), r#"{"a":"\u003cb \u0026 c\u003e"}"#),
        ] {
            let mut errors = FieldErrors::default();
            errors.invalid(&Path::new("f"), value, "no");
            assert_eq!(errors.to_string(), format!("f: Invalid value: {shown}: no"));
        }
    }

    #[test]
    fn texts_are_upstreams() {
        let path = Path::new("spec").child("ports").index(0).child("port");
        let mut errors = FieldErrors::default();
        errors.invalid(&path, 0, "must be between 1 and 65535, inclusive");
        assert_eq!(
            errors.to_string(),
            "spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive"
        );
        errors.not_supported(&Path::new("type"), "X", &["A", "B"]);
        errors.required(
            &Path::new("metadata").child("name"),
            "name or generateName is required",
        );
        assert_eq!(
            errors.to_string(),
            "[spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive, \
             type: Unsupported value: \"X\": supported values: \"A\", \"B\", \
             metadata.name: Required value: name or generateName is required]"
        );
    }

    #[test]
    fn errors_do_not_repeat_a_long_key_whole() {
        let (mut errors, key) = (FieldErrors::default(), "k".repeat(100_000));
        let path = Path::new("a").key(&key).child(&key).index(0);
        assert!(path.to_string().len() < 3 * excerpt::BYTES_MAX);
        errors.required(&path, "");
        assert_eq!(errors.0[0].field.len(), excerpt::BYTES_MAX + "...".len());
    }

    #[test]
    fn errors_that_repeat_a_long_value_fill_the_list() {
        let (mut errors, value) = (FieldErrors::default(), "v".repeat(100_000));
        for index in 0..100 {
            errors.invalid(&Path::new("a").index(index), value.as_str(), "no");
        }
        assert_eq!(errors.0.len(), 43);
        assert_eq!(
            errors.0[42].detail,
            "only the first 42 errors are reported, because of the limit of 4194304 bytes"
        );
        let mut outer = FieldErrors::default();
        outer.extend(errors);
        assert!(outer.is_full());
    }

    #[test]
    fn map_keys_print_in_brackets() {
        let object = json!({"labels": {"a/b": "!"}});
        let (key, cursor) = Cursor::root(&object)
            .child("labels")
            .entries()
            .next()
            .expect("one label");
        assert_eq!((key, cursor.path().to_string().as_str()), ("a/b", "labels[a/b]"));
    }
}
