//! Protection finalizers: added to live objects, removed from deleted objects that are no longer in use.

use keelson_controller::action::Kind;
use keelson_controller::{Action, Plan};

/// The next step for an object, given whether it is in use.
pub fn reconcile<K: Kind + Clone>(object: &K, finalizer: &str, is_used: bool) -> Plan {
    let meta = object.metadata();
    let is_set = meta.finalizers.iter().flatten().any(|own| own == finalizer);
    let mut updated = object.clone();
    let finalizers = updated.metadata_mut().finalizers.get_or_insert_default();
    match (meta.deletion_timestamp.is_some(), is_set) {
        (false, false) => finalizers.push(finalizer.to_owned()),
        (true, true) if is_used => return Plan::waiting("it is in use"),
        (true, true) => finalizers.retain(|own| own != finalizer),
        _ => return Plan::nothing(),
    }
    Plan::of(vec![Action::update(&updated)])
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn finalizer_is_removed_once_deleted_and_unused() {
        let deleted = json!("2030-01-01T00:00:00Z");
        let table = [
            (Value::Null, json!(["x"]), false, Some(json!(["x", "keep"]))),
            (Value::Null, json!(["keep"]), true, None),
            (deleted.clone(), json!(["keep"]), true, None),
            (deleted.clone(), json!(["x", "keep"]), false, Some(json!(["x"]))),
            (deleted, json!(["x"]), false, None),
        ];
        for (deletion, finalizers, used, expected) in table {
            let object =
                json!({"metadata": {"name": "a", "deletionTimestamp": deletion, "finalizers": finalizers}});
            let object: ConfigMap = serde_json::from_value(object).unwrap();
            let plan = reconcile(&object, "keep", used);
            let left = plan
                .actions
                .first()
                .map(|action| action.body["metadata"]["finalizers"].clone());
            assert_eq!(left, expected, "{finalizers} used={used}");
        }
    }
}
