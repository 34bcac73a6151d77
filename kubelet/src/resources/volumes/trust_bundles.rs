//! The `clusterTrustBundle` projection. One watch of all bundles runs while any pod needs it.

use super::payload;
use crate::resources::objects::{Changed, FIRST_ANSWER};
use crate::settings::limits;
use futures::StreamExt;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use keelson_client::WatchFailures;
use keelson_rules::kinds::ClusterTrustBundle;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// Why a projection has no content.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {0:?} not found")]
    NotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoMatch,
    #[error("ClusterTrustBundle {0:?} is damaged or does not fit into the kubelet's cache")]
    Unusable(String),
    #[error("cannot list ClusterTrustBundles: {0}")]
    Unavailable(String),
}

#[derive(PartialEq)]
struct Bundle {
    signer: Option<String>,
    labels: BTreeMap<String, String>,
    /// DER certificates. `None` if they cannot be parsed or kept.
    anchors: Option<Vec<Vec<u8>>>,
}

impl Bundle {
    fn is_selected(&self, name: &str, source: &ClusterTrustBundleProjection) -> bool {
        match (&source.name, &source.label_selector) {
            (Some(wanted), _) => wanted == name,
            (None, Some(selector)) => {
                self.signer == source.signer_name
                    && keelson_rules::selector::matches(selector, Some(&self.labels))
            }
            (None, None) => false,
        }
    }

    fn bytes(&self) -> usize {
        self.anchors.iter().flatten().map(Vec::len).sum()
    }
}

/// The cluster's bundles by name.
#[derive(Default)]
struct Cache {
    bundles: BTreeMap<String, Bundle>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, object: ClusterTrustBundle) {
        let name = object.name_any();
        self.remove(&name);
        let anchors = payload::decode_certificates(&object.spec.trust_bundle);
        let mut bundle = Bundle {
            signer: object.spec.signer_name,
            labels: object.metadata.labels.unwrap_or_default(),
            anchors,
        };
        if self.bytes + bundle.bytes() > limits::TRUST_BUNDLES_BYTES_MAX {
            bundle.anchors = None;
        }
        self.bytes += bundle.bytes();
        self.bundles.insert(name, bundle);
    }

    fn remove(&mut self, name: &str) {
        self.bytes -= self.bundles.remove(name).as_ref().map_or(0, Bundle::bytes);
    }

    /// The selected certificates as PEM, each once and in a stable order.
    fn render(&self, source: &ClusterTrustBundleProjection) -> Result<Vec<u8>, Error> {
        let selected = self
            .bundles
            .iter()
            .filter(|(name, bundle)| bundle.is_selected(name, source));
        let selected: Vec<_> = selected.collect();
        if selected.is_empty() && source.optional != Some(true) {
            return Err(source.name.clone().map_or(Error::NoMatch, Error::NotFound));
        }
        let mut anchors = BTreeSet::new();
        for (name, bundle) in selected {
            anchors.extend(
                bundle
                    .anchors
                    .as_ref()
                    .ok_or_else(|| Error::Unusable(name.clone()))?,
            );
        }
        Ok(payload::encode_certificates(anchors))
    }
}

enum State {
    Loading,
    /// No list has succeeded yet. A later failure leaves the cache as it is.
    Failed(String),
    Ready(Cache),
}

/// A text that is the same for all projections with the same content.
pub(super) fn selection(source: &ClusterTrustBundleProjection) -> String {
    format!(
        "{:?}",
        (
            &source.name,
            &source.signer_name,
            &source.label_selector,
            source.optional
        )
    )
}

/// The projections of each pod, by uid and `selection`.
type Users = Arc<Mutex<HashMap<String, HashMap<String, ClusterTrustBundleProjection>>>>;

/// The bundles that the node's pods mount.
pub(super) struct TrustBundles {
    client: kube::Client,
    changed: Changed,
    users: Users,
    /// Locked after `users`.
    feed: Mutex<Option<(watch::Receiver<State>, AbortOnDropHandle<()>)>>,
}

impl TrustBundles {
    pub(super) fn new(client: kube::Client, changed: Changed) -> Self {
        Self {
            client,
            changed,
            users: Users::default(),
            feed: Mutex::default(),
        }
    }

    /// The content of a projection. The pod is notified when it changes.
    pub(super) async fn get(
        &self,
        pod_uid: &str,
        source: &ClusterTrustBundleProjection,
    ) -> Result<Vec<u8>, Error> {
        let mut state = self.follow(pod_uid, source);
        let settled = state.wait_for(|state| !matches!(state, State::Loading));
        // After a timeout the state is still `Loading`.
        drop(tokio::time::timeout(FIRST_ANSWER, settled).await);
        match &*state.borrow() {
            State::Ready(cache) => cache.render(source),
            State::Failed(why) => Err(Error::Unavailable(why.clone())),
            State::Loading => Err(Error::Unavailable("the API server has not answered".into())),
        }
    }

    fn follow(&self, pod_uid: &str, source: &ClusterTrustBundleProjection) -> watch::Receiver<State> {
        let mut users = self.users.lock();
        let sources = users.entry(pod_uid.into()).or_default();
        sources.entry(selection(source)).or_insert_with(|| source.clone());
        let start = || {
            let (sender, state) = watch::channel(State::Loading);
            let task = feed(
                Api::all(self.client.clone()),
                sender,
                self.users.clone(),
                self.changed.clone(),
            );
            (state, AbortOnDropHandle::new(tokio::spawn(task)))
        };
        self.feed.lock().get_or_insert_with(start).0.clone()
    }

