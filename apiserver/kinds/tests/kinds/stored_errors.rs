//! Updates of objects that were stored with values which are invalid today.

use keelson_kinds::{Kind, kinds, ratchet};
use serde_json::{Value, json};

use crate::certificates::assert_error;
use crate::strategies::created;

/// A stored object, to which updates are applied.
struct Stored {
    kind: &'static dyn Kind,
    old: Value,
}

/// Sets a value at a JSON pointer, and creates the objects above it.
fn put(object: &mut Value, pointer: &str, value: Value) {
    let steps = pointer.split('/').skip(1);
    *steps.fold(object, |parent, step| match step.parse::<usize>() {
        Ok(index) => &mut parent[index],
        Err(_) => &mut parent[step],
    }) = value;
}

impl Stored {
    /// The resource's sample with one invalid part.
    #[track_caller]
    fn new(resource: &str, pointer: &str, value: Value) -> Self {
        let kind = *kinds()
            .iter()
            .find(|kind| kind.info().resource == resource)
            .unwrap();
        let mut old = created(kind, json!({}));
        put(&mut old, pointer, value);
        kind.set_defaults(&mut old);
        kind.prepare_create(&mut old);
        assert!(!kind.validate(&old, Some(&old)).is_empty(), "{old} is valid");
        Self { kind, old }
    }

    fn update(&self, pointer: &str, value: Value) -> keelson_machinery::FieldErrors {
        let (kind, old, mut new) = (self.kind, &self.old, self.old.clone());
        put(&mut new, pointer, value);
        kind.set_defaults(&mut new);
        kind.prepare_update(&mut new, old);
        let errors = kind.validate(&new, Some(old));
        ratchet::introduced(errors, &new, old, || kind.validate(old, Some(old)))
    }

    #[track_caller]
    fn accepts(&self, pointer: &str, value: Value) {
        assert_error(&self.update(pointer, value), "");
    }

    #[track_caller]
    fn refuses(&self, pointer: &str, value: Value, expected: &str) {
        let errors = self.update(pointer, value).to_string();
        assert!(errors.contains(expected), "{errors}");
    }
}

fn container(fields: Value) -> Value {
    crate::pods::with(fields)["spec"]["containers"][0].take()
}

#[test]
fn unchanged_invalid_value_allows_a_new_label() {
    let snapshot = json!({"apiGroup": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "name": "a"});
    let hook = json!({"name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": "https://a.example"}});
    let device = json!({"name": "a", "taints": [{"key": "a", "effect": "Later"}]});
    let own_users = json!({"hostNetwork": true, "hostUsers": false, "containers": [container(json!({}))]});
    for (resource, pointer, value) in [
        ("persistentvolumeclaims", "/spec/dataSourceRef", snapshot),
        (
            "horizontalpodautoscalers",
            "/spec/scaleTargetRef/apiVersion",
            json!("a/b/c"),
        ),
        (
            "validatingwebhookconfigurations",
            "/webhooks",
            json!([hook, hook]),
        ),
        ("resourceslices", "/spec/devices", json!([device])),
        (
            "pods",
            "/spec/tolerations",
            json!([{"key": "a", "operator": "Gt", "value": "1"}]),
        ),
        ("pods", "/spec", own_users),
        ("pods", "/spec/volumes", json!([{"name": "a", "image": {}}])),
        ("nodes", "/spec/taints", json!([{"key": "a", "effect": "Later"}])),
        (
            "services",
            "/spec/loadBalancerSourceRanges",
            json!(["10.0.0.1/8"]),
        ),
        ("cronjobs", "/spec/timeZone", json!("Not/There")),
        ("configmaps", "/metadata/labels/a", json!("no=label")),
        ("configmaps", "/data/a", json!("x".repeat(1024 * 1024 + 1))),
    ] {
        Stored::new(resource, pointer, value).accepts("/metadata/labels/new", json!("b"));
    }
}

#[test]
fn finalizer_is_removed_from_before_an_invalid_one() {
    let stored = Stored::new("configmaps", "/metadata/finalizers", json!(["a.b/c", "a.b/?"]));
    stored.accepts("/metadata/finalizers", json!(["a.b/?"]));
    stored.refuses("/metadata/finalizers", json!(["a.b/?", "a.b/?"]), "a.b/?");
}

#[test]
fn invalid_string_may_move_within_its_list() {
    let (list, legacy) = ("/spec/externalIPs", "192.0.2.07");
    let stored = Stored::new("services", list, json!(["192.0.2.1", legacy]));
    stored.accepts(list, json!([legacy]));
    stored.accepts(list, json!(["192.0.2.1", "192.0.2.2", legacy]));
    stored.refuses(list, json!([legacy, legacy]), legacy);
    stored.refuses(list, json!(["192.0.2.08"]), "192.0.2.08");
}

#[test]
fn changed_invalid_value_is_refused() {
    let zone = Stored::new("cronjobs", "/spec/timeZone", json!("Not/There"));
    zone.accepts("/spec/suspend", json!(true));
    zone.refuses("/spec/timeZone", json!("Not/Here"), "Not/Here");
    let label = Stored::new("configmaps", "/metadata/labels/a", json!("no=label"));
    label.refuses("/metadata/labels", json!({"b": "no=label"}), "no=label");
}

