//! Admission policies and their bindings. Expressions must compile to the expected type.

use std::collections::HashSet;

use jiff::Timestamp;
use keelson_cel::admission::{self, Extras};
use keelson_cel::{Environment, RESERVED, Type};
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};

use super::matching;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, metadata, set};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];
const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];
/// What is gone cannot be changed.
const MUTABLE: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];
const AUDIT_ANNOTATIONS_MAX: usize = 20;
const AUDIT_EXPRESSION_BYTES_MAX: usize = 5 * 1024;
const PARAM_KIND: Column = cells::text(
    "ParamKind",
    "ParamKind specifies the kind of resources used to parameterize this policy",
);

const POLICY_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::integer(
        "Validations",
        "Validations contain CEL expressions which are used to validate admission requests.",
    ),
    PARAM_KIND,
    cells::AGE,
];
const MUTATING_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::integer(
        "Mutations",
        "Mutations contain CEL expressions which are used to apply changes.",
    ),
    PARAM_KIND,
    cells::AGE,
];
const BINDING_COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "PolicyName",
        "PolicyName indicates the policy definition which this policy binding binded to",
    ),
    cells::text(
        "ParamRef",
        "ParamRef indicates the param resource which this binding binded to",
    ),
    cells::AGE,
];

pub struct ValidatingAdmissionPolicy;
pub struct MutatingAdmissionPolicy;
pub struct ValidatingAdmissionPolicyBinding;
pub struct MutatingAdmissionPolicyBinding;

impl Kind for ValidatingAdmissionPolicy {
    resource!(
        "admissionregistration.k8s.io",
        "v1",
        "validatingadmissionpolicies"
    );

    fn set_defaults(&self, obj: &mut Value) {
        set_defaults(set::object(obj, "spec"));
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        let scope = policy(&mut e, &spec);
        let (validations, audits) = (spec.child("validations"), spec.child("auditAnnotations"));
        if validations.is_empty() && audits.is_empty() {
            for list in [&validations, &audits] {
                e.required(
                    list.path(),
                    "validations or auditAnnotations must contain at least one item",
                );
            }
        }
        for validation in validations.items() {
            self::validation(&mut e, &validation, &scope);
        }
        self::audits(&mut e, &audits, meta::name(new), &scope.expressions);
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        POLICY_COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        policy_row(obj, "validations", now)
    }
}

impl Kind for MutatingAdmissionPolicy {
    resource!("admissionregistration.k8s.io", "v1", "mutatingadmissionpolicies");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        set_defaults(spec);
        set::zero(spec, "reinvocationPolicy", "Never");
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::first_generation(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        let environment = policy(&mut e, &spec).expressions.with_patches();
        mutable(&mut e, &spec.child("matchConstraints"));
        let mutations = spec.child("mutations");
        if mutations.is_empty() {
            e.required(mutations.path(), "mutations must contain at least one item");
        }
        for mutation in mutations.items() {
            self::mutation(&mut e, &mutation, &environment);
        }
        check::one_of(&mut e, &spec.child("reinvocationPolicy"), &["IfNeeded", "Never"]);
        e
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        MUTATING_COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        policy_row(obj, "mutations", now)
    }
}

/// The bindings differ in name and in what a failed validation leads to.
macro_rules! policy_binding {
    ($kind:ident, $resource:literal, $validating:literal) => {
        impl Kind for $kind {
            resource!("admissionregistration.k8s.io", "v1", $resource);

            fn set_defaults(&self, obj: &mut Value) {
                if let Some(resources) = set::some(set::object(obj, "spec"), "matchResources") {
                    matching::set_defaults(resources);
                }
            }

            fn prepare_create(&self, obj: &mut Value) {
                strategy::first_generation(obj);
            }

            fn prepare_update(&self, new: &mut Value, old: &Value) {
                strategy::count_generation(new, old, &["spec"]);
            }

            fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
                let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
                let spec = Cursor::root(new).child("spec");
                binding(&mut e, &spec);
                if $validating {
                    actions(&mut e, &spec.child("validationActions"));
                } else {
                    mutable(&mut e, &spec.child("matchResources"));
                }
                e
            }

            fn unconditional_update(&self) -> bool {
                false
            }

            fn columns(&self) -> &[Column] {
                BINDING_COLUMNS
            }

            fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
                binding_row(obj, now)
            }
        }
    };
}

