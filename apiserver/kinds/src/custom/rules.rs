//! Validates a custom resource against its OpenAPI schema, with upstream's messages.
//!
//! Values that an update leaves unchanged are not validated again, so a schema can become stricter than stored objects.
//! The type and metadata of an embedded resource are an exception.

pub(super) mod embedded;
mod junctors;
mod numbers;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use keelson_cel::{Pattern, formats};
use keelson_machinery::field::{ErrorType, FieldError};
use keelson_machinery::{Cursor, FieldErrors, Path, Value, excerpt};
use keelson_schema::structural::Kind;
use keelson_schema::types::ListType;

use crate::cells::list;
use junctors::Junctors;
use numbers::Range;

/// Roughly the most errors reported for one object.
const ERRORS_MAX: usize = 1_000;

/// The type of error for a rule that could not be evaluated. The value neither passes nor fails that rule.
const UNDECIDED: ErrorType = ErrorType::Internal;

/// An update that leaves these unchanged is still validated: the old object was converted to the request's version.
pub(super) const TYPE_FIELDS: [&str; 2] = ["apiVersion", "kind"];

/// 2^53: beyond it a floating-point number does not identify an integer.
const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;

/// The rules of one value.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Without a type, any value is allowed.
    kind: Option<&'static str>,
    int_or_string: bool,
    nullable: bool,
    format: Option<String>,
    pattern: Option<Box<Pattern>>,
    allowed: Vec<Value>,
    range: Range,
    length: Bounds,
    items_count: Bounds,
    properties_count: Bounds,
    required: Vec<String>,
    properties: BTreeMap<String, Arc<Rules>>,
    additional: Option<Box<Rules>>,
    items: Option<Box<Rules>>,
    list_type: Option<ListType>,
    map_keys: Vec<String>,
    embedded: bool,
    /// This schema or one below it declares an embedded resource.
    leads_to_embedded: bool,
    /// `additionalProperties: false`.
    closed: bool,
    junctors: Option<Box<Junctors>>,
}

/// The schema's format, if it is one that is validated for its type.
pub(crate) fn recognized_format(schema: &Value) -> Option<&str> {
    schema["format"]
        .as_str()
        .filter(|format| match schema["type"].as_str().unwrap_or("") {
            "" | "string" => formats::validator(format).is_some(),
            "integer" => matches!(*format, "int32" | "int64"),
            "number" => matches!(*format, "float" | "double"),
            _ => false,
        })
}

#[derive(Debug, Default)]
struct Bounds {
    min: Option<usize>,
    max: Option<usize>,
}

impl Bounds {
    fn of(schema: &Value, min: &str, max: &str) -> Self {
        let bound = |name: &str| {
            schema[name]
                .as_u64()
                .and_then(|bound| usize::try_from(bound).ok())
        };
        Self {
            min: bound(min),
            max: bound(max),
        }
    }

    fn below(&self, count: usize) -> Option<usize> {
        self.min.filter(|min| count < *min)
    }

    fn above(&self, count: usize) -> Option<usize> {
        self.max.filter(|max| count > *max)
    }
}

