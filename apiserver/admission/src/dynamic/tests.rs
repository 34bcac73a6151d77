//! Tests of webhook and policy evaluation.

use std::sync::Arc;

use keelson_cel::{Authorize, Question};
use keelson_machinery::{GroupVersionKind, GroupVersionResource, Status, meta};
use keelson_schema::types::{self, TypeDef};
use serde_json::{Value, json};

use super::policy::{self, Verdict};
use super::reinvocation::Reinvocation;
use super::webhook::{Webhook, webhooks};
use super::{Form, Seen, Versions};
use crate::Operation;
use crate::testing::{Case, reader};

/// Deployments, also known by an older version that calls replicas `count`.
struct Deployments([Form; 2]);

impl Deployments {
    fn new() -> Self {
        let form = |group: &'static str, version: &'static str| Form {
            resource: GroupVersionResource::new(group, version, "deployments"),
            kind: GroupVersionKind::new(group, version, "Deployment"),
        };
        Self([form("apps", "v1"), form("extensions", "v1beta1")])
    }
}

fn renamed(mut object: Value, from: &str, to: &str) -> Value {
    if let Some(value) = object["spec"].as_object_mut().and_then(|spec| spec.remove(from)) {
        object["spec"][to] = value;
    }
    object
}

impl Versions for Deployments {
    fn forms(&self) -> &[Form] {
        &self.0
    }

    fn definition(&self, form: usize) -> Option<&TypeDef> {
        types::of_kind(&self.0[form].kind)
    }

    fn shown(&self, object: &Value, form: usize) -> Value {
        let mut object = object.clone();
        object["apiVersion"] = self.0[form].kind.api_version().into();
        if form == 1 {
            renamed(object, "replicas", "count")
        } else {
            object
        }
    }

    fn taken(&self, shown: Value, form: usize) -> Result<Value, Status> {
        Ok(if form == 1 {
            renamed(shown, "count", "replicas")
        } else {
            shown
        })
    }
}

struct Nobody;

impl Authorize for Nobody {
    fn authorize(&self, _: &Question) -> (bool, String) {
        (false, String::new())
    }
}

fn deployment(name: &'static str, replicas: i64) -> Case {
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "labels": {"app": name}}, "spec": {"replicas": replicas}});
    let mut case = Case::new(Operation::Create, ("apps", "Deployment", "deployments"), object);
    case.name = name;
    case
}

fn namespaces() -> [Value; 1] {
    [json!({"kind": "namespaces", "metadata": {"name": "dev", "labels": {"team": "a"}}})]
}

/// A webhook for deployments of apps/v1, with changes.
fn webhook(change: Value) -> Webhook {
    let mut one = json!({"name": "a.b.c", "clientConfig": {"url": "https://a.b.c/x"}, "sideEffects": "None",
        "admissionReviewVersions": ["v2", "v1"], "rules": [{"apiGroups": ["apps"], "apiVersions": ["v1"],
        "operations": ["CREATE", "UPDATE"], "resources": ["deployments"]}]});
    for (field, value) in change.as_object().unwrap() {
        one[field] = value.clone();
    }
    webhooks(&[Arc::new(json!({"metadata": {"name": "x"}, "webhooks": [one]}))]).swap_remove(0)
}

fn rule(change: Value) -> Value {
    let mut rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["*"],
        "resources": ["deployments"]});
    for (field, value) in change.as_object().unwrap() {
        rule[field] = value.clone();
    }
    json!({"rules": [rule]})
}

#[test]
fn webhooks_are_asked_about_what_their_rules_and_selectors_take() {
    let old = json!({"apiGroups": ["extensions"], "apiVersions": ["*"]});
    for (change, wanted) in [
        (json!({}), Some(0)),
        (
            rule(json!({"resources": ["*"], "apiGroups": ["*"], "scope": "Namespaced"})),
            Some(0),
        ),
        (rule(json!({"resources": ["*/*"]})), Some(0)),
        (rule(json!({"resources": ["deployments/scale"]})), None),
        (rule(json!({"scope": "Cluster"})), None),
        (rule(json!({"operations": ["DELETE"]})), None),
        (rule(old.clone()), Some(1)),
        (json!({"rules": rule(old)["rules"], "matchPolicy": "Exact"}), None),
        (json!({"rules": []}), None),
        (
            json!({"namespaceSelector": {"matchLabels": {"team": "a"}}}),
            Some(0),
        ),
        (json!({"namespaceSelector": {"matchLabels": {"team": "b"}}}), None),
        (
            json!({"objectSelector": {"matchLabels": {"app": "web"}}}),
            Some(0),
        ),
        (json!({"objectSelector": {"matchLabels": {"app": "db"}}}), None),
    ] {
        let (case, versions) = (deployment("web", 1), Deployments::new());
        let attributes = case.attributes();
        let seen = Seen {
            attributes: &attributes,
            versions: &versions,
        };
        let matched =
            webhook(change.clone())
                .matching
                .matches_by_rule(&seen, &case.object, &reader(&namespaces()));
        assert_eq!(matched.unwrap(), wanted, "{change}");
    }
}

