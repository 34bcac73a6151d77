//! Lists of `metav1.Condition`.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};

/// A condition of an object's current generation.
pub fn new(
    object: &ObjectMeta,
    type_: &str,
    holds: bool,
    reason: &str,
    message: String,
    now: Timestamp,
) -> Condition {
    Condition {
        type_: type_.to_owned(),
        status: status(holds).to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: object.generation,
        last_transition_time: Time(now),
    }
}

/// "True" or "False".
pub fn status(holds: bool) -> &'static str {
    if holds { "True" } else { "False" }
}

/// Adds or replaces a condition. It keeps its time while its status stays the same.
pub fn set(all: &mut Vec<Condition>, mut new: Condition) {
    match all.iter_mut().find(|old| old.type_ == new.type_) {
        Some(old) => {
            if old.status == new.status {
                new.last_transition_time = old.last_transition_time.clone();
            }
            *old = new;
        }
        None => all.push(new),
    }
}
