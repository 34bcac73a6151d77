//! The default policy gives the same answers as upstream's API server.
//!
//! The reference server is 1.34. `permissions.diff` lists the expected differences from it.

use std::collections::BTreeSet;

use futures::StreamExt;
use keelson_schema::resources;
use serde_json::{Value, json};

use super::server::{Files, OURS, RBAC, Secured, eventually};
use crate::cluster::Store;

const VERBS: [&str; 8] = [
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
];
const NODE: &str = "system:node:n1";
const SUBJECTS: [(&str, &str); 8] = [
    ("system:anonymous", "system:unauthenticated"),
    ("ann", "system:authenticated"),
    (
        "system:serviceaccount:default:n1",
        "system:authenticated system:serviceaccounts",
    ),
    (NODE, "system:authenticated system:nodes"),
    (
        "system:bootstrap:abcdef",
        "system:authenticated system:bootstrappers",
    ),
    ("system:kube-controller-manager", "system:authenticated"),
    ("system:kube-scheduler", "system:authenticated"),
    ("system:kube-proxy", "system:authenticated"),
];
const PATHS: &str = "/ /api /apis/apps /healthz /readyz/etcd /livez /version /metrics /openapi/v3 \
    /openid/v1/jwks /flagz /logs";

/// Objects named `n1` that node `n1` is related to, and bindings in the namespace `default`.
async fn populate(server: &Secured) {
    let bind = |role: &str, subject| {
        json!({"metadata": {"generateName": "x"},
            "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [subject]})
    };
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    server
        .create(
            &bindings,
            bind("system:aggregate-to-edit", json!({"kind": "User", "name": "ann"})),
        )
        .await;
    server
        .create(
            &bindings,
            bind(
                "system:aggregate-to-view",
                json!({"kind": "ServiceAccount", "name": "n1"}),
            ),
        )
        .await;
    let bootstrappers = bind(
        "system:node-bootstrapper",
        json!({"kind": "Group", "name": "system:bootstrappers"}),
    );
    server
        .create(&format!("{RBAC}/clusterrolebindings"), bootstrappers)
        .await;
    let pod = json!({
        "nodeName": "n1", "serviceAccountName": "n1", "containers": [{"name": "c", "image": "i"}],
        "resourceClaims": [{"name": "r", "resourceClaimName": "n1"}],
        "volumes": [
            {"name": "a", "secret": {"secretName": "n1"}}, {"name": "b", "configMap": {"name": "n1"}},
            {"name": "c", "persistentVolumeClaim": {"claimName": "n1"}},
        ],
    });
    let volume = json!({
        "capacity": {"storage": "1"}, "accessModes": ["ReadWriteOnce"],
        "claimRef": {"namespace": "default", "name": "n1"},
        "csi": {"driver": "d", "volumeHandle": "h",
            "nodeStageSecretRef": {"namespace": "kube-system", "name": "other"}},
    });
    let attachment = json!({"attacher": "d", "nodeName": "n1", "source": {"persistentVolumeName": "n1"}});
    let slice = json!({"driver": "d", "nodeName": "n1",
        "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}});
    for (collection, spec) in [
        ("/api/v1/namespaces/default/pods", pod),
        ("/api/v1/persistentvolumes", volume),
        ("/apis/storage.k8s.io/v1/volumeattachments", attachment),
        ("/apis/resource.k8s.io/v1/resourceslices", slice),
    ] {
        server
            .create(collection, json!({"metadata": {"name": "n1"}, "spec": spec}))
            .await;
        eventually("the node may read its object", async || {
            server.get("node", &format!("{collection}/n1")).await.code == 200
        })
        .await;
    }
}

/// Each question as a line of text and as the attributes of a SubjectAccessReview.
fn questions(user: &str) -> Vec<(String, &'static str, Value)> {
    let mut questions = Vec::new();
    let mut targets = vec![("default", "n1"), ("kube-system", "other")];
    if user == NODE {
        targets.extend([("kube-node-lease", "n1"), ("", "")]);
    }
    for info in resources::all().iter().filter(|info| info.by_default) {
        let (group, resource) = (&info.group, &info.resource);
        let subresources = info
            .subresources
            .iter()
            .flat_map(|sub| sub.verbs.iter().map(|verb| (&*sub.name, &**verb)));
        for (subresource, verb) in VERBS.into_iter().map(|verb| ("", verb)).chain(subresources) {
            for &(namespace, name) in &targets {
                let namespace = if info.namespaced { namespace } else { "" };
                let attributes = json!({
                    "verb": verb, "group": group, "resource": resource, "subresource": subresource,
                    "namespace": namespace, "name": name,
                });
                questions.push((
                    format!("{group}/{resource}/{subresource} {namespace}/{name} {verb}"),
                    "resourceAttributes",
                    attributes,
                ));
            }
        }
    }
    for (path, verb) in PATHS.split(' ').flat_map(|path| [(path, "get"), (path, "post")]) {
        questions.push((
            format!("{path} {verb}"),
            "nonResourceAttributes",
            json!({"path": path, "verb": verb}),
        ));
    }
    questions
}

async fn allowed_requests(server: &Secured) -> BTreeSet<String> {
    let all = SUBJECTS.iter().flat_map(|subject| {
        questions(subject.0)
            .into_iter()
            .map(move |question| (subject, question))
    });
    let answers = all.map(async |((user, groups), (line, field, attributes))| {
        let spec = json!({"user": user, "groups": groups.split(' ').collect::<Vec<_>>(), field: attributes});
        let review = server
            .create(
                "/apis/authorization.k8s.io/v1/subjectaccessreviews",
                json!({"spec": spec}),
            )
            .await;
        (review["status"]["allowed"] == true).then(|| format!("user {user} {line}"))
    });
    futures::stream::iter(answers)
        .buffer_unordered(32)
        .filter_map(std::future::ready)
        .collect()
        .await
}

/// One line for each right of a default role, each subject of a default binding and each flow control object.
async fn default_objects(server: &Secured) -> BTreeSet<String> {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut lines = BTreeSet::new();
    for resource in ["clusterroles", "roles", "clusterrolebindings", "rolebindings"] {
        for object in items(&server.get("root", &format!("{RBAC}/{resource}")).await.json["items"]) {
            let name = format!(
                "{resource} {}/{}",
                text(&object["metadata"]["namespace"]),
                text(&object["metadata"]["name"])
            );
            for subject in items(&object["subjects"]) {
                let [kind, namespace, subject] =
                    ["kind", "namespace", "name"].map(|field| text(&subject[field]));
                lines.insert(format!(
                    "{name} {} {kind} {namespace}/{subject}",
                    text(&object["roleRef"]["name"])
                ));
            }
            for rule in items(&object["rules"]) {
                let lists = [
                    "apiGroups",
                    "resources",
                    "resourceNames",
                    "nonResourceURLs",
                    "verbs",
                ]
                .map(|field| items(&rule[field]));
                lines.extend(lists.iter().filter(|list| !list.is_empty()).fold(
                    vec![name.clone()],
                    |starts, list| {
                        starts
                            .iter()
                            .flat_map(|start| list.iter().map(move |word| format!("{start} {}", text(word))))
                            .collect()
                    },
                ));
            }
        }
    }
    for resource in ["flowschemas", "prioritylevelconfigurations"] {
        let list = server
            .get(
                "root",
                &format!("/apis/flowcontrol.apiserver.k8s.io/v1/{resource}"),
            )
            .await
            .json;
        lines.extend(
            items(&list["items"])
                .iter()
                .map(|object| format!("{resource} {} {}", object["metadata"]["name"], object["spec"])),
        );
    }
    lines
}

async fn observe(program: &std::path::Path, more_flags: &str) -> BTreeSet<String> {
    let (store, files) = (Store::start().await, Files::new());
    // These gates are on by default in 1.37 and change the default roles.
    let flags = &format!(
        "--authorization-mode=Node,RBAC --feature-gates=ComponentFlagz=true,ComponentStatusz=true,DRADeviceTaints=true,\
         DRAExtendedResource=true,ClusterTrustBundle=true,PodCertificateRequest=true,StorageVersionMigrator=true {more_flags}"
    );
    let server = Secured::start_program(program, &store.url, &files, flags).await;
    let mut lines = default_objects(&server).await;
    populate(&server).await;
    lines.extend(allowed_requests(&server).await);
    lines
}

#[tokio::test]
async fn default_policy_matches_upstream() {
    let upstream = keelson_testkit::upstream::program("kube-apiserver");
    // Upstream's Node authorizer watches PodCertificateRequests.
    let versions = "--runtime-config=certificates.k8s.io/v1alpha1=true";
    let (ours, theirs) = tokio::join!(observe(OURS.as_ref(), ""), observe(&upstream, versions));
    assert!(theirs.contains("user system:node:n1 /secrets/ kube-system/other get"));
    let added = ours.difference(&theirs).map(|line| format!("+{line}"));
    let found: BTreeSet<String> = added
        .chain(theirs.difference(&ours).map(|line| format!("-{line}")))
        .collect();
    let listed = include_str!("permissions.diff")
        .lines()
        .filter(|line| line.starts_with(['+', '-']));
    let listed = listed.map(str::to_owned).collect();
    let unexpected: Vec<&str> = found.symmetric_difference(&listed).map(String::as_str).collect();
    assert!(
        unexpected.is_empty(),
        "found but not listed, or listed but not found:\n{}",
        unexpected.join("\n")
    );
}