#[test]
fn a_label_taken_away_still_counts_and_a_lost_namespace_is_told() {
    let (mut case, versions) = (deployment("web", 1), Deployments::new());
    case.operation = Operation::Update;
    case.old = Some(std::mem::replace(
        &mut case.object,
        json!({"metadata": {"name": "web"}}),
    ));
    let attributes = case.attributes();
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let by_label = webhook(json!({"objectSelector": {"matchLabels": {"app": "web"}}}));
    let matched = by_label.matching.matches(&seen, &case.object, &reader(&[]));
    assert_eq!(matched.unwrap(), Some(0));
    let by_namespace = webhook(json!({"namespaceSelector": {"matchLabels": {"a": "b"}}}));
    let error = by_namespace
        .matching
        .matches(&seen, &case.object, &reader(&[]))
        .unwrap_err();
    assert_eq!(error.message, "namespaces \"dev\" not found");
}

#[test]
fn reviews_show_the_object_in_the_version_of_the_rule() {
    let (case, versions) = (deployment("web", 1), Deployments::new());
    let mut attributes = case.attributes();
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let object = versions.shown(&case.object, 1);
    let review = webhook(json!({}))
        .review(&seen, 1, &object, &Value::Null, "u")
        .unwrap();
    let request = &review["request"];
    assert_eq!(review["apiVersion"], "admission.k8s.io/v1");
    assert_eq!(
        request["kind"],
        json!({"group": "extensions", "version": "v1beta1", "kind": "Deployment"})
    );
    assert_eq!(
        request["requestKind"],
        json!({"group": "apps", "version": "v1", "kind": "Deployment"})
    );
    assert_eq!(request["object"]["spec"]["count"], 1);
    assert_eq!(
        (&request["uid"], &request["userInfo"]["username"]),
        (&json!("u"), &json!("bob"))
    );
    assert_eq!(
        (&request["namespace"], &request["operation"]),
        (&json!("dev"), &json!("CREATE"))
    );
    attributes.dry_run = true;
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let side_effects = webhook(json!({"sideEffects": "Some"}));
    let error = side_effects
        .review(&seen, 0, &object, &Value::Null, "u")
        .unwrap_err();
    assert_eq!(
        error.message,
        "admission webhook \"a.b.c\" does not support dry run"
    );
}

fn answer(response: Value) -> Value {
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
}

#[test]
fn answers_are_read_strictly() {
    let webhook = webhook(json!({}));
    let read = |body: Value, mutating| webhook.answer(body.to_string().as_bytes(), "u", mutating);
    for (status, code, message) in [
        (
            json!({"message": "no", "code": 403}),
            403,
            "admission webhook \"a.b.c\" denied the request: no",
        ),
        (
            json!({"reason": "because"}),
            400,
            "admission webhook \"a.b.c\" denied the request: because",
        ),
        (
            Value::Null,
            400,
            "admission webhook \"a.b.c\" denied the request without explanation",
        ),
    ] {
        let body = answer(json!({"uid": "u", "allowed": false, "status": status}));
        let refusal = read(body, false).unwrap().refusal.unwrap();
        assert_eq!((refusal.code, refusal.message.as_str()), (code, message));
    }
    for (response, mutating, message) in [
        (Value::Null, true, "webhook response was absent"),
        (
            json!({"uid": "v", "allowed": true}),
            true,
            "expected response.uid=\"u\", got \"v\"",
        ),
        (
            json!({"uid": "u", "allowed": true, "patch": "W10="}),
            true,
            "webhook returned response.patch but not response.patchType",
        ),
        (
            json!({"uid": "u", "allowed": true, "patch": "W10=", "patchType": "JSONPatch"}),
            false,
            "validating webhook may not return response.patch",
        ),
    ] {
        assert_eq!(read(answer(response), mutating).unwrap_err(), message);
    }
    // [{"op":"add","path":"/data","value":1}]
    let patch = "W3sib3AiOiJhZGQiLCJwYXRoIjoiL2RhdGEiLCJ2YWx1ZSI6MX1d";
    let response =
        json!({"uid": "u", "allowed": true, "patch": patch, "patchType": "JSONPatch", "warnings": ["w"]});
    let answer = read(answer(response), true).unwrap();
    assert_eq!(
        (answer.refusal.clone(), answer.warnings.clone()),
        (None, vec!["w".to_owned()])
    );
    let operations = answer.patch.unwrap();
    assert_eq!(
        webhook.patched(&json!({}), &operations).unwrap(),
        json!({"data": 1})
    );
    let error = webhook.patched(&Value::Null, &operations).unwrap_err();
    assert!(
        error
            .message
            .contains("attempted to modify the object, which is not supported")
    );
}

