//! JSON patch operations in upstream's dialect of RFC 6902.
//!
//! Negative indexes count from the end, an absent field reads as null, `replace` adds an absent field, and a missing
//! `value` is null. Scripts and webhooks rely on all of these.

use serde_json::Value;

use crate::decode::DEPTH_MAX;

/// Maximum JSON text that the `copy` operations of one patch may add; each one can double the object.
const COPIED_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Maximum values that one patch may shift within lists or carry to a deeper place.
pub(super) const MOVED_VALUES_MAX: usize = 100_000_000;

/// Why a patch is not applied.
#[derive(Debug, PartialEq)]
pub(super) enum Failure<'a> {
    /// The first operation that fails.
    Operation(&'a Value),
    TooManyMoved,
}

/// What the operations so far have cost.
#[derive(Default)]
struct Spent {
    copied_bytes: usize,
    moved_values: usize,
}

pub(super) fn apply(
    mut object: Value,
    operations: &[Value],
    moved_values_max: usize,
) -> Result<Value, Failure<'_>> {
    let mut spent = Spent::default();
    for operation in operations {
        apply_one(&mut object, operation, &mut spent).ok_or(Failure::Operation(operation))?;
        if spent.moved_values > moved_values_max {
            return Err(Failure::TooManyMoved);
        }
    }
    Ok(object)
}

fn apply_one(object: &mut Value, operation: &Value, spent: &mut Spent) -> Option<()> {
    let (op, path) = (operation["op"].as_str()?, operation["path"].as_str()?);
    let from = operation["from"].as_str();
    let value = match op {
        "add" | "replace" => operation["value"].clone(),
        "move" => remove(object, from?, spent)?,
        "copy" => {
            let value = get(object, from?)?;
            spent.copied_bytes += value.to_string().len();
            value.clone()
        }
        "remove" => {
            remove(object, path, spent)?;
            return Some(());
        }
        "test" if *get(object, path)? == operation["value"] => return Some(()),
        _ => return None,
    };
    let depth = |pointer: &str| pointer.matches('/').count();
    let has_fitted = op == "move" && depth(path) <= depth(from?);
    if spent.copied_bytes > COPIED_BYTES_MAX
        || !(has_fitted || fits(&value, DEPTH_MAX.saturating_sub(depth(path)), spent))
    {
        return None;
    }
    put(object, path, value, op == "replace", spent)
}

/// Whether objects and lists are nested at most `levels` deep.
fn fits(value: &Value, levels: usize, spent: &mut Spent) -> bool {
    spent.moved_values += 1;
    match value {
        Value::Array(items) => levels > 0 && items.iter().all(|item| fits(item, levels - 1, spent)),
        Value::Object(map) => levels > 0 && map.values().all(|item| fits(item, levels - 1, spent)),
        _ => true,
    }
}

/// The container that a pointer's last token refers into, and that token.
fn parent<'a>(mut object: &'a mut Value, pointer: &str) -> Option<(&'a mut Value, String)> {
    let unescape = |token: &str| token.replace("~1", "/").replace("~0", "~");
    let (parents, last) = pointer.rsplit_once('/')?;
    for token in parents.split('/').skip(1) {
        object = match object {
            Value::Array(items) => index(token, items.len()).map(|at| &mut items[at])?,
            other => other.get_mut(unescape(token))?,
        };
    }
    Some((object, unescape(last)))
}

fn index(token: &str, length: usize) -> Option<usize> {
    let index: isize = token.parse().ok()?;
    let origin = if index < 0 { length } else { 0 };
    origin.checked_add_signed(index).filter(|index| *index < length)
}

fn get<'a>(object: &'a mut Value, pointer: &str) -> Option<&'a Value> {
    if pointer.is_empty() {
        return Some(object);
    }
    match parent(object, pointer)? {
        (Value::Array(items), token) => items.get(index(&token, items.len())?),
        (Value::Object(map), key) => Some(map.get(&key).unwrap_or(&Value::Null)),
        _ => None,
    }
}

fn remove(object: &mut Value, pointer: &str, spent: &mut Spent) -> Option<Value> {
    match parent(object, pointer)? {
        (Value::Array(items), token) => {
            let at = index(&token, items.len())?;
            spent.moved_values += items.len() - at;
            Some(items.remove(at))
        }
        (other, key) => other.as_object_mut()?.remove(&key),
    }
}

fn put(object: &mut Value, pointer: &str, value: Value, replace: bool, spent: &mut Spent) -> Option<()> {
    if pointer.is_empty() {
        *object = value;
        return Some(());
    }
    match parent(object, pointer)? {
        (Value::Array(items), token) if replace => {
            let at = index(&token, items.len())?;
            items[at] = value;
        }
        (Value::Array(items), token) if token == "-" => items.push(value),
        (Value::Array(items), token) => {
            let at = index(&token, items.len() + 1)?;
            spent.moved_values += items.len() - at;
            items.insert(at, value);
        }
        (other, key) => drop(other.as_object_mut()?.insert(key, value)),
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_deeper_moves_and_shifted_items_count_against_the_limit() {
        let there_and_back = |from: &str, to: &str| {
            let pair =
                [(from, to), (to, from)].map(|(from, to)| json!({"op": "move", "from": from, "path": to}));
            let operations: Vec<Value> = pair.into_iter().cycle().take(100).collect();
            let object = json!({"a": vec![0; 1_000], "c": {}});
            match apply(object.clone(), &operations, 10_000) {
                Ok(patched) => patched == object,
                Err(Failure::TooManyMoved) => false,
                Err(other) => panic!("{other:?}"),
            }
        };
        assert!(there_and_back("/a", "/b"));
        assert!(there_and_back("/a/999", "/b"));
        assert!(!there_and_back("/a", "/c/a"));
        assert!(!there_and_back("/a/0", "/b"));
    }
}
