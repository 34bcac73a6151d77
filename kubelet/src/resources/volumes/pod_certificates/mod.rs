//! The `podCertificate` projection. Each source has a task that keeps its credential current.
//!
//! Keys exist only in memory and in the volume's tmpfs. A restarted kubelet keeps a volume's files until it has renewed them.

mod credential;
mod keys;
mod renewal;

use super::payload;
use crate::resources::objects::{Changed, FIRST_ANSWER};
use crate::resources::shares::{Exceeded, Owner, Share, Shares};
use crate::rules::pod;
use crate::settings::pools;
use credential::{Files, Refusal};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection};
use keelson_client::{Informer, Recorder};
use parking_lot::Mutex;
use renewal::Renewal;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Why a projection has no credential.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("credential bundle is not issued yet")]
    NotIssued,
    #[error("credential bundle is not issued yet: {0}")]
    Retrying(String),
    #[error(transparent)]
    Refused(Refusal),
    #[error(transparent)]
    TooMany(#[from] Exceeded),
}

enum State {
    /// With the error of the last attempt.
    Waiting(Option<String>),
    Issued(Files),
    Refused(Refusal),
}

/// What the tasks share.
struct Inputs {
    client: kube::Client,
    node: Informer<Node>,
    node_name: String,
    recorder: Recorder,
    changed: Changed,
    key_generations: Shares,
}

/// The credential of one source.
#[derive(Clone)]
pub(super) struct Credential {
    state: watch::Receiver<State>,
    /// A prompt signer causes no FailedMount event.
    wait_until: Instant,
}

impl Credential {
    pub(super) async fn files(mut self) -> Result<Files, Error> {
        let settled = self.state.wait_for(|state| !matches!(state, State::Waiting(_)));
        // After a timeout the state is still `Waiting`.
        drop(tokio::time::timeout_at(self.wait_until, settled).await);
        match &*self.state.borrow() {
            State::Issued(files) => Ok(files.clone()),
            State::Refused(refusal) => Err(Error::Refused(refusal.clone())),
            State::Waiting(why) => Err(why.clone().map_or(Error::NotIssued, Error::Retrying)),
        }
    }
}

/// The pod's uid, the volume's name and the source's index.
type Key = (String, String, usize);
/// A credential, the task that renews it, and its place among the node's certificates.
type Source = (Credential, AbortOnDropHandle<()>, Share);

/// The certificates of the node's pods.
pub(super) struct PodCertificates {
    inputs: Arc<Inputs>,
    shares: Shares,
    sources: Mutex<BTreeMap<Key, Source>>,
}

impl PodCertificates {
    pub(super) fn new(
        client: kube::Client,
        node: Informer<Node>,
        node_name: &str,
        recorder: Recorder,
        changed: Changed,
    ) -> Self {
        let inputs = Inputs {
            client,
            node,
            node_name: node_name.into(),
            recorder,
            changed,
            key_generations: Shares::new(pools::KEY_GENERATIONS),
        };
        Self {
            inputs: Arc::new(inputs),
            shares: Shares::new(pools::POD_CERTIFICATES),
            sources: Mutex::default(),
        }
    }

    /// Starts the task of a source, once. `directory` is the volume's.
    pub(super) fn track(
        &self,
        pod: &Pod,
        (volume, index): (&str, usize),
        source: &PodCertificateProjection,
        directory: &Path,
    ) -> Result<Credential, Error> {
        let key = (pod::uid(pod).to_owned(), volume.to_owned(), index);
        let mut sources = self.sources.lock();
        if let Some((credential, ..)) = sources.get(&key) {
            return Ok(credential.clone());
        }
        let share = self.shares.take(Owner::of(pod), 1)?;
        let (sender, state) =
            watch::channel(recover(source, directory).map_or(State::Waiting(None), State::Issued));
        let renewal = Renewal {
            inputs: self.inputs.clone(),
            pod: identity(pod),
            source: source.clone(),
            state: sender,
        };
        let credential = Credential {
            state,
            wait_until: Instant::now() + FIRST_ANSWER,
        };
        sources.insert(
            key,
            (
                credential.clone(),
                AbortOnDropHandle::new(tokio::spawn(renewal.run())),
                share,
            ),
        );
        Ok(credential)
    }

    pub(super) fn release(&self, pod_uid: &str) {
        self.sources.lock().retain(|(uid, ..), _| uid != pod_uid);
    }
}

/// The files that an earlier kubelet wrote. Containers mount the volume read-only.
fn recover(source: &PodCertificateProjection, directory: &Path) -> Option<Files> {
    let read = |path: &String| {
        let file = directory.join("..data").join(payload::clean(path).ok()?);
        Some((path.clone(), std::fs::read(file).ok()?))
    };
    credential::paths(source)
        .into_iter()
        .flatten()
        .map(read)
        .collect()
}

/// The parts of a pod that a request names, so that each task does not hold a whole copy.
fn identity(pod: &Pod) -> Pod {
    let mut small = Pod::default();
    small.metadata.name.clone_from(&pod.metadata.name);
    small.metadata.namespace.clone_from(&pod.metadata.namespace);
    small.metadata.uid.clone_from(&pod.metadata.uid);
    let account = &mut small.spec.get_or_insert_default().service_account_name;
    account.clone_from(&pod::spec(pod).service_account_name);
    small
}