fn policy(spec: Value) -> Arc<Value> {
    let mut policy = json!({"metadata": {"name": "p"}, "spec": {"matchConstraints": rule(json!({}))}});
    policy["spec"]["matchConstraints"]["resourceRules"] = policy["spec"]["matchConstraints"]["rules"].take();
    for (field, value) in spec.as_object().unwrap() {
        policy["spec"][field] = value.clone();
    }
    Arc::new(policy)
}

fn binding(spec: Value) -> Arc<Value> {
    let mut binding =
        json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    for (field, value) in spec.as_object().unwrap() {
        binding["spec"][field] = value.clone();
    }
    Arc::new(binding)
}

fn judged(policy: Value, bound: Value, replicas: i64) -> Verdict {
    let (case, versions) = (deployment("web", replicas), Deployments::new());
    let attributes = case.attributes();
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let [namespace] = namespaces();
    let limit = json!({"kind": "configmaps", "metadata": {"name": "limit", "namespace": "dev"}, "data": {"max": "5"}});
    let authorizer: Arc<dyn Authorize> = Arc::new(Nobody);
    let policies = policy::policies(&[self::policy(policy)], &[binding(bound)]);
    policy::validate(
        &policies,
        &seen,
        &case.object,
        &reader(&[namespace, limit]),
        &authorizer,
    )
}

#[test]
fn policies_refuse_as_upstreams_do() {
    let denied = "deployments.apps \"web\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' \
        denied request: ";
    let max = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let reference = json!({"paramRef": {"name": "limit", "parameterNotFoundAction": "Deny"}});
    for (spec, bound, replicas, code, message) in [
        (
            json!({"validations": [{"expression": "object.spec.replicas > 1"}]}),
            json!({}),
            1,
            422,
            "failed expression: object.spec.replicas > 1",
        ),
        (
            json!({"validations": [{"expression": "variables.n > 1", "reason": "Forbidden",
                "messageExpression": "'wants more than ' + string(variables.n)", "message": "m"}],
                "variables": [{"name": "n", "expression": "object.spec.replicas"}]}),
            json!({}),
            1,
            403,
            "wants more than 1",
        ),
        (
            json!({"validations": [{"expression": "object.spec.replicas <= int(params.data.max)", "message": "m"}],
                "paramKind": max}),
            reference.clone(),
            6,
            422,
            "m",
        ),
        (
            json!({"validations": [{"expression": "params.data.max == ''"}], "paramKind": max}),
            json!({"paramRef": {"name": "none", "parameterNotFoundAction": "Deny"}}),
            1,
            422,
            "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction",
        ),
        (
            json!({"validations": [{"expression": "object.spec.nope == 1"}]}),
            json!({}),
            1,
            422,
            "expression 'object.spec.nope == 1' resulted in error: no such key: nope",
        ),
    ] {
        let refusal = judged(spec, bound, replicas).refusal.unwrap();
        assert_eq!(
            (refusal.code, refusal.message),
            (code, format!("{denied}{message}"))
        );
    }
    let params = json!({"validations": [{"expression": "object.spec.replicas <= int(params.data.max)"}],
        "paramKind": max});
    assert!(judged(params, reference, 5).refusal.is_none());
}

