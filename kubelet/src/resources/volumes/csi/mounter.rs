//! Stages, publishes, unpublishes and unstages CSI volumes.
//!
//! The data needed to undo a call is on disk before the call. Calls are idempotent and are repeated after a restart.

use super::Error;
use super::driver::Driver;
use super::held::{Held, Id};
use super::saved::{self, Saved};
use super::source::Source;
use super::{Drivers, names};
use crate::resources::volumes::tokens::Tokens;
use crate::resources::volumes::{MountError, mount, ownership, pod_dir, teardown, users};
use crate::rules::pod;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod, Secret, SecretReference};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_client::await_condition;
use keelson_client::{Informer, Recorder};
use keelson_proto::csi::v1::{
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};
use kube::Api;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long to wait for an attachment before reporting an event.
const ATTACH_WAIT: Duration = Duration::from_secs(120);
/// The interval of `requiresRepublish`.
const REPUBLISH_S: i64 = 60;
/// The place of a staged volume in its directory, and of a published one.
const STAGED: &str = "globalmount";
const PUBLISHED: &str = "mount";

type Texts = HashMap<String, String>;

/// The attach-detach controller has not given the volume to this node.
#[derive(Debug, thiserror::Error)]
#[error("Volume not attached according to node status")]
pub(crate) struct NotAttached;

/// The parameters of one publish call.
struct Publish {
    /// Empty where the driver stages nothing.
    staging: PathBuf,
    target: PathBuf,
    context: Texts,
    group: Option<u32>,
    /// Its files have not been given to the group.
    is_new: bool,
}

/// The CSI volumes of one node.
pub struct Csi {
    root: PathBuf,
    pub(super) node_name: String,
    pub(super) client: kube::Client,
    pub(in crate::resources::volumes) recorder: Recorder,
    tokens: Arc<Tokens>,
    pub drivers: Arc<Drivers>,
    pub held: Held,
    /// Volumes that are attached, by the node's status.
    attached: watch::Receiver<BTreeSet<String>>,
    /// Guards the places that this process has had set up.
    done: Mutex<HashSet<PathBuf>>,
    /// The sizes that drivers cannot reach while a volume is in use, by published path.
    pub(super) refused_expansions: Mutex<HashMap<PathBuf, Quantity>>,
}

impl Csi {
    pub fn new(
        root: PathBuf,
        node_name: &str,
        client: kube::Client,
        node: &Informer<Node>,
        tokens: Arc<Tokens>,
    ) -> Self {
        let (sender, attached) = watch::channel(BTreeSet::new());
        node.on(move |event| {
            let found = safely_attached(event.object());
            sender.send_if_modified(|old| {
                let changed = *old != found;
                *old = found;
                changed
            });
        });
        Csi {
            drivers: Arc::new(Drivers::new(client.clone(), node_name.to_owned())),
            recorder: Recorder::new(client.clone(), "kubelet", Some(node_name)),
            held: Held::load(&root),
            root,
            node_name: node_name.to_owned(),
            client,
            tokens,
            attached,
            done: Mutex::default(),
            refused_expansions: Mutex::default(),
        }
    }

