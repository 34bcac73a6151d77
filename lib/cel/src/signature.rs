//! Signatures of functions, written as text in the table: `.startsWith(string, string) bool`. A leading dot makes the
//! first argument the receiver; `A` and `B` stand for any type.

use crate::types::Type;

/// One overload.
#[derive(Debug, PartialEq)]
pub(crate) struct Signature {
    pub name: &'static str,
    pub member: bool,
    pub args: Vec<Type>,
    pub result: Type,
}

impl Signature {
    /// Reads a signature; the table is part of the program, so a wrong one is a broken invariant.
    pub fn parse(text: &'static str) -> Self {
        let parsed = Self::try_parse(text);
        assert!(parsed.is_some(), "wrong signature in the table: {text}");
        parsed.unwrap_or_else(|| unreachable!())
    }

    fn try_parse(text: &'static str) -> Option<Self> {
        let (name, rest) = text.split_once('(')?;
        let mut rest = rest;
        let mut args = Vec::new();
        while !rest.starts_with(')') {
            let (arg, after) = parse_type(rest.trim_start())?;
            args.push(arg);
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        let (result, end) = parse_type(rest.strip_prefix(')')?.trim_start())?;
        end.is_empty().then_some(Self {
            name: name.strip_prefix('.').unwrap_or(name),
            member: name.starts_with('.'),
            args,
            result,
        })
    }
}

fn parse_type(text: &str) -> Option<(Type, &str)> {
    let end = text
        .find(|c: char| !c.is_alphanumeric() && c != '.' && c != '_')
        .unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let inner = |rest: &'_ str| -> Option<(Type, String)> {
        let (of, rest) = parse_type(rest.strip_prefix('(')?)?;
        Some((of, rest.strip_prefix(')')?.to_owned()))
    };
    let after = |left: &str| &text[text.len() - left.len()..];
    Some(match name {
        "list" => {
            let (of, left) = inner(rest)?;
            (Type::list(of), after(&left))
        }
        "optional" => {
            let (of, left) = inner(rest)?;
            (Type::optional(of), after(&left))
        }
        "map" => {
            let (key, left) = parse_type(rest.strip_prefix('(')?)?;
            let (value, left) = parse_type(left.strip_prefix(',')?.trim_start())?;
            (Type::map(key, value), after(left.strip_prefix(')')?))
        }
        "A" => (Type::Param(0), rest),
        "B" => (Type::Param(1), rest),
        "dyn" => (Type::Dyn, rest),
        "null" => (Type::Null, rest),
        "bool" => (Type::Bool, rest),
        "int" => (Type::Int, rest),
        "uint" => (Type::Uint, rest),
        "double" => (Type::Double, rest),
        "number" => (Type::Number, rest),
        "string" => (Type::String, rest),
        "bytes" => (Type::Bytes, rest),
        "duration" => (Type::Duration, rest),
        "timestamp" => (Type::Timestamp, rest),
        "type" => (Type::Type, rest),
        name if name.contains('.') => (Type::Named(name.into()), rest),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_read() {
        let signature = Signature::parse(".f(map(A, list(B)), net.IP) optional(A)");
        let wanted = Signature {
            name: "f",
            member: true,
            args: vec![
                Type::map(Type::Param(0), Type::list(Type::Param(1))),
                Type::Named("net.IP".into()),
            ],
            result: Type::optional(Type::Param(0)),
        };
        assert_eq!(signature, wanted);
        assert_eq!(Signature::parse("_[_](A) dyn").name, "_[_]");
    }
}
