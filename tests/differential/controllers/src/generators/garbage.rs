//! Garbage collection in a graph of owners, with finalizers and all propagation policies.

use serde_json::{Value, json};

use super::Script;
use super::random::Random;
use crate::case::{Kind, Operation};

/// Objects per level: roots, their dependents, and leaves.
const LEVEL: usize = 3;
const OBJECTS: usize = 3 * LEVEL;

pub fn generate(script: &mut Script) {
    let kinds: Vec<&str> = (0..OBJECTS)
        .map(|_| script.random.pick(&["ConfigMap", "ConfigMap", "Widget"]))
        .collect();
    for (index, kind) in kinds.iter().enumerate() {
        let random = &mut script.random;
        let metadata = json!({
            "name": name(index),
            "ownerReferences": owners(&kinds[..index], random),
            "finalizers": random.maybe(25, json!(["example.com/hold"])),
        });
        script.prepare(Operation::create(kind, json!({"metadata": metadata})));
    }
    script.fill(0, |random| {
        let index = random.below(OBJECTS);
        let patch =
            |metadata: Value| Operation::patch(kinds[index], &name(index), json!({"metadata": metadata}));
        vec![match random.below(10) {
            0..=1 => patch(json!({"finalizers": null})),
            2..=3 => patch(json!({"ownerReferences": owners(&kinds[..index], random)})),
            _ => {
                let policy = match random.pick(&["Background", "Foreground", "Foreground", "Orphan"]) {
                    // If a finalizer holds the leaf, upstream later takes its owners for part of a cycle.
                    "Foreground" if index >= 2 * LEVEL => "Background",
                    policy => policy,
                };
                Operation::delete(kinds[index], &name(index), policy)
            }
        }]
    });
}

fn name(index: usize) -> String {
    format!("object-{index}")
}

/// References to earlier objects. A cascade has one result only if no object has two owners in it, and only leaves
/// may be non-blocking.
fn owners(earlier: &[&str], random: &mut Random) -> Value {
    let level = earlier.len() / LEVEL;
    let count = [0, random.pick(&[0, 1, 1, 2, 2]), 1][level];
    let mut indexes: Vec<usize> = (0..count).map(|_| random.below(level * LEVEL)).collect();
    indexes.dedup();
    let reference = |index: usize| {
        json!({
            "apiVersion": Kind::named(earlier[index]).api_version,
            "kind": earlier[index],
            "name": name(index),
            "uid": format!("$uid:{}", name(index)),
            "blockOwnerDeletion": level == 1 || random.chance(60),
        })
    };
    indexes.into_iter().map(reference).collect()
}