    /// Mounts a volume for a pod. Returns its path and when to republish it.
    pub async fn mount(
        &self,
        pod: &Pod,
        source: &Source,
        group: Option<u32>,
    ) -> Result<(PathBuf, Option<Timestamp>), MountError> {
        let failed = |step| {
            move |error: Error| MountError {
                step,
                volume: source.name.clone(),
                why: error.to_string(),
            }
        };
        let spec = self.driver_spec(source).await.map_err(failed("SetUp"))?;
        let again = (spec.requires_republish == Some(true))
            .then(|| {
                Timestamp::now()
                    .checked_add(SignedDuration::from_secs(REPUBLISH_S))
                    .ok()
            })
            .flatten();
        let target = names::target(&self.root, pod::uid(pod), &source.name);
        let is_done = self.done.lock().contains(&target);
        if is_done && again.is_none() && source.growth.is_none() {
            return Ok((target, None));
        }
        let id = Id::new(&source.driver, &source.handle);
        let attaches = !source.is_inline && spec.attach_required != Some(false);
        let lock = self.held.hold(&id, pod::uid(pod), attaches);
        let context = match attaches {
            true => self
                .attachment(&id, pod, &spec)
                .await
                .map_err(|error| match error {
                    Error::AttachmentLimit => failed(MountError::ATTACHMENT_LIMIT)(error),
                    _ => failed("WaitForAttach")(error),
                })?,
            false => Texts::new(),
        };
        let driver = (self.drivers.wait_for(&source.driver).await).map_err(failed("SetUp"))?;
        let driver = driver.holding(lock.lock_owned().await);
        let staging = match driver.capabilities.stages && !source.is_inline {
            true => {
                (self.stage(&id, source, &driver, &context, group).await).map_err(failed("MountDevice"))?
            }
            false => PathBuf::new(),
        };
        let publish = Publish {
            staging: staging.clone(),
            target: target.clone(),
            context,
            group,
            is_new: !is_done,
        };
        if !is_done || again.is_some() {
            let published = self.publish(pod, source, &driver, &spec, publish).await;
            published.map_err(failed("SetUp"))?;
        }
        let expanded = self.expand(source, &driver, &staging, &target, group).await;
        expanded.map_err(failed("NodeExpandVolume"))?;
        self.done.lock().insert(target.clone());
        Ok((target, again))
    }

    async fn publish(
        &self,
        pod: &Pod,
        source: &Source,
        driver: &Driver,
        spec: &CSIDriverSpec,
        publish: Publish,
    ) -> Result<(), Error> {
        let saved = Saved {
            attachment: names::attachment(&source.driver, &source.handle, &self.node_name),
            driver: source.driver.clone(),
            node: self.node_name.clone(),
            name: source.name.clone(),
            handle: source.handle.clone(),
            lifecycle: source.lifecycle().to_owned(),
            label: source.label.clone(),
        };
        let secret = source.publish_secret.as_ref();
        let request = NodePublishVolumeRequest {
            volume_id: source.handle.clone(),
            publish_context: publish.context,
            staging_target_path: text(&publish.staging),
            target_path: text(&publish.target),
            volume_capability: Some(source.capability(driver.capabilities, publish.group)),
            readonly: source.read_only,
            secrets: self.secrets("NodePublishSecretRef", secret).await?,
            volume_context: source.attributes_for(pod, spec),
        };
        let request = self.with_tokens(request, pod, spec).await?;
        let directory = names::pod_volumes(&self.root, pod::uid(pod)).join(&source.name);
        let is_first_attempt = Saved::read(&directory).is_none();
        write(saved, &directory, driver).await?;
        let published = driver.node_publish(request).await;
        if is_refused(&published) && is_first_attempt {
            // The removal fails if the driver has left a mount, which it must then unpublish.
            let _ = Saved::remove(&directory, PUBLISHED);
        }
        published?;
        let takes = publish.is_new && source.takes_group(spec, driver.capabilities);
        match publish.group.filter(|_| takes) {
            None => Ok(()),
            Some(group) => (ownership::apply_for_pod(pod, publish.target, group).await)
                .map_err(|error| Error::FsGroup(source.handle.clone(), error)),
        }
    }

    /// Has the volume staged, once for all pods; answers where.
    async fn stage(
        &self,
        id: &Id,
        source: &Source,
        driver: &Driver,
        context: &Texts,
        group: Option<u32>,
    ) -> Result<PathBuf, Error> {
        let directory = names::staging_dir(&self.root, &id.driver, &id.handle);
        let place = directory.join(STAGED);
        // The last pod may have left the volume staged with its own label.
        let mut label = Saved::read(&directory).map(|saved| saved.label);
        if label.as_ref().is_some_and(|label| *label != source.label) && !self.is_published(id) {
            self.unstage_locked(id, driver).await?;
            label = None;
        }
        if self.done.lock().contains(&place) {
            return Ok(place);
        }
        let saved = Saved {
            driver: id.driver.clone(),
            handle: id.handle.clone(),
            label: label.unwrap_or_else(|| source.label.clone()),
            ..Saved::default()
        };
        let request = NodeStageVolumeRequest {
            volume_id: id.handle.clone(),
            publish_context: context.clone(),
            staging_target_path: text(&place),
            volume_capability: Some(source.capability(driver.capabilities, group)),
            secrets: self
                .secrets("NodeStageSecretRef", source.stage_secret.as_ref())
                .await?,
            volume_context: source.attributes(),
        };
        let is_first_attempt = Saved::read(&directory).is_none();
        self.held.staged(id);
        write(saved, &directory, driver).await?;
        mount::create_mount_point(&place).map_err(|error| Error::Path(place.clone(), error))?;
        let staged = driver.node_stage(request).await;
        // The removal fails if the driver has left a mount, which it must then unstage.
        if is_refused(&staged) && is_first_attempt && Saved::remove(&directory, STAGED).is_ok() {
            self.held.unstaged(id);
        }
        staged?;
        self.done.lock().insert(place.clone());
        Ok(place)
    }

