//! Gives the default StorageClass to claims that were created before there was one.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_controller::{Action, Plan};
use keelson_rules::volumes::{default_class_rank, is_default_class, stated_class};
use kube::ResourceExt;

pub(super) fn is_marked(class: &StorageClass) -> bool {
    is_default_class(|key| class.annotations().get(key).map(String::as_str))
}

/// The name of the class that applies.
pub(super) fn among(classes: &[Arc<StorageClass>]) -> Option<&str> {
    let marked = classes.iter().filter(|class| is_marked(class));
    let ranks = marked.filter_map(|class| {
        let meta = &class.metadata;
        Some(default_class_rank(
            &meta.creation_timestamp,
            meta.name.as_deref()?,
        ))
    });
    ranks.min().map(|(_, name)| name)
}

/// `None` if the claim has chosen a class, or chosen to have none.
pub(super) fn assign(claim: &PersistentVolumeClaim, default: &str) -> Option<Plan> {
    stated_class(claim).is_none().then(|| {
        let mut updated = claim.clone();
        updated.spec.get_or_insert_default().storage_class_name = Some(default.to_owned());
        Plan::of(vec![Action::update(&updated)])
    })
}
