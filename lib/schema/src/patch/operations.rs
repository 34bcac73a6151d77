//! JSON patch operations in upstream's dialect of RFC 6902.
//!
//! Negative indexes count from the end, an absent field reads as null, `replace` adds an absent field, and a missing
//! `value` is null. Scripts and webhooks rely on all of these.

use serde_json::Value;

use crate::decode::{DEPTH_MAX, is_deeper_than};

/// Maximum JSON text that the `copy` operations of one patch may add; each one can double the object.
const COPIED_BYTES_MAX: usize = 3 * 1024 * 1024;

/// The patched object, or the first operation that fails.
pub(super) fn apply(mut object: Value, operations: &[Value]) -> Result<Value, &Value> {
    let mut copied_bytes = 0;
    for operation in operations {
        apply_one(&mut object, operation, &mut copied_bytes).ok_or(operation)?;
    }
    Ok(object)
}

fn apply_one(object: &mut Value, operation: &Value, copied_bytes: &mut usize) -> Option<()> {
    let (op, path) = (operation["op"].as_str()?, operation["path"].as_str()?);
    let value = match op {
        "add" | "replace" => operation["value"].clone(),
        "move" => remove(object, operation["from"].as_str()?)?,
        "copy" => {
            let value = get(object, operation["from"].as_str()?)?;
            *copied_bytes += value.to_string().len();
            value.clone()
        }
        "remove" => {
            remove(object, path)?;
            return Some(());
        }
        "test" if *get(object, path)? == operation["value"] => return Some(()),
        _ => return None,
    };
    if *copied_bytes > COPIED_BYTES_MAX
        || is_deeper_than(&value, DEPTH_MAX.saturating_sub(path.matches('/').count()))
    {
        return None;
    }
    put(object, path, value, op == "replace")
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

fn remove(object: &mut Value, pointer: &str) -> Option<Value> {
    match parent(object, pointer)? {
        (Value::Array(items), token) => index(&token, items.len()).map(|at| items.remove(at)),
        (other, key) => other.as_object_mut()?.remove(&key),
    }
}

fn put(object: &mut Value, pointer: &str, value: Value, replace: bool) -> Option<()> {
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
        (Value::Array(items), token) => items.insert(index(&token, items.len() + 1)?, value),
        (other, key) => drop(other.as_object_mut()?.insert(key, value)),
    }
    Some(())
}
