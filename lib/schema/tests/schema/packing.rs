//! The same generated writes on a packed object and on a plain one.

use keelson_machinery::Status;
use keelson_schema::managed::{self, packed};
use keelson_schema::{json as encoding, types};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::{Value, json};

#[derive(Clone, Debug)]
enum Verb {
    Update,
    /// An update that also clears `managedFields`.
    Reset,
    Apply {
        force: bool,
    },
}

/// Changes to a Deployment, with their verb and manager.
fn write() -> impl Strategy<Value = (Verb, &'static str, Value)> {
    let verb = prop_oneof![
        3 => Just(Verb::Update),
        1 => Just(Verb::Reset),
        5 => any::<bool>().prop_map(|force| Verb::Apply { force }),
    ];
    let names = || subsequence(vec!["a", "b<", "c\"", "\0d"], 0..=3);
    let object = (names(), names(), 0..3_u8).prop_map(|(labels, containers, number)| {
        let labels = Value::from_iter(labels.into_iter().map(|name| (name, number.to_string())));
        let container = |name| json!({"name": name, "image": number.to_string()});
        let containers = Value::from_iter(containers.into_iter().map(container));
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "labels": labels},
            "spec": {"replicas": number, "template": {"spec": {"containers": containers}}}})
    });
    (verb, select(vec!["one", "two", "three"]), object)
}

fn perform(
    live: Option<&Value>,
    write: &(Verb, &str, Value),
    now: &str,
    packs: bool,
) -> Result<Value, Status> {
    let (def, (verb, manager, object)) = (types::of("apps", "v1", "Deployment").unwrap(), write);
    if let Verb::Apply { force } = *verb {
        return match packs {
            true => managed::apply_packed(live, object, def.into(), manager, force, "", now),
            false => managed::apply(live, object, def, manager, force, "", now),
        };
    }
    let mut new = object.clone();
    new["metadata"]["managedFields"] = match (verb, live) {
        (Verb::Reset, _) => json!([{}]),
        (_, live) => live.map_or(Value::Null, |live| live["metadata"]["managedFields"].clone()),
    };
    match packs {
        true => managed::update_packed(live, &mut new, def.into(), manager, "", now),
        false => managed::update(live, &mut new, def, manager, "", now),
    }
    Ok(new)
}

proptest! {
    #[test]
    fn packing_changes_no_result(writes in prop::collection::vec(write(), 1..8)) {
        let def = types::of("apps", "v1", "Deployment").unwrap();
        let (mut with, mut without) = (None, None);
        for (second, write) in writes.iter().enumerate() {
            let now = format!("2026-01-01T00:00:0{second}Z");
            match (perform(with.as_ref(), write, &now, true), perform(without.as_ref(), write, &now, false)) {
                (Ok(one), Ok(other)) => {
                    prop_assert_eq!(packed::to_vec(&one, def), encoding::to_vec(&other, def));
                    (with, without) = (Some(one), Some(other));
                }
                (one, other) => prop_assert_eq!(one.err(), other.err()),
            }
        }
    }
}