policy_binding!(
    ValidatingAdmissionPolicyBinding,
    "validatingadmissionpolicybindings",
    true
);
policy_binding!(
    MutatingAdmissionPolicyBinding,
    "mutatingadmissionpolicybindings",
    false
);

fn set_defaults(spec: &mut Value) {
    set::absent(spec, "failurePolicy", "Fail");
    if let Some(constraints) = set::some(spec, "matchConstraints") {
        matching::set_defaults(constraints);
    }
}

fn binding_row(obj: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &obj["spec"];
    let reference = &spec["paramRef"];
    let text = |key: &str| reference[key].as_str().unwrap_or("");
    let shown = match (reference.is_object(), text("namespace")) {
        (false, _) => "<unset>".to_owned(),
        (true, "") => format!("*/{}", text("name")),
        (true, namespace) => format!("{namespace}/{}", text("name")),
    };
    vec![
        cells::name(obj),
        spec["policyName"].as_str().unwrap_or("").into(),
        shown.into(),
        cells::age(obj, now),
    ]
}

fn policy_row(obj: &Value, list: &str, now: Timestamp) -> Vec<Value> {
    let spec = &obj["spec"];
    let param = &spec["paramKind"];
    let text = |key: &str| param[key].as_str().unwrap_or("");
    let shown = match param.is_object() {
        false => "<unset>".to_owned(),
        true => format!("{}/{}", text("apiVersion"), text("kind")),
    };
    vec![
        cells::name(obj),
        cells::list(&spec[list]).len().into(),
        shown.into(),
        cells::age(obj, now),
    ]
}

/// The environments of a policy's expressions.
struct Scope {
    expressions: Environment,
    /// Messages cannot use the authorizer.
    messages: Environment,
}

impl Scope {
    fn new(params: bool) -> Self {
        let plain = |authorizer| admission::environment(Extras { params, authorizer }).for_new_expressions();
        let scope = Self {
            expressions: plain(true),
            messages: plain(false),
        };
        scope.with_variables(&[])
    }

    fn with_variables(self, variables: &[(String, Type)]) -> Self {
        Self {
            expressions: admission::with_variables(self.expressions, variables),
            messages: admission::with_variables(self.messages, variables),
        }
    }
}

/// What all policies have.
fn policy(e: &mut FieldErrors, spec: &Cursor) -> Scope {
    check::one_of_or_absent(e, &spec.child("failurePolicy"), &["Fail", "Ignore"]);
    let param = spec.child("paramKind");
    if !param.is_absent() {
        param_kind(e, &param);
    }
    let constraints = spec.child("matchConstraints");
    if constraints.is_absent() {
        e.required(constraints.path(), "");
    } else {
        match_resources(e, &constraints);
        check::required(e, &constraints.child("resourceRules"));
    }
    matching::conditions(e, &spec.child("matchConditions"), !param.is_absent());
    let mut scope = Scope::new(!param.is_absent());
    for variable in spec.child("variables").items() {
        let (name, text) = (variable.child("name"), variable.child("expression"));
        if name.str().trim().is_empty() {
            e.required(name.path(), "name is not specified");
        } else if !is_variable(name.str()) {
            check::invalid_str(e, &name, "must be a valid CEL identifier");
        }
        let program = matching::expression(e, &text, &scope.expressions, &[], "expression is not specified");
        let output = program.map_or(Type::Dyn, |program| program.output().clone());
        scope = scope.with_variables(&[(name.str().to_owned(), output)]);
    }
    scope
}

/// Whether an expression can speak of a variable of this name.
fn is_variable(name: &str) -> bool {
    let literal = ["true", "false", "null", "in"].contains(&name);
    names::is_c_identifier(name).is_empty() && !literal && !RESERVED.contains(&name)
}

