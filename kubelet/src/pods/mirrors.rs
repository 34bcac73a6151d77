//! Matches the mirror pods in the API with the static pods in the table.

use super::{Pods, Source, static_pods};
use crate::rules::pod;
use crate::rules::units::stand_in;
use crate::worker::Mailbox;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::Key;
use std::sync::Arc;

impl Pods {
    /// The mirror of a static pod came or changed. One that is being deleted is let go: a new one follows.
    pub(super) fn put_mirror(&self, mirror: &Pod) {
        let is_deleted = pod::deletion_time(mirror).is_some();
        let is_obsolete = match self.mirrored(mirror) {
            // It stays until the pod has stopped.
            Some(mailbox) if mailbox.is_gone() => false,
            Some(mailbox) => {
                self.host
                    .sender
                    .set_mirror(&mailbox.pod(), (!is_deleted).then_some(mirror));
                is_deleted
            }
            // `loops::unit_pods` keeps or deletes it.
            None if stand_in::is_mirror(mirror) => false,
            // Its manifest was removed while the kubelet was down, or it never had one.
            None => !self.unread.lock().contains(&Source::Manifests),
        };
        if is_obsolete {
            let (client, mirror) = (self.host.client.clone(), mirror.clone());
            tokio::spawn(async move { static_pods::delete_mirror(client, &mirror).await });
        }
    }

    pub(super) fn mirror_gone(self: &Arc<Self>, mirror: &Pod) {
        if let Some(mailbox) = self.mirrored(mirror).filter(|mailbox| !mailbox.is_gone()) {
            let pod = mailbox.pod();
            self.host.sender.set_mirror(&pod, None);
            tokio::spawn(static_pods::publish(self.host.as_ref().into(), self.clone(), pod));
        }
    }

    /// Deletes the mirror of a static pod that has stopped, and creates that of its successor.
    pub(super) async fn replace_mirror(self: &Arc<Self>, stopped: &Pod, successor: Option<Arc<Pod>>) {
        // Without the watch there is nothing to do yet: its first list shows the mirror as an orphan.
        if self.watched.get().is_some() {
            static_pods::delete_mirror(self.host.client.clone(), stopped).await;
        }
        if let Some(successor) = successor {
            static_pods::publish(self.host.as_ref().into(), self.clone(), successor).await;
        }
    }

    /// Compares the cached mirrors with the table. It sends requests only where they differ.
    pub(super) fn resync_mirrors(self: &Arc<Self>) {
        let Some(watched) = self.watched.get().filter(|watched| watched.has_synced()) else {
            return;
        };
        for mirror in watched.list().iter().filter(|one| pod::is_mirror(one)) {
            self.put_mirror(mirror);
        }
        for pod in self.staying().into_iter().filter(|pod| pod::is_static(pod)) {
            if watched.get(pod::namespace(&pod), pod::name(&pod)).is_none() {
                let inputs = self.host.as_ref().into();
                tokio::spawn(async move { static_pods::ensure_mirror(&inputs, &pod).await });
            }
        }
    }

    /// The static pod that a mirror stands for. Any tenant can write the annotation with its UID, so the names must match too.
    fn mirrored(&self, mirror: &Pod) -> Option<Arc<Mailbox>> {
        let uid = pod::annotation(mirror, pod::CONFIG_MIRROR)?;
        let mailbox = self.workers.lock().get(uid)?.mailbox.clone();
        let pod = mailbox.pod();
        (pod::is_static(&pod) && Key::of(&*pod) == Key::of(mirror)).then_some(mailbox)
    }
}
