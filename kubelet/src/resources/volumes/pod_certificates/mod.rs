//! The `podCertificate` projection. Each source has a task that keeps its credential current.
//!
//! Keys exist only in memory and in the volume's tmpfs. A restarted kubelet keeps a volume's files until it has renewed them.

mod credential;
mod keys;
mod renewal;

use super::payload;
use crate::resources::objects::{Changed, FIRST_ANSWER};
use crate::rules::pod;
use crate::settings::limits;
use credential::{Files, Refusal};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection};
use keelson_client::{Informer, Recorder};
use parking_lot::Mutex;
use renewal::Renewal;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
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
    #[error("too many pod certificates are in use {0}: the limit is {1}")]
    TooMany(&'static str, usize),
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
    key_generations: Arc<Semaphore>,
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

/// The pod's uid and namespace, the volume's name and the source's index.
type Key = (String, String, String, usize);

/// Whether the node, the pod and its namespace have room for one more source.
fn check_shares<'a>(taken: impl Iterator<Item = &'a Key> + Clone, new: &Key) -> Result<(), Error> {
    let of_pod = taken.clone().filter(|key| key.0 == new.0).count();
    let of_namespace = taken.clone().filter(|key| key.1 == new.1).count();
    let shares = [
        ("by this pod", of_pod, limits::POD_CERTIFICATES_PER_POD_MAX),
        (
            "by this namespace on this node",
            of_namespace,
            limits::POD_CERTIFICATES_PER_NAMESPACE_MAX,
        ),
        ("on this node", taken.count(), limits::POD_CERTIFICATES_MAX),
    ];
    match shares.into_iter().find(|(_, count, limit)| count >= limit) {
        Some((scope, _, limit)) => Err(Error::TooMany(scope, limit)),
        None => Ok(()),
    }
}

/// The certificates of the node's pods.
pub(super) struct PodCertificates {
    inputs: Arc<Inputs>,
    sources: Mutex<BTreeMap<Key, (Credential, AbortOnDropHandle<()>)>>,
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
            key_generations: Arc::new(Semaphore::new(limits::KEY_GENERATIONS_MAX)),
        };
        Self {
            inputs: Arc::new(inputs),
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
        let key = (
            pod::uid(pod).to_owned(),
            pod::namespace(pod).to_owned(),
            volume.to_owned(),
            index,
        );
        let mut sources = self.sources.lock();
        if let Some((credential, _)) = sources.get(&key) {
            return Ok(credential.clone());
        }
        check_shares(sources.keys(), &key)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pod_or_namespace_cannot_take_all_certificates() {
        let mut taken = Vec::new();
        let mut granted = |namespace: &str, pods: usize| {
            let before = taken.len();
            for (pod, index) in (0..pods).flat_map(|pod| (0..200).map(move |index| (pod, index))) {
                let key = (
                    format!("{namespace}-{pod}"),
                    namespace.to_owned(),
                    String::new(),
                    index,
                );
                if check_shares(taken.iter(), &key).is_ok() {
                    taken.push(key);
                }
            }
            taken.len() - before
        };
        assert_eq!(
            [granted("a", 1), granted("b", 10), granted("c", 10)],
            [128, 1024, 896]
        );
    }
}