    /// Takes every volume back from a pod whose containers are gone.
    pub(crate) async fn unpublish_all(self: &Arc<Self>, pod_uid: &str) -> Result<(), Error> {
        let volumes = saved::list(&names::pod_volumes(&self.root, pod_uid));
        let (dir, mut blocked) = (pod_dir(&self.root, pod_uid), HashMap::new());
        if !volumes.is_empty() {
            let own = dir.clone();
            let unmounted = mount::off_thread(move || teardown::unmount_sub_paths(&own)).await;
            blocked = unmounted.map_err(|error| Error::Path(dir, error))?;
        }
        let mut failed = None;
        for (directory, saved) in volumes {
            let unmounted = match directory.file_name().and_then(|name| blocked.remove(name)) {
                Some(why) => Err(Error::Path(directory, std::io::Error::other(why))),
                None => self.unmount(&directory, &saved).await,
            };
            match unmounted {
                Ok(()) => self.held.release(&Id::new(&saved.driver, &saved.handle), pod_uid),
                // The others go all the same: pods on other nodes may wait for them.
                Err(error) => failed = Some(Error::TearDown(saved.name, Box::new(error))),
            }
        }
        if failed.is_none() {
            // Those that never came so far are held, too.
            for id in self.held.of_pod(pod_uid) {
                self.held.release(&id, pod_uid);
            }
        }
        if !self.held.idle().is_empty() {
            let csi = self.clone();
            tokio::spawn(async move { csi.unstage_idle().await });
        }
        failed.map_or(Ok(()), Err)
    }

    async fn unmount(&self, directory: &Path, saved: &Saved) -> Result<(), Error> {
        let target = directory.join(PUBLISHED);
        let driver = self.drivers.wait_for(&saved.driver).await?;
        let lock = self.held.lock_of(&Id::new(&saved.driver, &saved.handle));
        let _guard = lock.lock().await;
        let request = NodeUnpublishVolumeRequest {
            volume_id: saved.handle.clone(),
            target_path: text(&target),
        };
        driver.node_unpublish(request).await?;
        self.done.lock().remove(&target);
        self.refused_expansions.lock().remove(&target);
        remove(directory, PUBLISHED, &driver).await
    }

    /// Unstages what no pod wants any more; what fails is tried again when garbage is collected.
    pub async fn unstage_idle(&self) {
        let unstage = |id: Id| async move {
            if let Err(error) = self.unstage(&id).await {
                tracing::warn!(
                    driver = id.driver,
                    volume = id.handle, %error,
                    "failed to unstage a volume; retrying"
                );
            }
        };
        futures::future::join_all(self.held.idle().into_iter().map(unstage)).await;
    }

    async fn unstage(&self, id: &Id) -> Result<(), Error> {
        let driver = self.drivers.wait_for(&id.driver).await?;
        let lock = self.held.lock_of(id);
        // Another operation is in progress; garbage collection retries later.
        let Ok(_guard) = lock.try_lock() else {
            return Ok(());
        };
        if !self.held.idle().contains(id) {
            return Ok(());
        }
        self.unstage_locked(id, &driver).await
    }

    fn is_published(&self, id: &Id) -> bool {
        let pods = users::file_names(&self.root.join("pods"));
        let mut volumes = pods
            .iter()
            .flat_map(|uid| saved::list(&names::pod_volumes(&self.root, uid)));
        volumes.any(|(_, saved)| Id::new(&saved.driver, &saved.handle) == *id)
    }