/// The kind parameters have, as `group/version` and name.
fn param_kind(e: &mut FieldErrors, c: &Cursor) {
    let (api, kind) = (c.child("apiVersion"), c.child("kind"));
    let mut join = |shown: &str, messages: Vec<String>| {
        if !messages.is_empty() {
            e.invalid(api.path(), shown, messages.join(","));
        }
    };
    match api.str().split('/').collect::<Vec<_>>()[..] {
        [""] => e.required(api.path(), ""),
        [version] => join(version, names::is_dns1035_label(version)),
        [group, version] => {
            if !group.is_empty() {
                join(group, names::is_dns1123_subdomain(group));
            }
            match version {
                "" => check::invalid_str(e, &api, "version must be specified"),
                _ => join(version, names::is_dns1035_label(version)),
            }
        }
        _ => {
            let detail = format!("unexpected GroupVersion string: {}", api.str());
            check::invalid_str(e, &api, detail);
        }
    }
    if check::required(e, &kind) {
        let messages = names::is_dns1035_label(&kind.str().to_lowercase());
        if !messages.is_empty() {
            let detail = format!(
                "may have mixed case, but should otherwise match: {}",
                messages.join(",")
            );
            check::invalid_str(e, &kind, detail);
        }
    }
}

fn validation(e: &mut FieldErrors, c: &Cursor, scope: &Scope) {
    let text = c.child("expression");
    matching::expression(
        e,
        &text,
        &scope.expressions,
        &[Type::Bool],
        "expression is not specified",
    );
    let dynamic = c.child("messageExpression");
    if !dynamic.str().is_empty() {
        match dynamic.str().trim().is_empty() {
            true => check::invalid_str(e, &dynamic, "must be non-empty if specified"),
            false => drop(matching::expression(
                e,
                &dynamic,
                &scope.messages,
                &[Type::String],
                "",
            )),
        }
    }
    let message = c.child("message");
    match (message.str(), message.str().trim()) {
        ("", _) => {}
        (_, "") => check::invalid_str(e, &message, "must be non-empty if specified"),
        (_, text) if text.contains(['\n', '\r']) => {
            check::invalid_str(e, &message, "must not contain line breaks");
        }
        _ => {}
    }
    check::one_of_or_absent(e, &c.child("reason"), REASONS);
}

/// Annotations of audit events: their keys begin with the name of the policy.
fn audits(e: &mut FieldErrors, list: &Cursor, policy: &str, environment: &Environment) {
    if list.len() > AUDIT_ANNOTATIONS_MAX {
        let message = format!("must not have more than {AUDIT_ANNOTATIONS_MAX} auditAnnotations");
        check::invalid(e, list, message);
    }
    for audit in list.items() {
        let (key, value) = (audit.child("key"), audit.child("valueExpression"));
        let whole = format!("{policy}/{}", key.str());
        if policy.is_empty() {
            check::invalid_str(e, &key, "requires metadata.name be non-empty");
        } else {
            for message in names::is_qualified_name(&whole) {
                e.invalid(key.path(), whole.as_str(), message);
            }
        }
        if value.str().trim().len() > AUDIT_EXPRESSION_BYTES_MAX {
            let detail = format!("must not exceed {AUDIT_EXPRESSION_BYTES_MAX} bytes in length");
            e.required(value.path(), detail);
            continue;
        }
        let missing = "valueExpression is not specified";
        let wanted = [Type::String, Type::Null];
        matching::compiled(e, &value, value.str().trim(), environment, &wanted, missing);
    }
    check::unique(e, list, "key");
}

/// One of the two ways to say a change.
fn mutation(e: &mut FieldErrors, c: &Cursor, environment: &Environment) {
    const WAYS: [(&str, &str); 2] = [
        ("ApplyConfiguration", "applyConfiguration"),
        ("JSONPatch", "jsonPatch"),
    ];
    let kind = c.child("patchType");
    check::one_of(e, &kind, &WAYS.map(|(name, _)| name));
    let Some((name, field)) = WAYS.iter().find(|(name, _)| kind.str() == *name) else {
        return;
    };
    let wanted = match *name {
        "JSONPatch" => Type::list(Type::Named("JSONPatch".into())),
        _ => Type::Named("Object".into()),
    };
    let chosen = c.child(field);
    match chosen.is_absent() {
        true => e.required(
            chosen.path(),
            format!("must be specified when patchType is {name}"),
        ),
        false => matching::trimmed_expression(e, &chosen.child("expression"), environment, &[wanted]),
    }
    for (_, other) in WAYS.iter().filter(|(_, other)| other != field) {
        if !c.child(other).is_absent() {
            let detail = format!("must not be specified when patchType is {name}");
            e.invalid(c.child(other).path(), format!("{{{other}}}"), detail);
        }
    }
}

