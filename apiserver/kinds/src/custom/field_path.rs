//! Resolves a rule's `fieldPath`, or the path of a selectable field, against a schema: `.spec.limits['a.b']`.

use keelson_machinery::{Path, Value};

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("unexpected end of JSON path")]
    UnexpectedEnd,
    #[error("expected [ or . but got: {0}")]
    Unexpected(String),
    #[error("expected a single quoted string in brackets")]
    Unquoted,
    #[error("array notation is not allowed")]
    Brackets,
    #[error("does not refer to a valid field")]
    Unknown,
}

/// The path as field errors print it, and the schema it leads to.
pub fn resolve<'a>(
    mut text: &str,
    mut schema: &'a Value,
    allow_brackets: bool,
) -> Result<(Path, &'a Value), Error> {
    let mut path = Path::default();
    while !text.is_empty() {
        let name = match token(&mut text) {
            "." if text.is_empty() => return Err(Error::UnexpectedEnd),
            "." => token(&mut text).to_owned(),
            "[" if allow_brackets => quoted(&mut text).ok_or(Error::Unquoted)?,
            "[" => return Err(Error::Brackets),
            other => return Err(Error::Unexpected(other.to_owned())),
        };
        (path, schema) = match (schema.get("properties"), schema.get("additionalProperties")) {
            (Some(properties), _) => (path.child(&name), properties.get(&name).ok_or(Error::Unknown)?),
            (None, Some(values)) => (path.key(&name), values),
            (None, None) => return Err(Error::Unknown),
        };
    }
    Ok((path, schema))
}

/// Consumes a delimiter or a name.
fn token<'a>(text: &mut &'a str) -> &'a str {
    let (token, rest) = text.split_at(text.find(['.', '[', ']']).map_or(text.len(), |at| at.max(1)));
    *text = rest;
    token
}

/// Consumes `'name']`.
fn quoted(text: &mut &str) -> Option<String> {
    let mut letters = text.strip_prefix('\'')?.chars();
    let mut name = String::new();
    loop {
        name.push(match letters.next()? {
            '\'' => break,
            '\\' => char::from(b"\x07\x08\x0c\n\r\t\x0b'\\"["abfnrtv'\\".find(letters.next()?)?]),
            letter => letter,
        });
    }
    *text = letters.as_str().strip_prefix(']')?;
    Some(name)
}
