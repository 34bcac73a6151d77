//! Sends the latest status of each pod as a patch, one request at a time per pod.
//!
//! Fields of the kubelet that another writer changes are restored. After a deleted pod's final status, the pod is removed.

use crate::resources::activity::ACTIVITY;
use crate::resources::shares::{Owner, Shares};
use crate::rules::status::patch;
use crate::rules::{pod, version};
use crate::settings::pools;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, ApiResource, DeleteParams, NotUsed, Object, Patch, PatchParams, Preconditions};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const FIELD_MANAGER: &str = "kubelet";
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A pod in an answer. Its spec is not needed, and may take a hundred times the memory of its text.
type Answer = Object<Option<NotUsed>, PodStatus>;

/// One pod's mail to the API server.
struct Slot {
    namespace: String,
    name: String,
    /// The server's newest copy.
    stored: PodStatus,
    /// The resourceVersion of that copy; 0 while a patch is under way, whose answer is newer than what came before.
    version: u64,
    /// The last resourceVersion that the watch delivered.
    watched: u64,
    /// The status to send.
    wanted: Option<PodStatus>,
    /// The patch that last changed nothing, because the server keeps another form of it: it is not sent again.
    unkept: Option<Value>,
    delete: bool,
    busy: bool,
    /// A static pod is sent under the uid of its mirror, once there is one.
    target: Target,
}

#[derive(Clone, PartialEq, Eq)]
enum Target {
    Own,
    NoMirror,
    Mirror(String),
}

impl Slot {
    fn new(pod: &Pod) -> Self {
        let target = if pod::is_static(pod) {
            Target::NoMirror
        } else {
            Target::Own
        };
        Slot {
            namespace: pod::namespace(pod).into(),
            name: pod::name(pod).into(),
            stored: pod.status.clone().unwrap_or_default(),
            version: version::of(&pod.metadata),
            watched: version::of(&pod.metadata),
            wanted: None,
            unkept: None,
            delete: false,
            busy: false,
            target,
        }
    }

    /// Takes the server's copy, unless a newer one is known: watches lag behind answers.
    fn learn(&mut self, pod: &Pod) {
        let version = version::of(&pod.metadata);
        if version > self.version {
            self.version = version;
            self.stored = pod.status.clone().unwrap_or_default();
        }
    }

    /// Takes a copy from the watch. Its versions fall only when the store has returned to a backup or a snapshot.
    fn observe(&mut self, pod: &Pod) {
        let version = version::of(&pod.metadata);
        if version < std::mem::replace(&mut self.watched, version) {
            self.version = 0;
        }
        self.learn(pod);
    }

    /// The uid of the API object; none while a static pod has no mirror.
    fn uid<'a>(&'a self, own: &'a str) -> Option<&'a str> {
        match &self.target {
            Target::Own => Some(own),
            Target::Mirror(uid) => Some(uid),
            Target::NoMirror => None,
        }
    }

    /// The patch to send. A terminal phase set by another component is kept; the worker reports again.
    fn patch(&self, own: &str) -> Option<Value> {
        let wanted = self.wanted.as_ref()?;
        if self.target == Target::Own && ended(&self.stored) && !ended(wanted) {
            return None;
        }
        let body = patch::render(self.uid(own)?, &self.stored, wanted)?;
        (self.unkept.as_ref() != Some(&body)).then_some(body)
    }
}

fn ended(status: &PodStatus) -> bool {
    status.phase.as_deref().is_some_and(pod::is_terminal_phase)
}

/// Clones share the slots.
#[derive(Clone)]
pub struct StatusSender {
    client: kube::Client,
    /// By pod uid. Guards bookkeeping only; never held across an await.
    slots: Arc<Mutex<HashMap<String, Slot>>>,
    patches: Shares,
    changes: watch::Sender<()>,
    /// The `drain` tasks.
    tasks: tokio_util::task::TaskTracker,
}

/// One request about one object.
struct Step {
    namespace: String,
    name: String,
    /// The object's uid: another pod may get its name.
    uid: String,
    what: What,
}