impl Rules {
    /// Reads a schema.
    pub(super) fn of(schema: &Value) -> Self {
        let below = |name: &str| {
            schema[name]
                .is_object()
                .then(|| Box::new(Self::of(&schema[name])))
        };
        let flag = |name: &str| schema[name] == true;
        let texts = |name: &str| -> Vec<String> {
            let texts = list(&schema[name]).iter().filter_map(Value::as_str);
            texts.map(str::to_owned).collect()
        };
        let kind = match schema["type"].as_str() {
            Some("null") => Some("null"),
            other => other.and_then(Kind::parse).map(Kind::as_str),
        };
        let properties = schema["properties"].as_object().into_iter().flatten();
        let mut rules = Self {
            kind,
            int_or_string: flag("x-kubernetes-int-or-string"),
            nullable: flag("nullable"),
            format: recognized_format(schema).map(str::to_owned),
            pattern: schema["pattern"]
                .as_str()
                .filter(|text| !text.is_empty())
                .map(|text| Box::new(Pattern::new(text))),
            allowed: list(&schema["enum"]).to_vec(),
            range: Range::of(schema),
            length: Bounds::of(schema, "minLength", "maxLength"),
            items_count: Bounds::of(schema, "minItems", "maxItems"),
            properties_count: Bounds::of(schema, "minProperties", "maxProperties"),
            required: texts("required"),
            properties: properties
                .map(|(name, schema)| (name.clone(), Self::shared(schema)))
                .collect(),
            additional: below("additionalProperties"),
            items: below("items"),
            list_type: match schema["x-kubernetes-list-type"].as_str() {
                Some("set") => Some(ListType::Set),
                Some("map") => Some(ListType::Map),
                _ => None,
            },
            map_keys: texts("x-kubernetes-list-map-keys"),
            closed: schema["additionalProperties"] == false,
            embedded: flag("x-kubernetes-embedded-resource"),
            leads_to_embedded: false,
            junctors: Junctors::of(schema).map(Box::new),
        };
        let elements = rules
            .additional
            .as_deref()
            .into_iter()
            .chain(rules.items.as_deref());
        let is_below = rules
            .properties
            .values()
            .map(Arc::as_ref)
            .chain(elements)
            .any(|child| child.leads_to_embedded);
        rules.leads_to_embedded = rules.embedded || is_below;
        rules
    }

    /// As [`Self::of`]. Most properties declare only a type, and these share their rules.
    fn shared(schema: &Value) -> Arc<Self> {
        static PLAIN: LazyLock<[Arc<Rules>; 4]> = LazyLock::new(|| {
            [Kind::String, Kind::Boolean, Kind::Integer, Kind::Object].map(|kind| {
                Arc::new(Rules {
                    kind: Some(kind.as_str()),
                    ..Rules::default()
                })
            })
        });
        let mut keywords = schema.as_object().into_iter().flat_map(serde_json::Map::keys);
        let is_plain = keywords.all(|keyword| matches!(keyword.as_str(), "type" | "description"));
        let plain = PLAIN
            .iter()
            .find(|rules| is_plain && rules.kind == schema["type"].as_str());
        plain.cloned().unwrap_or_else(|| Arc::new(Self::of(schema)))
    }

    fn child(&self, name: &str) -> Option<&Self> {
        let property = self.properties.get(name).map(Arc::as_ref);
        property.or(self.additional.as_deref())
    }

    /// The rules for a write through the status subresource, which does not validate embedded resources.
    pub(super) fn of_status(root: &Value) -> Self {
        let schema = &root["properties"]["status"];
        let mut rules = Self::of(schema);
        rules.adjust(schema, |rules, _| rules.embedded = false);
        rules
    }

    /// The rules for a default value, for which upstream checks neither list types nor int-or-string, and keeps every format.
    pub(super) fn of_default(schema: &Value, is_resource: bool) -> Self {
        let mut rules = Self::of(schema);
        rules.embedded |= is_resource;
        rules.leads_to_embedded |= is_resource;
        rules.adjust(schema, |rules, schema| {
            (rules.list_type, rules.int_or_string) = (None, false);
            let format = schema["format"].as_str().filter(|format| !format.is_empty());
            rules.format = format.map(str::to_owned);
        });
        rules
    }

    /// Changes these rules and all below them, each with the schema that it was read from.
    fn adjust(&mut self, schema: &Value, change: fn(&mut Self, &Value)) {
        change(self, schema);
        for (name, child) in [
            ("additionalProperties", &mut self.additional),
            ("items", &mut self.items),
        ] {
            if let Some(child) = child {
                child.adjust(&schema[name], change);
            }
        }
        for (name, child) in &mut self.properties {
            // Shared rules have only a type.
            if let Some(child) = Arc::get_mut(child) {
                child.adjust(&schema["properties"][name], change);
            }
        }
    }

