//! The collector against a mock API server.

use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use super::*;

#[test]
fn resource_keeps_its_watch_while_its_crd_terminates() {
    let discover = |verbs: &str| {
        let resource = Resource {
            group: "example.test".to_owned(),
            version: "v1".to_owned(),
            plural: "things".to_owned(),
            kind: "Thing".to_owned(),
            namespaced: true,
            verbs: verbs.split(' ').map(str::to_owned).collect(),
        };
        let found = crate::discovery::Found {
            resources: vec![resource],
            failed: Vec::new(),
        };
        watches::next_resources(&[], found)
    };
    let established = discover("delete get list patch create update watch");
    assert_eq!(established, discover("delete get list watch"));
    assert_ne!(established, discover("get list watch"));
}

#[test]
fn owner_is_looked_up_in_the_served_version() {
    let served = Resource {
        group: "example.com".into(),
        version: "v2".into(),
        plural: "things".into(),
        kind: "Thing".into(),
        namespaced: true,
        verbs: Vec::new(),
    };
    let place = Place {
        api_version: "example.com/v1".into(),
        kind: "Thing".into(),
        namespace: "ns".into(),
        name: "a b?".into(),
    };
    assert_eq!(
        path(&[Arc::new(served)], &place).unwrap(),
        "/apis/example.com/v2/namespaces/ns/things/a%20b%3F"
    );
}

#[test]
fn owner_kind_may_be_in_lower_case() {
    let served = [Arc::new(Resource {
        group: String::new(),
        version: "v1".into(),
        plural: "configmaps".into(),
        kind: "ConfigMap".into(),
        namespaced: true,
        verbs: Vec::new(),
    })];
    for (kind, is_found) in [("configmap", true), ("Configmap", false)] {
        let place = Place {
            api_version: "v1".into(),
            kind: kind.into(),
            namespace: "ns".into(),
            name: "a".into(),
        };
        assert_eq!(path(&served, &place).is_some(), is_found, "{kind}");
    }
}

struct Running {
    /// Patches and deletions.
    patches: mpsc::Receiver<String>,
    _context: Context,
}

impl Running {
    fn start<F>(respond: impl Fn(String) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Value> + Send + 'static,
    {
        let (patched, patches) = mpsc::channel(8);
        let client = crate::testing::client(move |request| {
            if request.starts_with("PATCH") || request.starts_with("DELETE") {
                _ = patched.try_send(request.clone());
            }
            respond(request)
        });
        let flags = <crate::Flags as clap::Parser>::parse_from(["kube-controller-manager"]);
        let context = Context::new(
            Arc::new(flags.try_into().unwrap()),
            client.clone(),
            keelson_client::Informers::new(client.clone()),
            Recorder::new(client, NAME, None),
            keelson_controller::Metrics::new(&Default::default()),
            Default::default(),
        );
        start(&context);
        Self {
            patches,
            _context: context,
        }
    }

    async fn next_patch(&mut self) -> String {
        let patch = tokio::time::timeout(Duration::from_secs(60), self.patches.recv());
        patch.await.expect("no patch was sent").unwrap()
    }
}

/// A group in aggregated discovery. Each resource is named after its kind.
fn group(name: &str, freshness: &str, kinds: &[&str]) -> Value {
    let verbs = ["list", "watch", "delete"];
    let resource = |kind| json!({"resource": kind, "responseKind": {"kind": kind}, "verbs": verbs});
    let resources = Vec::from_iter(kinds.iter().map(resource));
    let version = json!({"version": "v1", "freshness": freshness, "resources": resources});
    json!({"metadata": {"name": name}, "versions": [version]})
}

fn deleted_owner(finalizer: &str) -> Value {
    json!({"name": "o", "uid": "o", "resourceVersion": "2", "deletionTimestamp": crate::testing::at(0),
        "finalizers": [finalizer]})
}

fn dependent() -> Value {
    let owner =
        json!({"apiVersion": "v1", "kind": "owners", "name": "o", "uid": "o", "blockOwnerDeletion": true});
    json!({"name": "d", "uid": "d", "ownerReferences": [owner]})
}

fn object_or_list(request: &str, metadata: &Value) -> Value {
    if request.contains('?') {
        json!({"metadata": {"resourceVersion": "1"}, "items": [{"metadata": metadata}]})
    } else {
        json!({"metadata": metadata})
    }
}

/// The owner is listed first. Releasing it before its dependents are known would get them deleted.
#[tokio::test]
async fn orphaning_waits_for_the_first_lists() {
    let mut collector = Running::start(|request| async move {
        if request.contains("watch=true") {
            std::future::pending().await
        } else if request.contains("/owners") {
            object_or_list(&request, &deleted_owner(ORPHAN))
        } else if request.contains("/dependents") {
            tokio::time::sleep(Duration::from_millis(100)).await;
            object_or_list(&request, &dependent())
        } else {
            json!({"items": [group("", "Current", &["owners", "dependents"])]})
        }
    });
    assert_eq!(collector.next_patch().await, "PATCH /api/v1/dependents/d");
    assert_eq!(collector.next_patch().await, "PATCH /api/v1/owners/o");
}

/// The dependents' group becomes `later` in the second discovery. The owner is deleted once the third one has begun.
fn delete_owner_after_group_changes(later: Value, finalizer: &'static str) -> Running {
    let discoveries = watch::Sender::new(0);
    Running::start(move |request| {
        discoveries.send_modify(|count| *count += usize::from(request == "GET /api"));
        let (mut discoveries, later) = (discoveries.subscribe(), later.clone());
        let modified = |metadata| json!({"type": "MODIFIED", "object": {"metadata": metadata}});
        let service = json!({"name": "s", "uid": "s", "resourceVersion": "2"});
        async move {
            let resource = ["owners", "dependents", "APIService"]
                .into_iter()
                .find(|resource| request.contains(resource));
            match (resource, request.contains("watch=true")) {
                (None, _) if request == "GET /api" => {
                    json!({"items": [group("", "Current", &["owners", "APIService"])]})
                }
                (None, _) if *discoveries.borrow() == 1 => {
                    json!({"items": [group("example.com", "Current", &["dependents"])]})
                }
                (None, _) => json!({"items": [later]}),
                (Some("dependents"), true) => std::future::pending().await,
                (Some("dependents"), false) => object_or_list(&request, &dependent()),
                (Some("owners"), true) => {
                    discoveries.changed().await.unwrap();
                    discoveries.wait_for(|count| *count >= 3).await.unwrap();
                    modified(deleted_owner(finalizer))
                }
                (Some("owners"), false) if request.contains('?') => {
                    object_or_list(&request, &json!({"name": "o", "uid": "o"}))
                }
                (Some("owners"), false) => object_or_list(&request, &deleted_owner(finalizer)),
                (Some(_), true) => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    modified(service)
                }
                (Some(_), false) => object_or_list(&request, &service),
            }
        }
    })
}