enum What {
    /// The patch, and the status it leads to.
    Patch(Value, Box<PodStatus>),
    Delete,
}

impl StatusSender {
    pub fn new(client: kube::Client) -> Self {
        StatusSender {
            client,
            slots: Arc::default(),
            tasks: Default::default(),
            changes: Default::default(),
            patches: Shares::new(pools::STATUS_PATCHES),
        }
    }

    /// Makes `status` the one the API server is to have.
    pub fn set(&self, pod: &Pod, status: PodStatus) {
        self.update(pod, |slot| slot.wanted = Some(status));
        self.announce();
    }

    /// Signals every change of the node's pods or their statuses.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn announce(&self) {
        self.changes.send_replace(());
    }

    /// The pod with the status last generated for it.
    pub(crate) fn with_latest(&self, pod: &Pod) -> Pod {
        Pod {
            metadata: pod.metadata.clone(),
            spec: pod.spec.clone(),
            status: self.latest(pod::uid(pod)).or_else(|| pod.status.clone()),
        }
    }

    /// Takes a version from the watch, and restores fields of the kubelet that another writer changed.
    pub fn observed(&self, pod: &Pod) {
        self.announce();
        let uid = pod::uid(pod);
        let mut slots = self.slots.lock();
        // No status was generated yet, or the pod is already removed.
        let Some(slot) = slots.get_mut(uid) else { return };
        slot.observe(pod);
        if !slot.busy && slot.patch(uid).is_some() {
            slot.busy = true;
            self.tasks.spawn(self.clone().drain(uid.to_owned()));
        }
    }

    /// Removes the object once the last status is sent.
    pub fn delete(&self, pod: &Pod) {
        self.update(pod, |slot| slot.delete = true);
    }

    /// The mirror of a static pod came or changed, or went.
    pub fn set_mirror(&self, pod: &Pod, mirror: Option<&Pod>) {
        self.update(pod, |slot| match mirror {
            Some(mirror) => {
                slot.target = Target::Mirror(pod::uid(mirror).to_owned());
                slot.observe(mirror);
            }
            None => slot.target = Target::NoMirror,
        });
    }

    /// Waits until nothing is left to send.
    pub async fn flushed(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// The status last generated for a pod.
    pub fn latest(&self, uid: &str) -> Option<PodStatus> {
        self.slots.lock().get(uid)?.wanted.clone()
    }

    /// Whether the API server has the pod's final status, and nothing is left to send.
    pub(super) fn has_stored_final(&self, uid: &str) -> bool {
        let slots = self.slots.lock();
        let is_stored =
            |slot: &Slot| slot.target == Target::Own && ended(&slot.stored) && slot.patch(uid).is_none();
        slots.get(uid).is_some_and(is_stored)
    }

    /// Forgets a pod whose object is gone.
    pub fn forget(&self, uid: &str) {
        self.slots.lock().remove(uid);
    }

    fn update(&self, pod: &Pod, change: impl FnOnce(&mut Slot)) {
        let uid = pod::uid(pod).to_owned();
        let mut slots = self.slots.lock();
        let slot = slots.entry(uid.clone()).or_insert_with(|| Slot::new(pod));
        change(slot);
        if !slot.busy {
            slot.busy = true;
            self.tasks.spawn(self.clone().drain(uid));
        }
    }

    /// Sends until nothing is wanted.
    async fn drain(self, uid: String) {
        let mut retry = RETRY_FIRST;
        while let Some(step) = self.next(&uid) {
            match self.send(&uid, &step).await {
                Ok(()) => retry = RETRY_FIRST,
                Err(error) if self.is_gone(&step, &error).await => {
                    tracing::debug!(%uid, %error, "pod no longer exists");
                    self.lost(&uid, &step);
                }
                Err(error) => {
                    tracing::warn!(%uid, error = %keelson_base::error::chain(&error),
                        "failed to update the pod status; retrying");
                    self.drop_rejected_final_status(&uid, &error);
                    tokio::time::sleep(retry).await;
                    retry = (retry * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// A final status that the API server rejects as invalid must not keep a deleted pod for ever.
    fn drop_rejected_final_status(&self, uid: &str, error: &kube::Error) {
        if matches!(error, kube::Error::Api(status) if status.code == 422)
            && let Some(slot) = self.slots.lock().get_mut(uid).filter(|slot| slot.delete)
        {
            slot.wanted = None;
        }
    }

    fn next(&self, own: &str) -> Option<Step> {
        let mut slots = self.slots.lock();
        let slot = slots.get_mut(own)?;
        let what = match (slot.patch(own), &slot.wanted) {
            (Some(body), Some(wanted)) => Some(What::Patch(body, Box::new(wanted.clone()))),
            _ => slot.delete.then_some(What::Delete),
        };
        let Some((what, uid)) = what.zip(slot.uid(own).map(str::to_owned)) else {
            slot.busy = false;
            return None;
        };
        slot.version = 0;
        Some(Step {
            namespace: slot.namespace.clone(),
            name: slot.name.clone(),
            uid,
            what,
        })
    }

    fn api(&self, step: &Step) -> Api<Answer> {
        Api::namespaced_with(
            self.client.clone(),
            &step.namespace,
            &ApiResource::erase::<Pod>(&()),
        )
    }

    async fn send(&self, uid: &str, step: &Step) -> Result<(), kube::Error> {
        match &step.what {
            What::Patch(body, status) => {
                let started = std::time::Instant::now();
                let _share = self.patches.wait(Owner::namespace(&step.namespace), 1).await;
                let params = PatchParams {
                    field_manager: Some(FIELD_MANAGER.into()),
                    ..PatchParams::default()
                };
                let patch = Patch::Strategic(body);
                let answer = self.api(step).patch_status(&step.name, &params, &patch).await?;
                ACTIVITY.status_updates.observe(started.elapsed().as_secs_f64());
                let answer = Pod {
                    metadata: answer.metadata,
                    spec: None,
                    status: answer.status,
                };
                self.answered(uid, body, status, &answer);
            }
            What::Delete => {
                let params = DeleteParams {
                    grace_period_seconds: Some(0),
                    preconditions: Some(Preconditions {
                        uid: Some(step.uid.clone()),
                        resource_version: None,
                    }),
                    ..DeleteParams::default()
                };
                self.api(step).delete(&step.name, &params).await?;
                self.forget(uid);
            }
        }
        Ok(())
    }

    /// Whether a request failed because the object is gone, or another pod has its name. A conflict alone does not say
    /// so: the server also answers with one when too many write to the object at once.
    async fn is_gone(&self, step: &Step, error: &kube::Error) -> bool {
        match error {
            kube::Error::Api(status) if status.code == 404 => true,
            kube::Error::Api(status) if matches!(status.code, 409 | 422) => {
                let found = self.api(step).get_opt(&step.name).await;
                found.is_ok_and(|found| found.is_none_or(|pod| pod.metadata.uid.as_ref() != Some(&step.uid)))
            }
            _ => false,
        }
    }

    /// Forgets a pod whose object is gone. A static pod outlives its mirror: its status waits for the next one.
    fn lost(&self, own: &str, step: &Step) {
        let mut slots = self.slots.lock();
        match slots.get_mut(own) {
            Some(slot) if slot.target == Target::Own => drop(slots.remove(own)),
            Some(slot) if slot.uid(own) == Some(&step.uid) => slot.target = Target::NoMirror,
            _ => {}
        }
    }

    /// Notes what the server stored. What is still missing there is sent again, for somebody else may have written
    /// it in between; once, because the server may keep another form of a field.
    fn answered(&self, uid: &str, body: &Value, sent: &PodStatus, answer: &Pod) {
        if let Some(slot) = self.slots.lock().get_mut(uid) {
            let stored = answer.status.clone().unwrap_or_default();
            let missing = patch::render(pod::uid(answer), &stored, sent);
            slot.unkept = missing.filter(|missing| missing == body || slot.unkept.as_ref() == Some(missing));
            slot.learn(answer);
        }
    }
}

#[cfg(test)]
#[path = "status_sender_tests.rs"]
mod tests;
