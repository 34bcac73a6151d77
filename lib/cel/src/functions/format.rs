//! Named formats of texts: `format.dns1123Label().validate(x)`.

use keelson_machinery::names;

use super::{Cost, Row, text, url};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::formats;
use crate::value::Value;

/// A format and what is wrong with a text that should have it.
#[derive(Debug)]
pub struct Format {
    name: &'static str,
    validate: fn(&str) -> Vec<String>,
}

/// A prefix may end in what a whole name may not.
fn of_prefix(text: &str, validate: fn(&str) -> Vec<String>) -> Vec<String> {
    match text.strip_suffix('-') {
        Some(front) if !front.is_empty() => validate(&format!("{front}a")),
        _ => validate(text),
    }
}

fn unless(valid: bool, message: &str) -> Vec<String> {
    if valid {
        Vec::new()
    } else {
        vec![message.to_owned()]
    }
}

const FORMATS: &[Format] = &[
    Format {
        name: "dns1123Label",
        validate: names::is_dns1123_label,
    },
    Format {
        name: "dns1123Subdomain",
        validate: names::is_dns1123_subdomain,
    },
    Format {
        name: "dns1035Label",
        validate: names::is_dns1035_label,
    },
    Format {
        name: "dns1123LabelPrefix",
        validate: |text| of_prefix(text, names::is_dns1123_label),
    },
    Format {
        name: "dns1123SubdomainPrefix",
        validate: |text| of_prefix(text, names::is_dns1123_subdomain),
    },
    Format {
        name: "dns1035LabelPrefix",
        validate: |text| of_prefix(text, names::is_dns1035_label),
    },
    Format {
        name: "qualifiedName",
        validate: names::is_qualified_name,
    },
    Format {
        name: "labelValue",
        validate: names::is_valid_label_value,
    },
    Format {
        name: "uri",
        validate: |text| {
            unless(
                url::is_url(text),
                &format!("parse {text:?}: invalid URI for request"),
            )
        },
    },
    Format {
        name: "uuid",
        validate: |text| unless(formats::is_uuid(text), "does not match the UUID format"),
    },
    Format {
        name: "byte",
        validate: |text| unless(formats::is_base64(text), "invalid base64"),
    },
    Format {
        name: "date",
        validate: |text| unless(formats::parse_date(text).is_some(), "invalid date"),
    },
    Format {
        name: "datetime",
        validate: |text| unless(formats::is_date_time(text), "invalid datetime"),
    },
];

fn find(name: &str) -> Option<Value> {
    FORMATS
        .iter()
        .find(|format| format.name == name)
        .map(Value::Format)
}

fn named(name: &str) -> Result<Value, EvaluateError> {
    find(name).ok_or_else(no_overload)
}

pub(crate) const FUNCTIONS: &[Row] = &[
    (
        "format.named(string) optional(kubernetes.NamedFormat)",
        Cost::Step,
        |args, _| Ok(find(text(&args[0])?).map_or(Value::Optional(None), Value::some)),
    ),
    (
        ".validate(kubernetes.NamedFormat, string) optional(list(string))",
        Cost::Parse,
        |args, _| {
            let Value::Format(format) = &args[0] else {
                return Err(no_overload());
            };
            let messages = (format.validate)(text(&args[1])?);
            Ok(match messages.is_empty() {
                true => Value::Optional(None),
                false => Value::some(Value::list(messages.into_iter().map(Value::string).collect())),
            })
        },
    ),
    (
        "format.dns1123Label() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1123Label"),
    ),
    (
        "format.dns1123Subdomain() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1123Subdomain"),
    ),
    (
        "format.dns1035Label() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1035Label"),
    ),
    (
        "format.dns1123LabelPrefix() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1123LabelPrefix"),
    ),
    (
        "format.dns1123SubdomainPrefix() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1123SubdomainPrefix"),
    ),
    (
        "format.dns1035LabelPrefix() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("dns1035LabelPrefix"),
    ),
    (
        "format.qualifiedName() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("qualifiedName"),
    ),
    (
        "format.labelValue() kubernetes.NamedFormat",
        Cost::Step,
        |_, _| named("labelValue"),
    ),
    ("format.uri() kubernetes.NamedFormat", Cost::Step, |_, _| {
        named("uri")
    }),
    ("format.uuid() kubernetes.NamedFormat", Cost::Step, |_, _| {
        named("uuid")
    }),
    ("format.byte() kubernetes.NamedFormat", Cost::Step, |_, _| {
        named("byte")
    }),
    ("format.date() kubernetes.NamedFormat", Cost::Step, |_, _| {
        named("date")
    }),
    ("format.datetime() kubernetes.NamedFormat", Cost::Step, |_, _| {
        named("datetime")
    }),
];
