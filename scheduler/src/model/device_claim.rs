//! A pod's references to ResourceClaims.

use k8s_openapi::api::core::v1::Pod;
use keelson_rules::devices::{self as rules, ClaimName};

/// A ResourceClaim that a pod needs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClaimRef {
    /// Not generated from its template yet.
    Pending,
    /// A generated claim must be controlled by the pod with the uid `owner`.
    Named { name: Box<str>, owner: Option<String> },
}

impl ClaimRef {
    /// The distinct claims of a pod.
    pub fn of_pod(pod: &Pod) -> Box<[Self]> {
        let claims = rules::pod_claims(pod)
            .iter()
            .filter_map(|entry| match rules::claim_name(pod, entry) {
                ClaimName::NotNeeded => None,
                ClaimName::Pending => Some(Self::Pending),
                ClaimName::Known(name) => Some(Self::Named {
                    name: name.into(),
                    owner: entry
                        .resource_claim_template_name
                        .as_ref()
                        .and(pod.metadata.uid.clone()),
                }),
            });
        super::distinct(claims)
    }
}