    /// Adds the errors of a value at `path`, but not those of embedded resources; `old` is what an update found there.
    pub(super) fn check(&self, path: &str, value: &Value, old: Option<&Value>, e: &mut FieldErrors) {
        if has_enough(e) || old.is_some_and(|old| self.is_unchanged(value, old)) {
            return;
        }
        self.check_kind(path, value, e);
        if let Some(junctors) = &self.junctors
            && !value.is_null()
        {
            junctors.check(path, value, e);
        }
        match value {
            Value::String(text) => self.check_text(path, text, e),
            Value::Number(number) => self.range.check(path, number, e),
            Value::Array(items) => {
                self.check_items(path, items, old, e);
                self.check_unique(path, items, e);
            }
            _ => {}
        }
        if !self.allowed.is_empty() && !self.allowed.iter().any(|allowed| is_same(allowed, value)) {
            let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let supported: Vec<String> = self.allowed.iter().map(text).collect();
            let supported: Vec<&str> = supported.iter().map(String::as_str).collect();
            e.not_supported(&Path::new(path), value.clone(), &supported);
        }
        if let Value::Object(map) = value {
            self.check_map(path, map, old, e);
        }
    }

    /// As [`Self::check`] for a whole object, or for its status if `root` names that field.
    ///
    /// As upstream, messages use paths relative to the value, and a value that already had duplicates may have any.
    pub(super) fn check_write(&self, root: &str, value: &Value, old: Option<&Value>, e: &mut FieldErrors) {
        let errors = |value, old| {
            let mut found = FieldErrors::default();
            self.check("", value, old, &mut found);
            found
        };
        let is_duplicate = |error: &FieldError| error.kind == ErrorType::Duplicate;
        let mut found = errors(value, old);
        if found.0.iter().any(is_duplicate)
            && old.is_some_and(|old| errors(old, None).0.iter().any(is_duplicate))
        {
            found.0.retain(|error| !is_duplicate(error));
        }
        self.check_embedded(&Path::default(), value, &mut found);
        move_below(root, &mut found);
        e.extend(found);
        let Some(old) = old.filter(|_| root.is_empty()) else {
            return;
        };
        for name in TYPE_FIELDS.into_iter().filter(|name| value[*name] == old[*name]) {
            if let Some((rules, field)) = self.properties.get(name).zip(value.get(name)) {
                rules.check(name, field, None, e);
            }
        }
    }

    /// Validates the type and metadata of the embedded resources within a value, even of unchanged ones.
    pub(super) fn check_embedded(&self, path: &Path, value: &Value, e: &mut FieldErrors) {
        if !self.leads_to_embedded || has_enough(e) {
            return;
        }
        if self.embedded && value.is_object() {
            embedded::validate(e, &Cursor::at(value, path.clone()));
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            if let Some(rules) = self.properties.get(name) {
                rules.check_embedded(&path.child(name), value, e);
            } else if let Some(rules) = &self.additional {
                rules.check_embedded(&path.key(name), value, e);
            }
        }
        if let Some(rules) = &self.items {
            for (index, item) in list(value).iter().enumerate() {
                rules.check_embedded(&path.index(index), item, e);
            }
        }
    }

    /// Equality that ignores the order of a map list's items.
    fn is_unchanged(&self, value: &Value, old: &Value) -> bool {
        match (value, old) {
            _ if value == old => true,
            (Value::Object(map), Value::Object(old)) if map.len() == old.len() => {
                map.iter().all(|(name, value)| {
                    let rules = self.child(name);
                    old.get(name)
                        .is_some_and(|old| rules.map_or(value == old, |rules| rules.is_unchanged(value, old)))
                })
            }
            (Value::Array(items), Value::Array(old))
                if items.len() == old.len() && self.list_type == Some(ListType::Map) =>
            {
                let mut old: HashMap<Value, &Value> =
                    old.iter().map(|item| (self.identity(item), item)).collect();
                items.iter().all(|item| {
                    let pair = self.items.as_ref().zip(old.remove(&self.identity(item)));
                    pair.is_some_and(|(rules, old)| rules.is_unchanged(item, old))
                })
            }
            _ => false,
        }
    }