#[test]
fn changed_value_is_refused_if_its_error_does_not_show_it() {
    let long = |letter: &str| json!(letter.repeat(300_000));
    let annotated = Stored::new("configmaps", "/metadata/annotations/a", long("a"));
    annotated.accepts("/data/a", json!("b"));
    annotated.refuses("/metadata/annotations/a", long("b"), "Too long");
    let devices = |name: &str| json!(vec![json!({"name": name}); 129]);
    let slice = Stored::new("resourceslices", "/spec/devices", devices("a"));
    slice.refuses("/spec/devices", devices("?"), "Too many");
}

#[test]
fn new_duplicate_and_moved_item_are_refused() {
    let gates = |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Value>();
    let pointer = "/template/spec/schedulingGates";
    let twice = Stored::new("podtemplates", pointer, gates(&["a", "a"]));
    twice.accepts(pointer, gates(&["a", "a", "b"]));
    twice.refuses(pointer, gates(&["a", "a", "a"]), "[2]: Duplicate");
    let invalid = Stored::new("podtemplates", pointer, gates(&["?", "a"]));
    invalid.refuses(pointer, gates(&["a", "?"]), "[1]: Invalid");
    let imageless = Stored::new("podtemplates", "/template/spec/containers", gates(&["a", "b"]));
    imageless.refuses("/template/spec/containers", gates(&["b"]), "image: Required");
}

#[test]
fn error_that_another_field_causes_is_refused() {
    let own_users = json!({"hostPID": true, "hostUsers": false, "containers": [container(json!({}))]});
    let stored = Stored::new("podtemplates", "/template/spec", own_users);
    stored.accepts("/template/spec/containers/0/image", json!("c"));
    stored.refuses("/template/spec/hostIPC", json!(true), "HostIPC");
    stored.refuses(
        "/template/spec/shareProcessNamespace",
        json!(true),
        "HostPID cannot both",
    );
}

#[test]
fn excused_error_hides_no_other() {
    let deadline = Stored::new("pods", "/spec/activeDeadlineSeconds", json!(-1));
    deadline.accepts("/spec/containers/0/image", json!("c"));
    deadline.refuses("/spec/hostPID", json!(true), "pod updates may not change");
    let selector = json!([{"key": "app", "operator": "NotIn", "values": ["no=label"]}]);
    for resource in ["deployments", "replicasets", "daemonsets", "statefulsets"] {
        let stored = Stored::new(resource, "/spec/selector/matchExpressions", selector.clone());
        stored.accepts("/spec/template/spec/containers/0/image", json!("c"));
        stored.refuses(
            "/spec/template/spec/containers/0/name",
            json!("?"),
            "containers[0].name",
        );
    }
    let unresolved = json!({"dnsPolicy": "None", "dnsConfig": {}, "containers": [container(json!({}))]});
    let dns = Stored::new("podtemplates", "/template/spec", unresolved);
    dns.refuses("/template/spec/dnsConfig/searches", json!(["?"]), "searches[0]");
}

#[test]
fn excused_error_hides_none_in_the_same_item() {
    let path = json!({"backend": {"service": {"name": "a", "port": {"number": 80}}}});
    let untyped = Stored::new("ingresses", "/spec/rules", json!([{"http": {"paths": [path]}}]));
    untyped.refuses(
        "/spec/rules/0/http/paths/0/backend/service/name",
        json!("?"),
        "service.name",
    );
    let block = Stored::new(
        "networkpolicies",
        "/spec/egress",
        json!([{"to": [{"ipBlock": {"cidr": "010.0.0.0/8"}}]}]),
    );
    block.refuses("/spec/egress/0/to/0/ipBlock/except", json!(["?"]), "except[0]");
}

#[test]
fn invalid_label_does_not_open_a_certificate_requests_status() {
    let Stored { kind, old } = Stored::new("podcertificaterequests", "/metadata/labels/a", json!("no=label"));
    let (part, mut new) = (kind.status().unwrap(), old.clone());
    new["status"] = json!({"certificateChain": "a"});
    let errors = ratchet::introduced(part.validate(&new, &old), &new, &old, || {
        part.validate(&old, &old)
    });
    assert!(errors.to_string().contains("status is immutable"), "{errors}");
}

#[test]
fn ingress_keeps_an_invalid_path_below_a_wildcard_host() {
    let backend = json!({"service": {"name": "a", "port": {"number": 80}}});
    let path = json!({"path": "a", "pathType": "Prefix", "backend": backend});
    let paths = Stored::new(
        "ingresses",
        "/spec/rules",
        json!([{"host": "*.a.b", "http": {"paths": [path]}}]),
    );
    paths.accepts("/metadata/labels/new", json!("b"));
    let host = Stored::new("ingresses", "/spec/rules", json!([{"host": "a*.b"}]));
    host.refuses("/spec/rules/0/host", json!("b*.b"), "b*.b");
}

#[test]
fn status_keeps_an_invalid_address() {
    let (pods, address) = (crate::pods::pods(), |ip: &str| json!([{"ip": ip}]));
    let (part, mut old) = (pods.status().unwrap(), created(pods, json!({})));
    old["status"]["podIPs"] = address("10.0.0.x");
    for (ip, count) in [("10.0.0.x", 0), ("10.0.0.y", 1)] {
        let mut new = old.clone();
        new["status"]["podIPs"] = address(ip);
        let errors = ratchet::introduced(part.validate(&new, &old), &new, &old, || {
            part.validate(&old, &old)
        });
        assert_eq!(errors.0.len(), count, "{errors}");
    }
}

#[test]
fn nothing_is_excused_once_errors_are_cut_off() {
    let stored = Stored::new("configmaps", "/metadata/finalizers", json!(vec!["a.b/?"; 10_001]));
    stored.refuses("/data/?", json!("a"), "first 10000 errors");
}
