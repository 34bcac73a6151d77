//! Builds values from parser events: aliases, merge keys, duplicate keys and size limits.

use std::collections::HashMap;
use std::fmt::Write as _;

use serde_json::{Map, Value};

use super::events::{Event, EventKind, Parser};
use super::{DuplicateKey, Error, scalar};
use crate::excerpt;

/// Maximum nesting, as for JSON: serde_json refuses the 128th level.
const DEPTH_MAX: usize = 127;
/// Maximum nodes in one document.
const NODES_MAX: usize = 1_000_000;
/// Maximum memory that the anchors and aliases of one stream may copy.
const COPIED_BYTES_MAX: usize = 32 << 20;
/// The memory charged for a copied node, besides its text.
const NODE_BYTES: usize = 128;
const DUPLICATES_MAX: usize = 100;

pub(super) struct Composer<'input> {
    parser: Parser<'input>,
    anchors: HashMap<String, Value>,
    nodes: usize,
    copied_bytes: usize,
    path: String,
    pub duplicates: Vec<DuplicateKey>,
}

impl<'input> Composer<'input> {
    pub fn new(input: &'input [u8]) -> Self {
        Self {
            parser: Parser::new(input),
            anchors: HashMap::new(),
            nodes: 0,
            copied_bytes: 0,
            path: String::new(),
            duplicates: Vec::new(),
        }
    }

    pub fn next_document(&mut self) -> Result<Option<Value>, Error> {
        self.anchors.clear();
        self.nodes = 0;
        let event = self.parser.next()?;
        self.node(event, 0)
    }

    /// The node that starts with `event`; `None` at the end of its parent.
    fn node(&mut self, event: Event, depth: usize) -> Result<Option<Value>, Error> {
        check_depth(depth)?;
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(Error::Content(format!(
                "document has more than {NODES_MAX} nodes"
            )));
        }
        let value = match event.kind {
            EventKind::End => return Ok(None),
            EventKind::Scalar(scalar) => scalar::resolve(scalar)?,
            EventKind::SequenceStart => self.sequence(depth + 1)?,
            EventKind::MappingStart => self.mapping(depth + 1)?,
            EventKind::Alias(name) => {
                let unknown = || Error::Content(format!("unknown anchor '{name}' referenced"));
                let value = self.anchors.get(&name).ok_or_else(unknown)?;
                charge_copy(value, depth, &mut self.copied_bytes)?;
                value.clone()
            }
        };
        if let Some(anchor) = event.anchor {
            charge_copy(&value, depth, &mut self.copied_bytes)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(Some(value))
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, Error> {
        let (mut items, parent) = (Vec::new(), self.path.len());
        loop {
            write!(self.path, "[{}]", items.len()).expect("writing to a string cannot fail");
            let event = self.parser.next()?;
            let item = self.node(event, depth)?;
            self.path.truncate(parent);
            match item {
                Some(item) => items.push(item),
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Error> {
        let (mut map, parent) = (Map::new(), self.path.len());
        loop {
            let event = self.parser.next()?;
            let is_merge = matches!(&event.kind, EventKind::Scalar(key) if key.plain && key.text == "<<");
            let Some(key) = self.node(event, depth)? else {
                return Ok(Value::Object(map));
            };
            let key = scalar::key_text(key)?;
            self.path.extend([".", &key]);
            let event = self.parser.next()?;
            let line = event.line;
            let value = self.node(event, depth)?.unwrap_or_default();
            self.path.truncate(parent);
            if is_merge {
                self.merge(&mut map, value, line)?;
            } else {
                self.insert(&mut map, key, value, line);
            }
        }
    }

    /// As in kubectl, a merge overrides the keys written before it, and earlier sources override later ones.
    fn merge(&mut self, map: &mut Map<String, Value>, sources: Value, line: u64) -> Result<(), Error> {
        let sources = match sources {
            Value::Array(sources) => sources,
            source => vec![source],
        };
        for source in sources.into_iter().rev() {
            let Value::Object(entries) = source else {
                return Err(Error::Content(
                    "map merge requires map or sequence of maps as the value".into(),
                ));
            };
            // Nested merges move the same entries once for each level.
            self.nodes += entries.len();
            for (key, value) in entries {
                self.insert(map, key, value, line);
            }
        }
        Ok(())
    }

    fn insert(&mut self, map: &mut Map<String, Value>, key: String, value: Value, line: u64) {
        if self.duplicates.len() < DUPLICATES_MAX && map.contains_key(&key) {
            let path = match self.path.strip_prefix('.').unwrap_or(&self.path) {
                "" => excerpt::of(&key),
                parents => excerpt::of(format_args!("{parents}.{key}")),
            };
            self.duplicates.push(DuplicateKey {
                line,
                key: excerpt::of(&key),
                path,
            });
        }
        map.insert(key, value);
    }
}

fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        return Err(Error::Content(format!("exceeded max depth of {DEPTH_MAX}")));
    }
    Ok(())
}

/// Adds the size of a copy of `value` at `depth` to `total`, and checks the limits.
fn charge_copy(value: &Value, depth: usize, total: &mut usize) -> Result<(), Error> {
    check_depth(depth)?;
    *total += NODE_BYTES + value.as_str().map_or(0, str::len);
    if *total > COPIED_BYTES_MAX {
        return Err(Error::Content("document contains excessive aliasing".into()));
    }
    match value {
        Value::Array(items) => items
            .iter()
            .try_for_each(|item| charge_copy(item, depth + 1, total)),
        Value::Object(entries) => entries.iter().try_for_each(|(key, item)| {
            *total += key.len();
            charge_copy(item, depth + 1, total)
        }),
        _ => Ok(()),
    }
}
