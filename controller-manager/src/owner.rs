//! Controller references, adoption and release.
//!
//! A matching orphan is adopted, and an owned object that no longer matches is released. Before an adoption the owner
//! is read live, so that an owner being deleted adopts nothing. While an adoption is refused, the orphan counts as owned,
//! so that it gets no replacement, but its future owner neither changes nor deletes it.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_client::{Informer, Object};
use keelson_controller::action::Kind;
use keelson_controller::{Action, Plan, Verb};
use keelson_rules::selector::Labels;
use serde_json::json;

use crate::pod_cache::CachedPod;
use crate::refusals::{self, Refusals};

/// An object that a controller can own. A cached pod keeps these values outside its `ObjectMeta`.
pub trait Dependent: Kind {
    fn labels(&self) -> Option<&Labels> {
        self.metadata().labels.as_ref()
    }

    /// The owner that controls it.
    fn controller(&self) -> Option<&OwnerReference> {
        controller_of(self.metadata())
    }
}

impl Dependent for ControllerRevision {}
impl Dependent for EndpointSlice {}
impl Dependent for Job {}
impl Dependent for PersistentVolumeClaim {}
impl Dependent for ReplicaSet {}
impl Dependent for ResourceClaim {}

impl Dependent for CachedPod {
    fn labels(&self) -> Option<&Labels> {
        CachedPod::labels(self)
    }

    fn controller(&self) -> Option<&OwnerReference> {
        controller_among(self.owner_references())
    }
}

/// Name of the index that maps objects to their controller's uid, or orphans to their namespace.
pub const INDEX: &str = "controller";

/// Index values for `INDEX`.
pub fn index<K: Dependent>(object: &K) -> Vec<String> {
    let meta = object.metadata();
    vec![match object.controller() {
        Some(owner) => owner.uid.clone(),
        None => orphans(meta.namespace.as_deref().unwrap_or_default()),
    }]
}

/// The index value of a namespace's orphans.
pub fn orphans(namespace: &str) -> String {
    format!("orphans/{namespace}")
}

/// What an owner has or may adopt: everything it controls, and its namespace's orphans.
pub fn candidates<K: Object>(objects: &Informer<K>, namespace: &str, uid: &str) -> Vec<Arc<K>> {
    let mut all = objects.by_index(INDEX, uid);
    all.extend(objects.by_index(INDEX, &orphans(namespace)));
    all
}

/// The owner that controls an object.
pub fn controller_of(meta: &ObjectMeta) -> Option<&OwnerReference> {
    controller_among(meta.owner_references.as_ref()?)
}

fn controller_among(owners: &[OwnerReference]) -> Option<&OwnerReference> {
    owners.iter().find(|owner| owner.controller == Some(true))
}

/// A controller reference to `owner`, which blocks its foreground deletion.
pub fn reference<K: Kind>(owner: &K) -> OwnerReference {
    reference_as(owner.metadata(), K::API_VERSION, K::KIND)
}