    async fn unstage_locked(&self, id: &Id, driver: &Driver) -> Result<(), Error> {
        let directory = names::staging_dir(&self.root, &id.driver, &id.handle);
        let place = directory.join(STAGED);
        let request = NodeUnstageVolumeRequest {
            volume_id: id.handle.clone(),
            staging_target_path: text(&place),
        };
        check_references(&place).await?;
        self.done.lock().remove(&place);
        // An upgraded driver may have dropped staging, and would refuse the call for ever.
        if driver.capabilities.stages {
            driver.node_unstage(request).await?;
        }
        remove(&directory, STAGED, driver).await?;
        self.held.unstaged(id);
        Ok(())
    }

    /// Waits until the node's status lists a volume of any plugin as attached and in use.
    pub(crate) async fn wait_attached(&self, name: &str) -> Result<(), NotAttached> {
        let mut attached = self.attached.clone();
        match tokio::time::timeout(ATTACH_WAIT, attached.wait_for(|volumes| volumes.contains(name))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(NotAttached),
        }
    }

    /// Waits until the volume is attached, and returns its publish context.
    async fn attachment(&self, id: &Id, pod: &Pod, spec: &CSIDriverSpec) -> Result<Texts, Error> {
        let volume = names::volume(&id.driver, &id.handle);
        let needs_none = |driver: Option<&CSIDriver>| {
            driver.is_some_and(|driver| driver.spec.attach_required == Some(false))
        };
        let attached = tokio::select! {
            biased;
            attached = self.wait_attached(&volume) => attached,
            // The CSIDriver may be created or replaced after the pod.
            Ok(_) = Box::pin(await_condition(Api::all(self.client.clone()), &id.driver, needs_none)) => {
                self.held.hold(id, pod::uid(pod), false);
                return Ok(Texts::new());
            }
        };
        let name = names::attachment(&id.driver, &id.handle, &self.node_name);
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        let found = attachments.get(&name).await;
        // Without updates of the limit, the scheduler would send the pod's replacement here again.
        if spec.node_allocatable_update_period_seconds.is_some() && found.as_ref().is_ok_and(is_over_limit) {
            return Err(Error::AttachmentLimit);
        }
        attached?;
        let found = found.map_err(|source| Error::AttachmentUnreadable {
            volume: id.handle.clone(),
            name: name.clone(),
            source,
        })?;
        let status = found.status.unwrap_or_default();
        match found.metadata.deletion_timestamp {
            None if status.attached => Ok(status.attachment_metadata.into_iter().flatten().collect()),
            None => Err(Error::AttachmentPending(name)),
            Some(_) => Err(Error::AttachmentDeleted),
        }
    }

    /// The CSIDriver's spec, after checking that it supports the volume's lifecycle.
    pub(crate) async fn driver_spec(&self, source: &Source) -> Result<CSIDriverSpec, Error> {
        let drivers: Api<CSIDriver> = Api::all(self.client.clone());
        let driver = drivers.get_opt(&source.driver).await?;
        source.validate_lifecycle(driver.as_ref())?;
        Ok(driver.map(|driver| driver.spec).unwrap_or_default())
    }

    pub(crate) async fn secrets(
        &self,
        what: &str,
        reference: Option<&SecretReference>,
    ) -> Result<Texts, Error> {
        let Some(reference) = reference else {
            return Ok(Texts::new());
        };
        let namespace = reference.namespace.as_deref().unwrap_or_default();
        let name = reference.name.as_deref().unwrap_or_default();
        let failed = |error| Error::Secret {
            field: what.into(),
            secret: format!("{namespace}/{name}"),
            source: Box::new(error),
        };
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let secret = secrets
            .get(name)
            .await
            .map_err(|error| failed(Error::Api(error)))?;
        let data = secret.data.into_iter().flatten();
        data.map(|(key, value)| match String::from_utf8(value.0) {
            Ok(value) => Ok((key, value)),
            Err(_) => Err(failed(Error::NotText(key))),
        })
        .collect()
    }

