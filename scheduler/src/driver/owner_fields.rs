//! Decodes Services and workloads without their large fields. The scheduler reads only their selectors.

use std::marker::PhantomData;

use keelson_client::Object;
use keelson_client::projection::Projection;

#[derive(Clone, Debug)]
pub(super) struct SelectorFields<K>(PhantomData<K>);

impl<K: Object> Projection for SelectorFields<K> {
    type Object = K;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &["annotations", "managedFields", "ownerReferences"],
            "ReplicaSetSpec" | "ReplicationControllerSpec" => &["template"],
            "StatefulSetSpec" => &["template", "volumeClaimTemplates"],
            "ServiceSpec" => &["ports"],
            _ => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;
    use keelson_client::projection::Projected;
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_the_selector_and_no_template() {
        let selector = json!({"matchLabels": {"template": "a"}});
        let spec = json!({"selector": selector, "template": "unread", "volumeClaimTemplates": "unread"});
        let set: Projected<SelectorFields<StatefulSet>> =
            serde_json::from_str(&json!({"spec": spec}).to_string()).unwrap();
        assert_eq!(json!(set.0.spec)["selector"], selector);
    }
}
