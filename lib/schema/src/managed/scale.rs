//! Ownership of the replica count, which a Scale shares with the object that it scales.
//!
//! A write to a Scale is recorded on the Scale like any other. Its owners come from the object and go back to it. Each
//! version of a custom resource may keep the count at another path.

use keelson_machinery::meta;
use serde_json::{Value, json};

use super::element::field_element;
use super::entries::{self, Entry};
use super::set::Set;

/// For an API version, an object that has only the replica count. It is empty if the version cannot be scaled.
pub type ReplicasIn<'a> = &'a dyn Fn(&str) -> Value;

/// Gives `scale` the owners of the count in `object`. The result is [packed](super::packed).
pub fn copy_owners(object: &Value, scale: &mut Value, replicas_in: ReplicasIn<'_>) {
    let mut owners = entries::read(object);
    owners.retain(|owner| owner.fields.overlaps(&leaves(&replicas_in(&owner.api_version))));
    for owner in &mut owners {
        meta::api_version(scale).clone_into(&mut owner.api_version);
        owner.fields = count_of_scale().into();
    }
    entries::write(scale, owners);
}

/// Makes the owners of the count in `scale` its only owners in `object`. The result is [packed](super::packed).
pub fn return_owners(scale: &Value, object: &mut Value, replicas_in: ReplicasIn<'_>) {
    // All entries of a Scale have its version.
    let is_same = |one: &Entry, other: &Entry| {
        (&one.manager, one.applied, &one.subresource) == (&other.manager, other.applied, &other.subresource)
    };
    let mut holders = entries::read(scale);
    holders.retain(|holder| holder.fields.overlaps(&count_of_scale()));
    let mut added = holders.clone();
    let mut owners = entries::read(object);
    for owner in &mut owners {
        let count = leaves(&replicas_in(&owner.api_version));
        if owner.fields.overlaps(&count) && holders.iter().any(|holder| is_same(holder, owner)) {
            added.retain(|holder| !is_same(holder, owner));
        } else {
            owner.fields.subtract(&count);
        }
    }
    let version = meta::api_version(object);
    for holder in added {
        // As upstream, these entries have no time.
        let mut owner = Entry::new(&holder.manager, holder.applied, version, &holder.subresource);
        owner.fields = leaves(&replicas_in(version)).into();
        owners.retain(|earlier| !earlier.is_same(&owner));
        owners.push(owner);
    }
    entries::write(object, owners);
}

fn count_of_scale() -> Set {
    leaves(&json!({"spec": {"replicas": 1}}))
}

/// The paths of all values that are not objects.
fn leaves(value: &Value) -> Set {
    let Some(fields) = value.as_object() else {
        return Set::leaf();
    };
    let mut set = Set::default();
    for (name, value) in fields {
        set.put(field_element(name), leaves(value));
    }
    set
}