    /// Adds the service account tokens a driver asks for.
    async fn with_tokens(
        &self,
        mut request: NodePublishVolumeRequest,
        pod: &Pod,
        driver: &CSIDriverSpec,
    ) -> Result<NodePublishVolumeRequest, Error> {
        let mut tokens = BTreeMap::new();
        for wanted in driver.token_requests.iter().flatten() {
            let seconds = wanted.expiration_seconds.unwrap_or(3600);
            let held = self.tokens.token(pod, &wanted.audience, seconds).await?;
            let status = json!({"token": held.token, "expirationTimestamp": held.expires.to_string()});
            tokens.insert(wanted.audience.clone(), status);
        }
        if !tokens.is_empty() {
            let to = match driver.service_account_token_in_secrets {
                Some(true) => &mut request.secrets,
                _ => &mut request.volume_context,
            };
            to.insert(
                "csi.storage.k8s.io/serviceAccount.tokens".into(),
                json!(tokens).to_string(),
            );
        }
        Ok(request)
    }
}

/// Whether the driver has ended a call with a final error, so that nothing is left to undo.
fn is_refused(result: &Result<(), Error>) -> bool {
    matches!(result, Err(Error::Rpc(failure)) if super::error::is_final(failure))
}

fn is_over_limit(attachment: &VolumeAttachment) -> bool {
    let status = attachment.status.as_ref().filter(|status| !status.attached);
    let code = status.and_then(|status| status.attach_error.as_ref()?.error_code);
    code == Some(tonic::Code::ResourceExhausted.into())
}

/// Volumes that are both attached and reported in use. Others may be detached at any moment.
fn safely_attached(node: &Node) -> BTreeSet<String> {
    let Some(status) = &node.status else {
        return BTreeSet::new();
    };
    let in_use = status.volumes_in_use.as_deref().unwrap_or_default();
    let attached = status
        .volumes_attached
        .iter()
        .flatten()
        .map(|volume| &volume.name);
    attached.filter(|name| in_use.contains(name)).cloned().collect()
}

pub(super) fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

async fn write(saved: Saved, directory: &Path, driver: &Driver) -> Result<(), Error> {
    let (own, driver) = (directory.to_owned(), driver.clone());
    let written = mount::off_thread(move || {
        // As in `remove`, the volume's lock stays held.
        let _driver = driver;
        saved.write(&own)
    });
    written
        .await
        .map_err(|error| Error::Save(directory.into(), error))
}

/// A volume that the host has mounted elsewhere must not be detached and given to another node.
async fn check_references(place: &Path) -> Result<(), Error> {
    let own = place.to_owned();
    let others = mount::off_thread(move || mount::references(&own)).await;
    let mut others = others.map_err(|error| Error::Path(place.into(), error))?;
    // These are copies of the kubelet's directory, or other volumes on the same network share.
    others.retain(|point| !point.contains("/plugins/kubernetes.io/") && !point.contains(names::DIRECTORY));
    if others.is_empty() {
        Ok(())
    } else {
        Err(Error::Referenced(place.into(), others))
    }
}

/// Removes the directory of a volume, with what the driver may have left mounted.
async fn remove(directory: &Path, place: &'static str, driver: &Driver) -> Result<(), Error> {
    let (below, driver) = (directory.to_owned(), driver.clone());
    let removed = mount::off_thread(move || {
        // A driver that holds the volume's lock keeps it, even if the caller is cancelled.
        let _driver = driver;
        mount::unmount_below(&below).and_then(|()| Saved::remove(&below, place))
    });
    removed
        .await
        .map_err(|error| Error::Clean(directory.into(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_attached_safely_once_the_node_says_it_uses_it() {
        let node = |in_use: &[&str], attached: &[&str]| -> Node {
            let attached: Vec<_> = attached
                .iter()
                .map(|name| json!({"name": name, "devicePath": ""}))
                .collect();
            let status = json!({"volumesInUse": in_use, "volumesAttached": attached});
            serde_json::from_value(json!({"metadata": {"name": "n"}, "status": status})).unwrap()
        };
        assert!(safely_attached(&node(&[], &["a"])).is_empty());
        assert!(safely_attached(&node(&["a"], &["b"])).is_empty());
        assert_eq!(safely_attached(&node(&["a", "c"], &["b", "a"])).len(), 1);
    }
}
