//! Validation shared by the kinds of `resource.k8s.io`.

use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};

use crate::pod::drivers;
use crate::{cells, check};

const ID_BYTES_MAX: usize = 32;
const POOL_NAME_BYTES_MAX: usize = 253;
const CONDITIONS_MAX: usize = 4;
const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

/// Whether the list is short enough to be looked at: one that is not is told to be too long and nothing else.
pub fn bounded(e: &mut FieldErrors, list: &Cursor, most: usize) -> bool {
    let fits = list.len() <= most;
    if !fits {
        e.too_many(list.path(), list.len(), most);
    }
    fits
}

/// Items that repeat, by what they are known by; errors stand at the item.
pub fn distinct(e: &mut FieldErrors, list: &Cursor, key: impl Fn(&Cursor) -> String) {
    let mut seen = std::collections::HashSet::new();
    for item in list.items() {
        let key = key(&item);
        if seen.contains(&key) {
            e.duplicate(item.path(), key);
        } else {
            seen.insert(key);
        }
    }
}

/// The text of a field, as a key for [`distinct`].
pub fn text_of(field: &'static str) -> impl Fn(&Cursor) -> String {
    move |item| item.child(field).str().to_owned()
}

/// A name with the domain of who gave it, or without one: then it is the driver's own.
pub fn qualified_name(e: &mut FieldErrors, at: &Path, name: &str) {
    match name.split('/').collect::<Vec<_>>()[..] {
        [id] => identifier(e, at, id),
        [domain, id] => {
            match domain {
                "" => e.invalid(at, "", "the domain must not be empty"),
                _ => drivers::csi_driver(e, &Cursor::at(&domain.into(), at.clone())),
            }
            match id {
                "" => e.invalid(at, "", "the name must not be empty"),
                _ => identifier(e, at, id),
            }
        }
        // Upstream takes names with more slashes, by mistake.
        _ => {}
    }
}

/// A name that must have a domain.
pub fn fully_qualified_name(e: &mut FieldErrors, c: &Cursor) {
    qualified_name(e, c.path(), c.str());
    if !c.str().contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        check::invalid_str(e, c, detail);
    }
}

fn identifier(e: &mut FieldErrors, at: &Path, id: &str) {
    if id.len() > ID_BYTES_MAX {
        e.too_long(at, ID_BYTES_MAX);
    }
    for message in names::is_c_identifier(id) {
        e.invalid(at, id, message);
    }
}

/// The name of a pool: one or more names with slashes between.
pub fn pool_name(e: &mut FieldErrors, c: &Cursor) {
    if !check::required(e, c) {
        return;
    }
    if c.str().len() > POOL_NAME_BYTES_MAX {
        e.too_long(c.path(), POOL_NAME_BYTES_MAX);
    }
    for part in c.str().split('/') {
        for message in names::is_dns1123_subdomain(part) {
            e.invalid(c.path(), part, message);
        }
    }
}

/// What tells the shares of one device apart.
pub fn share_id(e: &mut FieldErrors, c: &Cursor) {
    let text = c.str();
    if c.is_absent() || is_normal_uid(text) {
        return;
    }
    let detail = match text.len() {
        36 if !is_normal_uid(&text.to_lowercase()) => "error validating uid: invalid UUID format".to_owned(),
        32 | 36 | 38 | 45 => {
            "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
                              hexadecimal characters"
                .to_owned()
        }
        length => format!("error validating uid: invalid UUID length: {length}"),
    };
    check::invalid_str(e, c, detail);
}

fn is_normal_uid(text: &str) -> bool {
    let digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    let mut bytes = text.bytes().enumerate();
    text.len() == 36
        && bytes.all(|(index, byte)| match index {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => digit(byte),
        })
}

/// An object whose meaning only a driver knows.
pub fn raw_object(e: &mut FieldErrors, c: &Cursor, bytes_max: usize) {
    match c.value() {
        Value::Null => e.required(c.path(), ""),
        value if value.to_string().len() > bytes_max => e.too_long(c.path(), bytes_max),
        Value::Object(_) => {}
        _ => e.invalid(c.path(), "<value omitted>", "must be a valid JSON object"),
    }
}