#[tokio::test]
async fn dependents_of_a_removed_resource_do_not_block_foreground_deletion() {
    let mut collector = delete_owner_after_group_changes(group("example.com", "Current", &[]), FOREGROUND);
    assert_eq!(collector.next_patch().await, "PATCH /api/v1/owners/o");
}

/// Skipping them would get them deleted when their server returns.
#[tokio::test]
async fn orphans_dependents_whose_group_fails_discovery() {
    let mut collector = delete_owner_after_group_changes(group("example.com", "Stale", &[]), ORPHAN);
    assert_eq!(
        collector.next_patch().await,
        "PATCH /apis/example.com/v1/dependents/d"
    );
    assert_eq!(collector.next_patch().await, "PATCH /api/v1/owners/o");
}

/// The list shows the owner in foreground deletion, but that has been called off. Only its reference to an absent
/// owner is taken from the dependent.
#[tokio::test]
async fn foreground_deletion_is_confirmed_by_a_live_read() {
    let mut collector = Running::start(|request| async move {
        if request.contains("watch=true") {
            std::future::pending().await
        } else if request.contains("/owners?") {
            object_or_list(&request, &deleted_owner(FOREGROUND))
        } else if request.contains("/owners") {
            object_or_list(&request, &deleted_owner("example.com/held"))
        } else if request.contains("/dependents") {
            let mut metadata = dependent();
            let absent = json!({"apiVersion": "v1", "kind": "owners", "name": "x", "uid": "x"});
            metadata["ownerReferences"].as_array_mut().unwrap().push(absent);
            object_or_list(&request, &metadata)
        } else {
            json!({"items": [group("", "Current", &["owners", "dependents"])]})
        }
    });
    assert_eq!(collector.next_patch().await, "PATCH /api/v1/dependents/d");
}

#[tokio::test]
async fn keeps_a_dependent_whose_absent_owner_is_named_in_an_unserved_version() {
    for (version, is_deleted) in [("v1", true), ("v2", true), ("v3", false)] {
        let (deleted, mut deletions) = mpsc::channel(1);
        let client = crate::testing::client(move |request| {
            if request.starts_with("DELETE") {
                _ = deleted.try_send(());
            }
            let owner = json!({"apiVersion": format!("example.com/{version}"), "kind": "Thing", "name": "o",
                "uid": "o"});
            std::future::ready(match request.as_str() {
                "GET /apis/example.com/v2" => json!({"resources": [{"name": "things"}]}),
                "GET /apis/example.com/v3" => json!({"resources": []}),
                _ => json!({"metadata": {"uid": "d", "ownerReferences": [owner]}}),
            })
        });
        let served = Resource {
            group: "example.com".into(),
            version: "v1".into(),
            plural: "things".into(),
            kind: "Thing".into(),
            namespaced: false,
            verbs: Vec::new(),
        };
        let collector = Collector {
            client: client.clone(),
            recorder: Recorder::new(client, NAME, None),
            graph: Mutex::default(),
            resources: RwLock::new(vec![Arc::new(served)]),
            deletions: Queue::default(),
            orphans: Queue::default(),
            listing: Mutex::default(),
        };
        collector.graph.lock().apply(graph::Seen {
            uid: "d".into(),
            place: Place {
                api_version: "example.com/v1".into(),
                kind: "Thing".into(),
                namespace: String::new(),
                name: "d".into(),
            },
            owners: Vec::new(),
            deleting: false,
            foreground: false,
            orphan: false,
        });
        assert_eq!(
            collector.try_delete(&"d".into()).await.is_ok(),
            is_deleted,
            "{version}"
        );
        assert_eq!(deletions.try_recv().is_ok(), is_deleted, "{version}");
    }
}