    fn check_kind(&self, path: &str, value: &Value, e: &mut FieldErrors) {
        let found = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            // Go reads an integer beyond 63 bits as a floating-point number.
            Value::Number(number) if !number.is_i64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let is_whole = value
            .as_f64()
            .is_some_and(|number| number.fract() == 0.0 && number.abs() < EXACT_INTEGER_MAX);
        let fits = |kind: &&str| match *kind {
            "integer" => found == "integer" || found == "number" && is_whole,
            "number" => found == "integer" || found == "number",
            kind => found == kind,
        };
        let wanted: &[&str] = if self.int_or_string {
            &["integer", "string"]
        } else {
            self.kind.as_slice()
        };
        if wanted.is_empty() || value.is_null() && self.nullable || wanted.iter().any(fits) {
            return;
        }
        match (&self.format, found) {
            (Some(format), "integer") => wrong_type(e, path, format, "int64"),
            (Some(format), "number") => wrong_type(e, path, format, "float64"),
            (Some(format), "boolean" | "object") => wrong_type(e, path, format, ""),
            _ => wrong_type(e, path, &wanted.join(","), found),
        }
    }

    fn check_text(&self, path: &str, text: &str, e: &mut FieldErrors) {
        let length = text.chars().count();
        if let Some(max) = self.length.above(length) {
            e.too_long(&Path::new(path), max);
        } else if let Some(min) = self.length.below(length) {
            invalid(e, path, text, &format!("should be at least {min} chars long"));
        } else if let Some(pattern) = &self.pattern {
            match pattern.is_match_charged(text) {
                Ok(true) => {}
                Ok(false) => invalid(e, path, text, &format!("should match '{}'", pattern.as_str())),
                Err(why) => {
                    let detail = format!("{path} in body cannot be matched against its pattern: {why}");
                    e.push(UNDECIDED, &Path::new(path), None, detail);
                }
            }
        }
        if let Some(format) = &self.format
            && formats::validator(format).is_some_and(|fits| !fits(text))
        {
            wrong_type(e, path, format, text);
        }
    }

    fn check_items(&self, path: &str, items: &[Value], old: Option<&Value>, e: &mut FieldErrors) {
        if let Some(min) = self.items_count.below(items.len()) {
            invalid(e, path, items.len(), &format!("should have at least {min} items"));
        }
        if let Some(max) = self.items_count.above(items.len()) {
            e.too_many(&Path::new(path), items.len(), max);
        }
        let before: BTreeMap<String, &Value> = match self.list_type {
            Some(ListType::Map) => {
                let old = list(old.unwrap_or(&Value::Null)).iter();
                old.map(|item| (self.identity(item).to_string(), item)).collect()
            }
            _ => BTreeMap::new(),
        };

        for (index, item) in items.iter().enumerate() {
            if has_enough(e) {
                return;
            }
            let path = excerpt::of(format_args!("{path}[{index}]"));
            let identity = (!before.is_empty()).then(|| self.identity(item));
            if let Some(rules) = &self.items {
                let old = identity
                    .as_ref()
                    .and_then(|key| before.get(&key.to_string()).copied());
                rules.check(&path, item, old, e);
            }
        }
    }

    /// Reports the second occurrence of each item of a set or key of a map list.
    fn check_unique(&self, path: &str, items: &[Value], e: &mut FieldErrors) {
        let Some(list_type) = self.list_type else { return };
        let at = |index| Path::new(path).index(index);
        if list_type == ListType::Map
            && let Some(index) = items.iter().position(|item| !item.is_object() && !item.is_null())
        {
            return e.invalid(
                &at(index),
                items[index].clone(),
                "must be an object for an array of list-type map",
            );
        }
        let mut counts: HashMap<Value, usize> = HashMap::new();
        for (index, item) in items.iter().enumerate() {
            let count = counts.entry(self.identity(item)).or_default();
            *count += 1;
            if *count == 2 && !has_enough(e) {
                e.duplicate(&at(index), self.identity(item));
            }
        }
    }