/// The same for an owner known by its parts.
pub fn reference_as(owner: &ObjectMeta, api_version: &str, kind: &str) -> OwnerReference {
    OwnerReference {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        name: owner.name.clone().unwrap_or_default(),
        uid: owner.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// The candidates that belong to the owner, and the patches that adopt and release candidates.
#[derive(Debug)]
pub struct Claimed<K> {
    /// Those that it owns or adopts.
    pub owned: Vec<Arc<K>>,
    /// Adoptions and releases.
    pub plan: Plan,
}

/// The plans of an owner: its adoptions and releases in `claims`, and then those of `rest`.
pub(crate) fn after_claims(
    claims: Vec<Plan>,
    refusals: Refusals,
    rest: impl FnOnce() -> Vec<Plan>,
) -> Vec<Plan> {
    let actions = claims.iter().flat_map(|plan| &plan.actions);
    let not_owned: HashSet<String> = actions.map(|action| action.uid.clone()).collect();
    refusals.after(claims, || {
        let mut plans = rest();
        for plan in &mut plans {
            plan.actions.retain(|action| !not_owned.contains(&action.uid));
        }
        plans
    })
}

/// Sorts candidates: owned ones stay or are released, orphans that match are adopted.
pub fn claim<O: Kind, K: Dependent>(
    owner: &O,
    candidates: Vec<Arc<K>>,
    selects: impl Fn(&K) -> bool,
) -> Claimed<K> {
    let owner_meta = owner.metadata();
    let owner_leaves = owner_meta.deletion_timestamp.is_some();
    let (mut owned, mut patches) = (Vec::new(), Vec::new());
    for object in candidates {
        let meta = object.metadata();
        if meta.namespace != owner_meta.namespace {
            continue;
        }
        match object.controller() {
            Some(owner) if Some(&owner.uid) != owner_meta.uid.as_ref() => {}
            Some(_) if selects(&object) => owned.push(object),
            Some(_) if owner_leaves => {}
            Some(_) => patches.push(release(owner_meta, object.as_ref())),
            None if owner_leaves || meta.deletion_timestamp.is_some() => {}
            None if selects(&object) => {
                patches.push(adopt(owner, object.as_ref()).guarded_by(owner));
                owned.push(object);
            }
            None => {}
        }
    }
    Claimed {
        owned,
        plan: refusals::all_patches(patches),
    }
}

fn adopt<O: Kind, K: Kind>(owner: &O, object: &K) -> Action {
    let patch = json!({ "metadata": { "ownerReferences": [reference(owner)] } });
    Action::patch(Verb::StrategicPatch, object, patch).tolerating(&[404])
}

fn release<K: Kind>(owner: &ObjectMeta, object: &K) -> Action {
    let patch = json!({
        "metadata": { "ownerReferences": [{ "$patch": "delete", "uid": owner.uid }] },
    });
    // A deleted or replaced object needs no release. 422 is not tolerated, because admission policies refuse with it.
    Action::patch(Verb::StrategicPatch, object, patch).tolerating(&[404, 409])
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;

    fn pod(name: &str, owner: Option<&str>) -> Arc<CachedPod> {
        let mut pod = Pod::default();
        pod.metadata.name = Some(name.into());
        pod.metadata.uid = Some(name.into());
        pod.metadata.namespace = Some("ns".into());
        pod.metadata.owner_references = owner.map(|uid| {
            vec![OwnerReference {
                uid: uid.into(),
                controller: Some(true),
                ..OwnerReference::default()
            }]
        });
        Arc::new(pod.into())
    }

    #[test]
    fn claims() {
        let mut set = ReplicaSet::default();
        set.metadata.uid = Some("me".into());
        set.metadata.namespace = Some("ns".into());
        let candidates = || {
            vec![
                pod("match-mine", Some("me")),
                pod("stray-mine", Some("me")),
                pod("match-orphan", None),
                pod("stray-orphan", None),
                pod("match-other", Some("you")),
            ]
        };
        let selects = |pod: &CachedPod| pod.identity.name.as_ref().unwrap().starts_with("match");
        let claimed = claim(&set, candidates(), selects);
        let owned: Vec<_> = claimed
            .owned
            .iter()
            .map(|p| p.identity.name.clone().unwrap())
            .collect();
        assert_eq!(owned, ["match-mine", "match-orphan"]);
        let patched: Vec<_> = claimed
            .plan
            .actions
            .iter()
            .map(|a| (a.target.name.as_str(), a.guard.is_some()))
            .collect();
        assert_eq!(patched, [("match-orphan", true), ("stray-mine", false)]);
        let failures = [crate::testing::failure(Verb::StrategicPatch, "Pod", 422)];
        let refusals = Refusals::new(&failures, crate::testing::at(0));
        let deletions = claimed.owned.iter().map(|pod| Action::delete(pod.as_ref()));
        let plans = after_claims(vec![claimed.plan], refusals, || {
            vec![Plan::of(deletions.collect())]
        });
        let deleted: Vec<_> = plans[1].actions.iter().map(|a| &a.target.name).collect();
        assert_eq!(deleted, ["match-mine"]);
        set.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
            jiff::Timestamp::UNIX_EPOCH,
        ));
        assert!(claim(&set, candidates(), selects).plan.actions.is_empty());
    }
}