/// Operations on something that can still change; upstream's path has no indexes.
fn mutable(e: &mut FieldErrors, resources: &Cursor) {
    let rules = resources.child("resourceRules");
    let at = rules.path().child("operations");
    for operation in rules.items().flat_map(|rule| rule.child("operations").items()) {
        if !MUTABLE.contains(&operation.str()) {
            e.not_supported(&at, operation.str(), MUTABLE);
        }
    }
}

fn match_resources(e: &mut FieldErrors, c: &Cursor) {
    matching::policy(e, c);
    matching::selectors(e, c);
    for list in ["resourceRules", "excludeResourceRules"] {
        for rule in c.child(list).items() {
            let mut seen = HashSet::new();
            for name in rule.child("resourceNames").items() {
                check::named(e, &name, metadata::path_segment_name);
                if !seen.insert(name.str()) {
                    e.duplicate(name.path(), name.str());
                }
            }
            matching::rule(e, &rule);
        }
    }
}

fn binding(e: &mut FieldErrors, spec: &Cursor) {
    check::required_name(e, &spec.child("policyName"), names::is_dns1123_subdomain);
    let reference = spec.child("paramRef");
    if !reference.is_absent() {
        param_reference(e, &reference);
    }
    let resources = spec.child("matchResources");
    if !resources.is_absent() {
        match_resources(e, &resources);
    }
}

/// Parameters by name or by labels.
fn param_reference(e: &mut FieldErrors, c: &Cursor) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let (name, selector) = (c.child("name"), c.child("selector"));
    let both = !name.str().is_empty() && !selector.is_absent();
    if !name.str().is_empty() {
        check::named(e, &name, metadata::path_segment_name);
    }
    if both {
        e.forbidden(name.path(), EXCLUSIVE);
    }
    check::label_selector(e, &selector);
    if both {
        e.forbidden(selector.path(), EXCLUSIVE);
    }
    if name.str().is_empty() && selector.is_absent() {
        e.required(c.path(), "one of name or selector must be specified");
    }
    check::one_of(e, &c.child("parameterNotFoundAction"), &["Deny", "Allow"]);
}

fn actions(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for action in list.items() {
        check::supported(e, &action, ACTIONS);
        if !seen.insert(action.str()) {
            e.duplicate(action.path(), action.str());
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        check::invalid(
            e,
            list,
            "must not contain both Deny and Warn (repeating the same validation failure information in the API \
             response and headers serves no purpose)",
        );
    }
    if list.is_empty() {
        e.required(list.path(), "at least one validation action is required");
    }
}

/// A JSONPath. Only its subscripts are checked, so that no path of a newer controller is refused.
fn field_reference(e: &mut FieldErrors, c: &Cursor) {
    let path = c.str().trim();
    if path.is_empty() {
        return e.required(c.path(), "");
    }
    let is_index = |text: &str| {
        text.chars()
            .all(|letter| letter.is_ascii_digit() || "-:,* ".contains(letter))
    };
    let is_closed_index = |rest: &str| rest.split_once(']').is_some_and(|(inside, _)| is_index(inside));
    // Quoted names and filters may hold any text.
    let is_plain = !path.contains(['\'', '"', '?', '\\']);
    if is_plain && !path.split('[').skip(1).all(is_closed_index) {
        e.invalid(c.path(), path, "invalid JSONPath: invalid array index");
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::USER_METADATA,
    validate: |new, _, e| {
        let status = Cursor::root(new).child("status");
        for warning in status.child("typeChecking").child("expressionWarnings").items() {
            check::required(e, &warning.child("warning"));
            field_reference(e, &warning.child("fieldRef"));
        }
        check::conditions(e, &status.child("conditions"));
    },
};
