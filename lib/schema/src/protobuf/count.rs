//! Counts the objects in a message without building them.

use super::wire::{self, Payload};
use crate::decode::{self, DEPTH_MAX};
use crate::types::{Shape, TypeDef, WireTarget};

/// The objects in a message, as `decode::size` defines them. The count stops where the reader would fail.
pub(crate) fn count_objects(message: &[u8], def: &TypeDef) -> usize {
    1 + within(message, def, DEPTH_MAX)
}

fn within(message: &[u8], def: &TypeDef, depth: usize) -> usize {
    let Some(depth) = depth.checked_sub(1) else {
        return 0;
    };
    sum(message, |number, bytes| {
        let at = def.wire.binary_search_by_key(&number, |entry| entry.number);
        match at.map(|at| &def.wire[at].target) {
            Ok(WireTarget::Inline(inlined)) => within(bytes, inlined, depth),
            Ok(WireTarget::Field(index)) => field(bytes, &def.fields[*index as usize].shape, depth),
            Err(_) => 0,
        }
    })
}

fn field(bytes: &[u8], shape: &Shape, depth: usize) -> usize {
    let item = |bytes, def| 1 + within(bytes, def, depth);
    match shape {
        Shape::Object(def) => item(bytes, def),
        Shape::List(inner) => match &**inner {
            Shape::Object(def) => item(bytes, def),
            other => field(bytes, other, depth),
        },
        // An entry without a value has the zero value.
        Shape::Map(inner) => {
            let value = sum(bytes, |number, bytes| match number {
                2 => field(bytes, inner, depth),
                _ => 0,
            });
            value.max(matches!(**inner, Shape::Object(_)).into())
        }
        Shape::Any => sum(bytes, |_, json| decode::size::count_objects(json)),
        Shape::SchemaOrArray(def) | Shape::SchemaOrBool(def) => sum(bytes, |_, bytes| item(bytes, def)),
        Shape::SchemaOrStrings(def) => sum(bytes, |number, bytes| match number {
            1 => item(bytes, def),
            _ => 0,
        }),
        _ => 0,
    }
}

/// Adds up `count` over the fields that hold bytes or messages.
fn sum<'a>(message: &'a [u8], count: impl Fn(u32, &'a [u8]) -> usize) -> usize {
    let mut total = 0;
    // The reader reports a broken message.
    _ = wire::each_field(message, |number, payload| {
        if let Payload::Bytes(bytes) = payload {
            total += count(number, bytes);
        }
        Ok(())
    });
    total
}
