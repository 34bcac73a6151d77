//! ControllerRevisions: the template history of a DaemonSet or StatefulSet.
//!
//! The revision that matches the template is current. After a rollback the matching older revision is renumbered, not
//! recreated.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::{ObjectReference, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use keelson_client::{EventType, Informer};
use keelson_controller::{Action, Goal, Note, Plan, Verb, packed};
use keelson_rules::field::Field;
use keelson_rules::selector::Labels;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::refusals::Refusals;
use crate::revision::{hash_name, object_name};
use crate::{owner, template};

/// Label of revisions and pods that names the revision's hash.
pub const HASH_LABEL: &str = "controller-revision-hash";

/// The same on the revisions of a StatefulSet. Those written by 0.1.0 have `HASH_LABEL`.
const STATEFULSET_HASH_LABEL: &str = "controller.kubernetes.io/hash";

/// Annotation of a revision: the digest of a template that differs from it only by API defaults.
const EQUIVALENT_TO: &str = "keelson/equivalent-template";

/// The revision of the current template, or how to get one.
#[derive(Debug)]
pub enum Current {
    /// It exists and has the highest number.
    Is(Arc<ControllerRevision>),
    /// It exists, and this write renumbers or annotates it.
    Amend(Arc<ControllerRevision>, Box<Action>),
    /// This write creates it.
    Create(Box<Action>),
    /// Another object has its name: count a collision.
    Collision,
}

impl Current {
    /// The plans that provide the revision, or those of `rest` once it exists.
    pub(crate) fn plans(
        self,
        refusals: Refusals,
        count_collision: impl FnOnce() -> Action,
        rest: impl FnOnce(&ControllerRevision) -> Vec<Plan>,
    ) -> Vec<Plan> {
        let only = |action| vec![Plan::of(vec![action])];
        match self {
            Self::Is(revision) => rest(&revision),
            Self::Amend(revision, action) => refusals.after(only(*action), || rest(&revision)),
            Self::Create(action) => only(*action),
            Self::Collision => only(count_collision()),
        }
    }
}

/// The goal of an owner that lacks the revision of its template, as it always does if admission changes revisions.
pub(crate) fn goal(
    owner: &ObjectReference,
    generation: Option<i64>,
    template: &PodTemplateSpec,
    revisions: &Informer<ControllerRevision>,
) -> Option<Goal> {
    let data = patch_of(template);
    let digest = digest(&data);
    let owned = revisions.by_index(owner::INDEX, owner.uid.as_ref()?);
    let is_missing = !owned.iter().any(|revision| holds(revision, &data, &digest));
    // The progress must differ from that of the goal for pods, which is the generation.
    let progress = -1 - generation.unwrap_or(0);
    is_missing.then(|| Goal::new(owner.clone(), "ControllerRevision", progress, HashSet::new()))
}

fn number(revision: &ControllerRevision) -> i64 {
    revision.revision.as_option().copied().unwrap_or(0)
}

/// The patch that a revision holds. With 1.37's types, a missing one is null.
pub(crate) fn data(revision: &ControllerRevision) -> Option<&Value> {
    Some(&revision.data.as_option()?.0).filter(|data| !data.is_null())
}

/// Oldest first. Numbers can be equal after a restore or an adoption.
fn order(revision: &ControllerRevision) -> (i64, Option<&Time>, Option<&String>) {
    let meta = &revision.metadata;
    (
        number(revision),
        meta.creation_timestamp.as_ref(),
        meta.name.as_ref(),
    )
}

fn digest(data: &Value) -> String {
    hex::encode(Sha256::digest(data.to_string()))
}

/// The DaemonSet or StatefulSet that owns the revisions.
pub struct Owner<'a> {
    /// Its metadata.
    pub meta: &'a ObjectMeta,
    /// The owner reference for its revisions.
    pub reference: OwnerReference,
    /// Collisions so far.
    pub collisions: Option<i32>,
    /// `status.observedGeneration`.
    pub observed_generation: Option<i64>,
}