    /// The part of an item that must be unique: its keys, or the whole item in a set.
    fn identity(&self, item: &Value) -> Value {
        match self.list_type {
            Some(ListType::Map) => {
                let keys = self.map_keys.iter();
                keys.filter_map(|key| Some((key.clone(), item.get(key)?.clone())))
                    .collect()
            }
            _ => item.clone(),
        }
    }

    fn check_map(
        &self,
        path: &str,
        map: &serde_json::Map<String, Value>,
        old: Option<&Value>,
        e: &mut FieldErrors,
    ) {
        if let Some(min) = self.properties_count.below(map.len()) {
            invalid(
                e,
                path,
                map.len(),
                &format!("should have at least {min} properties"),
            );
        }
        if let Some(max) = self.properties_count.above(map.len()) {
            e.too_many(&Path::new(path), map.len(), max);
        }
        let place = |name: &str| match path {
            "" => excerpt::of(name),
            _ => excerpt::of(format_args!("{path}.{name}")),
        };
        for (name, value) in map {
            let old = old.and_then(|old| old.get(name));
            if let Some(rules) = self.properties.get(name) {
                rules.check(&place(name), value, old, e);
            } else if let Some(rules) = &self.additional {
                // As upstream, the dot stays even at the root.
                let (entry, before) = (excerpt::of(format_args!("{path}.{name}")), e.0.len());
                rules.check(&entry, value, old, e);
                // Upstream finds duplicates in a separate pass, whose paths have a map's keys in brackets.
                for error in e.0[before..]
                    .iter_mut()
                    .filter(|error| error.kind == ErrorType::Duplicate)
                {
                    if let Some(below) = error.field.strip_prefix(&entry).filter(|_| !path.is_empty()) {
                        error.field = excerpt::of(format_args!("{path}[{name}]{below}"));
                    }
                }
            } else if self.closed && !has_enough(e) {
                e.invalid(
                    &Path::new(path),
                    name.as_str(),
                    format!("{path}.{name} in body is a forbidden property"),
                );
            }
        }
        for name in self.required.iter().filter(|name| !map.contains_key(*name)) {
            e.required(&Path::new(&place(name)), "");
        }
    }
}

/// Turns fields that are relative to a value into fields of the object. The object itself is called `<nil>`.
pub(super) fn move_below(root: &str, e: &mut FieldErrors) {
    for error in &mut e.0 {
        let field = error.field.strip_prefix('.').unwrap_or(&error.field);
        error.field = match (root, field) {
            ("", "") => "<nil>".to_owned(),
            ("", field) => field.to_owned(),
            (root, "" | "<nil>") => excerpt::of(root),
            (root, field) => excerpt::of(format_args!("{root}.{field}")),
        };
    }
}

fn has_enough(e: &FieldErrors) -> bool {
    e.0.len() >= ERRORS_MAX || e.is_full()
}

/// Whether a value is this member of an `enum`. Numbers compare by value.
fn is_same(allowed: &Value, value: &Value) -> bool {
    allowed == value || (allowed.is_f64() || value.is_f64()) && allowed.as_f64() == value.as_f64()
}

fn wrong_type(e: &mut FieldErrors, path: &str, wanted: &str, found: &str) {
    let detail = format!("{path} in body must be of type {wanted}: {found:?}");
    e.push(
        ErrorType::TypeInvalid,
        &Path::new(path),
        Some(found.into()),
        detail,
    );
}

fn invalid(e: &mut FieldErrors, path: &str, value: impl Into<Value>, what: &str) {
    e.invalid(&Path::new(path), value, format!("{path} in body {what}"));
}

#[cfg(test)]
mod tests;
