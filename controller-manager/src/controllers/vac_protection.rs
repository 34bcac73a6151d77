//! VolumeAttributesClass protection: keeps a deleted class, by a finalizer, until no volume or claim refers to it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use keelson_client::{Informer, Key, Object};
use keelson_controller::Queue;

use crate::context::Context;
use crate::{protection, triggers};

const NAME: &str = "volumeattributesclass-protection-controller";
const FINALIZER: &str = "kubernetes.io/vac-protection";
const BY_CLASS: &str = "attributes-class";

/// Starts the controller.
pub fn start(context: &Context) {
    let (classes, queue) = (context.informer::<VolumeAttributesClass>(), Queue::default());
    triggers::on_self(&classes, &queue);
    let volumes = follow_users(context, &queue, classes_of_volume);
    let claims = follow_users(context, &queue, classes_of_claim);
    context.run_each(NAME, &classes, queue, 1, move |class, _| {
        let name = class.metadata.name.as_deref().unwrap_or_default();
        let is_used =
            || !volumes.by_index(BY_CLASS, name).is_empty() || !claims.by_index(BY_CLASS, name).is_empty();
        protection::reconcile(
            class,
            FINALIZER,
            class.metadata.deletion_timestamp.is_some() && is_used(),
        )
    });
}

/// Indexes a kind by class, and queues a class when one of its users changes.
fn follow_users<K: Object>(
    context: &Context,
    queue: &Queue<Key>,
    classes_of: fn(&K) -> Vec<String>,
) -> Informer<K> {
    let users = context.informer::<K>();
    users.add_index(BY_CLASS, classes_of);
    triggers::on_change(&users, queue, move |event| {
        let before = triggers::before_and_after(event).0.map(|user| classes_of(user));
        before.into_iter().flatten().map(|name| Key::new("", &name))
    });
    users
}

fn classes_of_volume(volume: &PersistentVolume) -> Vec<String> {
    volume
        .spec
        .iter()
        .filter_map(|spec| spec.volume_attributes_class_name.clone())
        .collect()
}

fn classes_of_claim(claim: &PersistentVolumeClaim) -> Vec<String> {
    let status = claim.status.as_ref();
    let names = [
        claim
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_attributes_class_name.clone()),
        status.and_then(|status| status.current_volume_attributes_class_name.clone()),
        status.and_then(|status| {
            status
                .modify_volume_status
                .as_ref()?
                .target_volume_attributes_class_name
                .clone()
        }),
    ];
    names.into_iter().flatten().collect()
}