/// Whether a revision holds the template `data`, or was found equivalent to the template with this `digest`.
fn holds(revision: &ControllerRevision, data: &Value, digest: &str) -> bool {
    let alias = revision
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(EQUIVALENT_TO));
    alias.is_some_and(|alias| alias == digest)
        || self::data(revision).is_some_and(|stored| template::same(stored, data))
}

/// If the template gained fields although nobody edited it, an upgraded API server has defaulted them. This records that the
/// latest revision still stands for it, so that neither the upgrade nor a later change of scale restarts pods.
fn accept_new_defaults(
    owner: &Owner,
    revisions: &[Arc<ControllerRevision>],
    data: &Value,
    digest: &str,
) -> Option<Current> {
    let latest = revisions.iter().max_by_key(|revision| order(revision))?;
    if owner.observed_generation? != owner.meta.generation? || !template::is_subset(self::data(latest)?, data)
    {
        return None;
    }
    let patch = json!({"metadata": {"annotations": {EQUIVALENT_TO: digest}}});
    let action = Action::patch(Verb::MergePatch, latest.as_ref(), patch);
    Some(Current::Amend(latest.clone(), Box::new(action)))
}

/// Finds or makes the revision of `template` among the owner's `revisions`; `named` finds anybody's by its name.
pub fn current(
    owner: &Owner,
    template: &PodTemplateSpec,
    revisions: &[Arc<ControllerRevision>],
    named: impl Fn(&str) -> Option<Arc<ControllerRevision>>,
) -> Current {
    let data = patch_of(template);
    let digest = digest(&data);
    let highest = revisions.iter().map(|r| number(r)).max().unwrap_or(0);
    let equal = revisions.iter().filter(|r| holds(r, &data, &digest));
    if let Some(found) = equal.max_by_key(|r| order(r)) {
        if revisions.iter().all(|other| order(other) <= order(found)) {
            return Current::Is(found.clone());
        }
        let mut raised = found.as_ref().clone();
        raised.revision = Field::of(highest.saturating_add(1));
        return Current::Amend(found.clone(), Box::new(packed::update(&raised)));
    }
    if let Some(accepted) = accept_new_defaults(owner, revisions, &data, &digest) {
        return accepted;
    }
    let hash = hash_name(data.to_string().as_bytes(), owner.collisions);
    let name = object_name(owner.meta, &hash);
    match named(&name) {
        // An owner that was deleted and created again finds it before it can adopt it. Its pods are up to date.
        Some(other) if holds(&other, &data, &digest) => return Current::Is(other),
        Some(_) => return Current::Collision,
        None => {}
    }
    let mut labels: Labels = template
        .metadata
        .as_ref()
        .and_then(|m| m.labels.clone())
        .unwrap_or_default();
    let hash_label = match owner.reference.kind.as_str() {
        "StatefulSet" => STATEFULSET_HASH_LABEL,
        _ => HASH_LABEL,
    };
    labels.insert(hash_label.to_owned(), hash);
    let (mut stored, mut annotations) = (data.clone(), owner.meta.annotations.clone());
    template::spell_like_upstream(&mut stored, "");
    if stored != data {
        // Without this, releases up to 0.5.0 would take the revision for another template.
        annotations
            .get_or_insert_default()
            .insert(EQUIVALENT_TO.to_owned(), digest);
    }
    let revision = ControllerRevision {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: owner.meta.namespace.clone(),
            labels: Some(labels),
            annotations,
            owner_references: Some(vec![owner.reference.clone()]),
            ..ObjectMeta::default()
        },
        data: Field::of(RawExtension(stored)),
        revision: Field::of(highest.saturating_add(1)),
    };
    Current::Create(Box::new(
        packed::create(&revision).on_failure(creation_failure(owner)),
    ))
}