#[test]
fn policies_need_not_refuse() {
    let failing = json!([{"expression": "object.spec.nope == 1"}]);
    let small = json!([{"expression": "object.spec.replicas > 1"}]);
    let other = json!({"matchResources": {"namespaceSelector": {"matchLabels": {"team": "b"}}}});
    let only = json!([{"name": "c", "expression": "object.metadata.name != 'web'"}]);
    for (spec, bound, warnings) in [
        (
            json!({"validations": failing, "failurePolicy": "Ignore"}),
            json!({}),
            0,
        ),
        (
            json!({"validations": small}),
            json!({"validationActions": ["Warn", "Audit"]}),
            1,
        ),
        (json!({"validations": small}), other, 0),
        (
            json!({"validations": small, "matchConditions": only}),
            json!({}),
            0,
        ),
    ] {
        let verdict = judged(spec.clone(), bound, 1);
        assert!(verdict.refusal.is_none(), "{spec}");
        assert_eq!(verdict.warnings.len(), warnings, "{spec}");
    }
}

fn mutated(mutations: Value, replicas: i64) -> Result<Value, Status> {
    mutated_by(json!({"mutations": mutations}), replicas)
}

fn mutated_by(spec: Value, replicas: i64) -> Result<Value, Status> {
    let (case, versions) = (deployment("web", replicas), Deployments::new());
    let attributes = case.attributes();
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let authorizer: Arc<dyn Authorize> = Arc::new(Nobody);
    let policies = policy::policies(&[policy(spec)], &[binding(json!({}))]);
    let mut rounds = Reinvocation::default();
    let object = case.object.clone();
    policy::mutate(
        &policies,
        &seen,
        object,
        &reader(&namespaces()),
        &authorizer,
        &mut rounds,
    )
    .map(|mutated| mutated.object)
}

fn applied(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn patched(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

#[test]
fn policies_change_objects() {
    let object = mutated(
        json!([
            applied(
                "Object{metadata: Object.metadata{annotations: {'by': 'policy'}}, spec: \
                 Object.spec{replicas: object.spec.replicas + 1}}"
            ),
            patched(
                "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b'), value: \
                 string(object.spec.replicas)}]"
            ),
            patched(
                "[JSONPatch{op: 'test', path: '/spec/replicas', value: 9}, JSONPatch{op: 'remove', \
                 path: '/spec'}]"
            ),
        ]),
        1,
    )
    .unwrap();
    assert_eq!(meta::annotation(&object, "by"), Some("policy"));
    assert_eq!(meta::label(&object, "a/b"), Some("2"));
    assert_eq!(object["spec"]["replicas"], 2);
}

#[test]
fn wrong_changes_are_refused() {
    for (mutation, wanted) in [
        (
            applied("Object{spec: Object.status{replicas: 1}}"),
            "type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\"",
        ),
        (
            applied(
                "Object{spec: Object.spec{template: Object.spec.template{spec: \
                 Object.spec.template.spec{tolerations: []}}}}",
            ),
            "may not mutate atomic arrays, maps or structs: .spec.template.spec.tolerations",
        ),
        (
            patched("[JSONPatch{op: 'remove', path: '/nope'}]"),
            "JSON Patch: ",
        ),
    ] {
        let error = mutated(json!([mutation]), 1).unwrap_err();
        let start = "policy 'p' with binding 'b' denied request: ";
        assert!(
            error.message.starts_with(start) && error.message.contains(wanted),
            "{}",
            error.message
        );
    }
}

#[test]
fn an_ignored_failure_skips_only_its_own_mutation() {
    let mutations = [
        patched("[JSONPatch{op: 'add', path: '/spec/paused', value: true}]"),
        patched("[JSONPatch{op: 'remove', path: '/nope'}]"),
        patched("[JSONPatch{op: 'replace', path: '/spec/replicas', value: 2}]"),
    ];
    let object = mutated_by(json!({"failurePolicy": "Ignore", "mutations": mutations}), 1).unwrap();
    assert_eq!(object["spec"], json!({"paused": true, "replicas": 2}));
}

#[test]
fn a_patch_that_breaks_the_schema_fails_whatever_the_failure_policy() {
    for path in ["/spec/pasued", "/spec/replicas"] {
        let mutation = patched(&format!("[JSONPatch{{op: 'add', path: '{path}', value: true}}]"));
        let spec = json!({"failurePolicy": "Ignore", "mutations": [mutation]});
        assert_eq!(mutated_by(spec, 1).unwrap_err().code, 500, "{path}");
    }
}