/// Configuration only a driver understands.
pub fn opaque(e: &mut FieldErrors, c: &Cursor) {
    const PARAMETERS_BYTES_MAX: usize = 10 * 1024;
    let opaque = c.child("opaque");
    if opaque.is_absent() {
        e.required(opaque.path(), "");
        return;
    }
    drivers::csi_driver(e, &opaque.child("driver"));
    raw_object(e, &opaque.child("parameters"), PARAMETERS_BYTES_MAX);
}

/// `bindingConditions` must come before a pod is bound, `bindingFailureConditions` must not.
pub fn binding_conditions(e: &mut FieldErrors, c: &Cursor) {
    let (wanted, failures) = (c.child("bindingConditions"), c.child("bindingFailureConditions"));
    for list in [&wanted, &failures] {
        if bounded(e, list, CONDITIONS_MAX) {
            for condition in list.items() {
                check::label_name(e, &condition);
            }
        }
    }
    distinct(e, &wanted, |condition| condition.str().to_owned());
    distinct(e, &failures, |condition| condition.str().to_owned());
    let wanted_types = cells::texts(wanted.value());
    for failure in failures.items() {
        if wanted_types.contains(failure.str()) {
            let detail = "bindingFailureConditions must not overlap with bindingConditions";
            check::invalid_str(e, &failure, detail);
        }
    }
    for (list, other, detail) in [
        (
            &wanted,
            &failures,
            "bindingConditions are required to use bindingFailureConditions",
        ),
        (
            &failures,
            &wanted,
            "bindingFailureConditions are required to use bindingConditions",
        ),
    ] {
        if list.is_empty() && !other.is_empty() {
            check::invalid(e, list, detail);
        }
    }
}

/// Why a device should not be used.
pub fn taint(e: &mut FieldErrors, c: &Cursor) {
    check::label_name(e, &c.child("key"));
    let value = c.child("value");
    if !value.str().is_empty() {
        check::named(e, &value, names::is_valid_label_value);
    }
    check::one_of(e, &c.child("effect"), EFFECTS);
}

/// The taints a request does not mind.
pub fn tolerations(e: &mut FieldErrors, list: &Cursor) {
    for c in list.items() {
        let (key, value, effect) = (c.child("key"), c.child("value"), c.child("effect"));
        if !key.str().is_empty() {
            check::label_name(e, &key);
        }
        check::one_of(e, &c.child("operator"), &["Equal", "Exists"]);
        match c.child("operator").str() {
            "Exists" if !value.str().is_empty() => {
                check::invalid_str(e, &value, "must be empty for operator `Exists`");
            }
            "Equal" => check::named(e, &value, names::is_valid_label_value),
            _ => {}
        }
        if !effect.str().is_empty() {
            check::supported(e, &effect, EFFECTS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::errors;
    use serde_json::json;

    #[test]
    fn names_of_attributes() {
        for (name, expected) in [
            ("memory", ""),
            ("gpu.example.com/memory", ""),
            ("/memory", "the domain must not be empty"),
            ("gpu.example.com/", "the name must not be empty"),
            ("a-b", "a valid C identifier"),
        ] {
            let mut e = FieldErrors::default();
            qualified_name(&mut e, &Path::new("a"), name);
            let found = errors(&e).concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{name}: {found}"
            );
        }
    }

    #[test]
    fn identifiers_of_shares() {
        for (id, expected) in [
            ("0a1b2c3d-0000-1111-2222-333344445555", ""),
            ("0A1B2C3D-0000-1111-2222-333344445555", "normalized form"),
            ("0x1b2c3d-0000-1111-2222-333344445555", "invalid UUID format"),
            ("short", "invalid UUID length: 5"),
        ] {
            let mut e = FieldErrors::default();
            share_id(&mut e, &Cursor::root(&json!(id)));
            let found = errors(&e).concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{id}: {found}"
            );
        }
    }
}