    /// Ends the watch after its last pod.
    pub(super) fn release(&self, pod_uid: &str) {
        let mut users = self.users.lock();
        users.remove(pod_uid);
        if users.is_empty() {
            *self.feed.lock() = None;
        }
    }
}

async fn feed(api: Api<ClusterTrustBundle>, state: watch::Sender<State>, users: Users, changed: Changed) {
    let mut events = keelson_client::watch(api, watcher::Config::default());
    let (mut listed, mut failures) = (Cache::default(), WatchFailures::new("ClusterTrustBundle"));
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed = Cache::default(),
            Ok(Event::InitApply(bundle)) => listed.insert(bundle),
            Ok(Event::InitDone) => {
                failures.succeeded();
                state.send_replace(State::Ready(std::mem::take(&mut listed)));
                let all = users.lock().keys().cloned().collect();
                changed(&all);
            }
            Ok(Event::Apply(bundle)) => {
                changed(&update(&state, &users, &bundle.name_any(), |cache| {
                    cache.insert(bundle)
                }));
            }
            Ok(Event::Delete(bundle)) => {
                let name = bundle.name_any();
                changed(&update(&state, &users, &name, |cache| cache.remove(&name)));
            }
            Err(error) => {
                if !matches!(*state.borrow(), State::Ready(_)) {
                    state.send_replace(State::Failed(keelson_base::error::chain(&error)));
                }
                failures.failed(&error).await;
            }
        }
    }
}

/// Changes one bundle. Returns the pods that select it before or after.
fn update(
    state: &watch::Sender<State>,
    users: &Users,
    name: &str,
    change: impl FnOnce(&mut Cache),
) -> HashSet<String> {
    let selecting = |cache: &Cache| -> Vec<String> {
        let selects = |source| {
            cache
                .bundles
                .get(name)
                .is_some_and(|bundle| bundle.is_selected(name, source))
        };
        let users = users.lock();
        let found = users.iter().filter(|(_, sources)| sources.values().any(selects));
        found.map(|(uid, _)| uid.clone()).collect()
    };
    let mut affected = HashSet::new();
    state.send_modify(|state| {
        if let State::Ready(cache) = state {
            affected.extend(selecting(cache));
            change(cache);
            affected.extend(selecting(cache));
        }
    });
    affected
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn bundle(name: &str, signer: &str, tier: &str, anchors: &[u8]) -> ClusterTrustBundle {
        let anchors: Vec<_> = anchors.iter().map(|byte| vec![*byte]).collect();
        let pem = String::from_utf8(payload::encode_certificates(&anchors)).unwrap();
        let metadata = json!({"name": name, "labels": {"tier": tier}});
        from_value(json!({"metadata": metadata, "spec": {"signerName": signer, "trustBundle": pem}})).unwrap()
    }

    fn render(cache: &Cache, source: Value) -> Result<Vec<u8>, Error> {
        let pem = String::from_utf8(cache.render(&from_value(source).unwrap())?).unwrap();
        Ok(payload::decode_certificates(&pem).unwrap().concat())
    }

    #[test]
    fn selects_by_name_or_by_signer_and_labels() {
        let mut cache = Cache::default();
        cache.insert(bundle("a", "s", "live", &[2, 1]));
        cache.insert(bundle("b", "s", "dead", &[2, 3]));
        cache.insert(bundle("c", "other", "live", &[4]));
        let tier = |tier| json!({"matchLabels": {"tier": tier}});
        for (source, expected) in [
            (json!({"name": "b"}), Ok(vec![2, 3])),
            (json!({"name": "z"}), Err(Error::NotFound("z".into()))),
            (json!({"name": "z", "optional": true}), Ok(vec![])),
            (json!({"signerName": "s", "labelSelector": {}}), Ok(vec![1, 2, 3])),
            (
                json!({"signerName": "s", "labelSelector": tier("live")}),
                Ok(vec![1, 2]),
            ),
            (
                json!({"signerName": "s", "labelSelector": tier("none")}),
                Err(Error::NoMatch),
            ),
            (json!({"signerName": "s"}), Err(Error::NoMatch)),
            (json!({"signerName": "s", "optional": true}), Ok(vec![])),
        ] {
            assert_eq!(render(&cache, source.clone()), expected, "{source}");
        }
    }

    #[test]
    fn bundle_that_does_not_fit_is_an_error_even_if_optional() {
        let mut cache = Cache {
            bytes: limits::TRUST_BUNDLES_BYTES_MAX,
            ..Cache::default()
        };
        cache.insert(bundle("a", "s", "live", &[1]));
        assert_eq!(
            render(&cache, json!({"name": "a", "optional": true})),
            Err(Error::Unusable("a".into()))
        );
    }

    #[tokio::test]
    async fn reports_a_server_without_the_kind_and_stops_watching_after_the_last_pod() {
        let server = tower::service_fn(|_| {
            let status = json!({"status": "Failure", "code": 404, "message": "no such resource"});
            let body = kube::client::Body::from(status.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(404).body(body))
        });
        let bundles = TrustBundles::new(kube::Client::new(server, "default"), Arc::new(|_| {}));
        let source = from_value(json!({"name": "a", "optional": true})).unwrap();
        for uid in ["first", "second"] {
            let error = bundles.get(uid, &source).await.unwrap_err().to_string();
            assert!(error.contains("no such resource"), "{error}");
        }
        bundles.release("first");
        assert!(bundles.feed.lock().is_some());
        bundles.release("second");
        assert!(bundles.feed.lock().is_none());
    }
}