/// The owner does nothing else until its revision exists, so it has to say why.
fn creation_failure(owner: &Owner) -> Note {
    Note {
        object: ObjectReference {
            api_version: Some(owner.reference.api_version.clone()),
            kind: Some(owner.reference.kind.clone()),
            namespace: owner.meta.namespace.clone(),
            name: owner.meta.name.clone(),
            uid: owner.meta.uid.clone(),
            ..ObjectReference::default()
        },
        type_: EventType::Warning,
        reason: "FailedCreate",
        message: "Error creating ControllerRevision {name}: {error}".to_owned(),
    }
}

fn patch_of(template: &PodTemplateSpec) -> Value {
    let mut template =
        serde_json::to_value(template).expect("k8s-openapi objects have string keys and finite numbers");
    template["$patch"] = json!("replace");
    json!({ "spec": { "template": template } })
}

/// The hash a revision's pods are labelled with.
pub fn hash(revision: &ControllerRevision) -> &str {
    let labels = revision.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(HASH_LABEL).or(labels.get(STATEFULSET_HASH_LABEL)))
        .map_or("", String::as_str)
}

/// Deletes the oldest revisions beyond the limit that no pod uses. A negative limit keeps all.
pub fn cleanup(
    revisions: &[Arc<ControllerRevision>],
    live_hashes: &HashSet<String>,
    keep: &[&str],
    limit: Option<i32>,
) -> Vec<Action> {
    let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(usize::MAX);
    let mut old: Vec<_> = revisions
        .iter()
        .filter(|r| {
            !live_hashes.contains(hash(r)) && !keep.contains(&r.metadata.name.as_deref().unwrap_or_default())
        })
        .collect();
    old.sort_by(|a, b| order(a).cmp(&order(b)));
    let surplus = old.len().saturating_sub(limit);
    old.iter()
        .take(surplus)
        .filter(|r| r.metadata.deletion_timestamp.is_none())
        .map(|r| Action::delete(r.as_ref()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    fn template(label: &str) -> PodTemplateSpec {
        PodTemplateSpec {
            metadata: Some(ObjectMeta {
                labels: Some([("v".to_owned(), label.to_owned())].into()),
                ..ObjectMeta::default()
            }),
            spec: None,
        }
    }

    fn revision(number: i64, label: &str) -> Arc<ControllerRevision> {
        Arc::new(ControllerRevision {
            metadata: ObjectMeta {
                name: Some(label.to_owned()),
                labels: Some([(HASH_LABEL.to_owned(), label.to_owned())].into()),
                ..ObjectMeta::default()
            },
            data: Field::of(RawExtension(patch_of(&template(label)))),
            revision: Field::of(number),
        })
    }

    #[test]
    fn revisions_are_found_raised_or_made() {
        let meta = ObjectMeta {
            name: Some("set".into()),
            ..ObjectMeta::default()
        };
        let owner = Owner {
            meta: &meta,
            reference: OwnerReference::default(),
            collisions: None,
            observed_generation: None,
        };
        let all = [revision(1, "a"), revision(2, "b")];
        assert!(matches!(current(&owner, &template("b"), &all, |_| None), Current::Is(r) if number(&r) == 2));
        let Current::Amend(_, raise) = current(&owner, &template("a"), &all, |_| None) else {
            panic!("a rollback raises the number");
        };
        assert_eq!(
            (raise.verb, raise.body["revision"].as_i64()),
            (Verb::Update, Some(3))
        );
        let Current::Create(create) = current(&owner, &template("c"), &all, |_| None) else {
            panic!("a new template is a new revision");
        };
        assert_eq!(
            (create.verb, create.body["revision"].as_i64()),
            (Verb::Create, Some(3))
        );
        assert!(matches!(
            current(&owner, &template("c"), &all, |_| Some(revision(1, "d"))),
            Current::Collision
        ));
        assert!(matches!(
            current(&owner, &template("c"), &all, |_| Some(revision(1, "c"))),
            Current::Is(_)
        ));
    }

    #[test]
    fn live_revisions_are_kept() {
        let all = [revision(1, "a"), revision(2, "b"), revision(3, "c")];
        let live = HashSet::from(["a".to_owned()]);
        let deleted: Vec<_> = cleanup(&all, &live, &["c"], Some(0))
            .iter()
            .map(|a| a.target.name.clone())
            .collect();
        assert_eq!(deleted, ["b"]);
    }

    #[test]
    fn new_api_default_creates_no_revision() {
        let defaulted = PodTemplateSpec {
            spec: Some(Default::default()),
            ..template("a")
        };
        let find = |generation, revision: &Arc<ControllerRevision>| {
            let meta = ObjectMeta {
                generation: Some(generation),
                ..ObjectMeta::default()
            };
            let owner = Owner {
                meta: &meta,
                reference: OwnerReference::default(),
                collisions: None,
                observed_generation: Some(1),
            };
            current(&owner, &defaulted, std::slice::from_ref(revision), |_| None)
        };
        let mut stored = revision(1, "a");
        assert!(matches!(find(2, &stored), Current::Create(_)));
        let Current::Amend(_, mut patch) = find(1, &stored) else {
            panic!("the equivalence must be recorded");
        };
        Arc::make_mut(&mut stored).metadata.annotations =
            object(patch.body["metadata"]["annotations"].take());
        assert!(matches!(find(2, &stored), Current::Is(_)), "after scaling");
    }

    #[test]
    fn negative_limit_or_a_finalizer_causes_no_deletion() {
        let mut all = [revision(1, "a")];
        assert_eq!(cleanup(&all, &HashSet::new(), &[], Some(-1)), []);
        Arc::make_mut(&mut all[0]).metadata.deletion_timestamp = object(json!("2026-01-01T00:00:00Z"));
        assert_eq!(cleanup(&all, &HashSet::new(), &[], Some(0)), []);
    }

    /// What `current` makes of an owner with this name whose generation has not been observed.
    fn find(name: &str, template: &Value, revisions: &[Arc<ControllerRevision>]) -> Current {
        let owner = Owner {
            meta: &object(json!({"name": name})),
            reference: OwnerReference::default(),
            collisions: None,
            observed_generation: None,
        };
        current(&owner, &object(template.clone()), revisions, |_| None)
    }

    fn created(name: &str, template: &Value) -> ControllerRevision {
        match find(name, template, &[]) {
            Current::Create(create) => object(create.body),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reads_and_writes_empty_fields_as_upstream_does() {
        let template = json!({"$patch": "replace", "spec": {
            "imagePullSecrets": [{}],
            "containers": [{"name": "c", "envFrom": [{"secretRef": {"optional": true}}]}],
            "volumes": [
                {"name": "a", "projected": {"sources": null}},
                {"name": "b", "ephemeral": {"volumeClaimTemplate": {"spec": {
                    "storageClassName": "", "dataSource": {"apiGroup": null, "kind": "k", "name": "n"},
                }}}},
            ],
        }});
        let data = json!({"spec": {"template": template}});
        let upstreams = Arc::new(object(json!({"revision": 1, "data": data})));
        assert!(matches!(find("set", &template, &[upstreams]), Current::Is(_)));
        assert_eq!(created("set", &template).data.or_default_mut().0, data);
    }

    #[test]
    fn long_name_is_cut() {
        let name = created(&"a".repeat(253), &json!({})).metadata.name.unwrap();
        assert_eq!(name.len(), 253);
    }

    #[test]
    fn revisions_with_the_same_number_are_ordered_by_name() {
        let meta = ObjectMeta::default();
        let owner = Owner {
            meta: &meta,
            reference: OwnerReference::default(),
            collisions: None,
            observed_generation: None,
        };
        let all = [revision(1, "b"), revision(1, "a")];
        assert!(matches!(
            current(&owner, &template("b"), &all, |_| None),
            Current::Is(_)
        ));
        assert!(matches!(
            current(&owner, &template("a"), &all, |_| None),
            Current::Amend(..)
        ));
        assert_eq!(cleanup(&all, &HashSet::new(), &[], Some(1))[0].target.name, "a");
    }
}
