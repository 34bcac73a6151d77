//! What a ResourceClaim uses of the extended resources that its device classes provide.

use serde_json::Value;

use super::usage::{DEVICE_CLASS_SUFFIX, RESOURCE_CLAIMS, usage};
use crate::extended_resources::{CLAIM_ANNOTATION, ExtendedResources, IMPLICIT_PREFIX};
use crate::json::{items, str_of};
use crate::resources::{self, ResourceList};

/// The name and uid of the pod for whose extended resources the claim was created.
pub fn extended_claim_pod(claim: &Value) -> Option<(&str, &str)> {
    let meta = &claim["metadata"];
    let owner = items(&meta["ownerReferences"]).find(|owner| owner["controller"] == true)?;
    (meta["annotations"][CLAIM_ANNOTATION] == "true" && owner["kind"] == "Pod" && owner["apiVersion"] == "v1")
        .then(|| (str_of(&owner["name"]), str_of(&owner["uid"])))
}

/// The claim's devices as `requests.*` of extended resources, without those that its pod is already charged for.
///
/// `pod` is the one that [`extended_claim_pod`] names. `claims` are those of the namespace, and are read only with a pod.
pub fn extended_usage<'a>(
    claim: &Value,
    classes: &ExtendedResources,
    pod: Option<&Value>,
    claims: impl IntoIterator<Item = &'a Value>,
) -> ResourceList {
    let mut extended = ResourceList::new();
    for (name, count) in usage(&RESOURCE_CLAIMS, claim) {
        let Some(class) = name.strip_suffix(DEVICE_CLASS_SUFFIX) else {
            continue;
        };
        let explicit = classes.resource_of(class).map(|name| format!("requests.{name}"));
        let names = explicit
            .into_iter()
            .chain([format!("requests.{IMPLICIT_PREFIX}{class}")]);
        resources::add(&mut extended, &names.map(|name| (name, count)).collect());
    }
    if let Some(pod) = pod.filter(|pod| is_claim_of(claim, pod, claims)) {
        for (name, charged) in usage(&keelson_machinery::GroupResource::new("", "pods"), pod) {
            extended
                .entry(name)
                .and_modify(|count| *count = count.sub(&charged));
        }
    }
    extended.retain(|_, count| count.sign() > 0);
    extended
}

/// A pod pays for one claim: the one that its status names, or else its oldest. Tenants can create more of them.
fn is_claim_of<'a>(claim: &Value, pod: &Value, claims: impl IntoIterator<Item = &'a Value>) -> bool {
    fn rank<'c>(claim: &'c Value, pod: &Value) -> (bool, bool, &'c str, &'c str) {
        let meta = &claim["metadata"];
        let (name, created) = (str_of(&meta["name"]), str_of(&meta["creationTimestamp"]));
        let is_named = pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"] == name;
        (!is_named, created.is_empty(), created, name)
    }
    let is_owned =
        |claim: &Value| extended_claim_pod(claim).is_some_and(|(_, uid)| pod["metadata"]["uid"] == uid);
    let mut owned = claims.into_iter().filter(|other| is_owned(other));
    is_owned(claim) && owned.all(|other| rank(other, pod) >= rank(claim, pod))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_pays_for_one_claim_only() {
        let class = json!({"metadata": {"name": "c"}, "spec": {"extendedResourceName": "example.com/gpu"}});
        let classes = ExtendedResources::from_json([&class]);
        let container = json!({"resources": {"requests": {"example.com/gpu": "2"}}});
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}});
        let claims = ["a", "b"].map(|name| {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
            json!({
                "metadata": {"name": name, "annotations": {CLAIM_ANNOTATION: "true"}, "ownerReferences": [owner]},
                "spec": {"devices": {"requests": [{"exactly": {"deviceClassName": "c", "count": 2}}]}},
            })
        });
        let names = |claim, pod| Vec::from_iter(extended_usage(claim, &classes, pod, &claims).into_keys());
        let (implicit, explicit) = (
            "requests.deviceclass.resource.kubernetes.io/c",
            "requests.example.com/gpu",
        );
        assert_eq!(names(&claims[0], Some(&pod)), [implicit]);
        assert_eq!(names(&claims[1], Some(&pod)), [implicit, explicit]);
        assert_eq!(names(&claims[0], None), [implicit, explicit]);

        let quota = json!({"status": {"hard": {explicit: "3"}, "used": {explicit: "2"}}});
        let more = extended_usage(&claims[0], &classes, None, &claims);
        let refused =
            crate::quota::charge_with(&RESOURCE_CLAIMS, &quota, &claims[0], None, &more).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("requested: requests.example.com/gpu=2"),
            "{refused}"
        );
    }
}
