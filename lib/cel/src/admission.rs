//! The variables and result types of match conditions and admission policies.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crate::{Environment, Program, Struct, Type, Value, compile};

/// `request`: an AdmissionRequest without its objects, which are variables of their own.
pub static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let kind = object("GroupVersionKind", &["group", "version", "kind"], []);
    let resource = object("GroupVersionResource", &["group", "version", "resource"], []);
    let user = object(
        "UserInfo",
        &["username", "uid"],
        [
            ("groups", Type::list(Type::String)),
            ("extra", Type::map(Type::String, Type::list(Type::String))),
        ],
    );
    object(
        "AdmissionRequest",
        &[
            "subResource",
            "requestSubResource",
            "name",
            "namespace",
            "operation",
        ],
        [
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("requestKind", kind),
            ("requestResource", resource),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
});

/// `namespaceObject`: the namespace of a namespaced object.
pub static NAMESPACE: LazyLock<Type> = LazyLock::new(|| {
    let texts = || Type::map(Type::String, Type::String);
    let metadata = object(
        "NamespaceMetadata",
        &[
            "name",
            "generateName",
            "namespace",
            "UID",
            "uid",
            "resourceVersion",
        ],
        [
            ("labels", texts()),
            ("annotations", texts()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("generation", Type::Int),
            ("finalizers", Type::list(Type::String)),
        ],
    );
    let condition = object(
        "NamespaceCondition",
        &["status", "type", "message", "reason"],
        [("lastTransitionTime", Type::Timestamp)],
    );
    let status = object(
        "NamespaceStatus",
        &["phase"],
        [("conditions", Type::list(condition))],
    );
    let spec = object("NamespaceSpec", &[], [("finalizers", Type::list(Type::String))]);
    object(
        "Namespace",
        &[],
        [("metadata", metadata), ("spec", spec), ("status", status)],
    )
});

fn object<const N: usize>(name: &str, texts: &[&'static str], others: [(&'static str, Type); N]) -> Type {
    let texts = texts.iter().map(|text| (*text, Type::String));
    Type::object(format!("kubernetes.{name}"), texts.chain(others))
}

/// The variables available besides `object`, `oldObject`, `request` and `namespaceObject`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extras {
    /// The policy has a `paramKind`.
    pub params: bool,
    pub authorizer: bool,
}

/// The environment of match conditions, and of policies before their `variables`.
pub fn environment(extras: Extras) -> Environment {
    let mut environment = Environment::default()
        .with("object", Type::Dyn)
        .with("oldObject", Type::Dyn)
        .with("request", REQUEST.clone())
        .with("namespaceObject", NAMESPACE.clone());
    if extras.params {
        environment = environment.with("params", Type::Dyn);
    }
    if extras.authorizer {
        let named = |name: &str| Type::Named(format!("kubernetes.authorization.{name}").into());
        environment = environment
            .with("authorizer", named("Authorizer"))
            .with("authorizer.requestResource", named("ResourceCheck"));
    }
    environment
}

/// The type of `variables`. It lists no fields, because each program that used it would keep its own copy of them.
pub(crate) const VARIABLES_TYPE: &str = "kubernetes.variables";

/// The value of `variables`. The evaluator asks for each field when it is selected.
pub(crate) fn variables() -> Value {
    Value::Struct(Arc::new(Struct {
        name: VARIABLES_TYPE.into(),
        fields: BTreeMap::new(),
    }))
}

/// Adds to the `variables` of a policy; each is a variable `variables.NAME`.
pub fn with_variables(environment: Environment, variables: &[(String, Type)]) -> Environment {
    let whole = Type::object(VARIABLES_TYPE, []);
    let named = variables
        .iter()
        .map(|(name, of)| (format!("variables.{name}"), of.clone()));
    named.fold(environment.with("variables", whole), |all, (name, of)| {
        all.with(name, of)
    })
}

/// Compiles an expression that must have one of these types; any will do where none is given.
///
/// # Errors
/// Upstream's text.
pub fn compile_to(expression: &str, environment: &Environment, wanted: &[Type]) -> Result<Program, String> {
    let program = compile(expression, environment).map_err(|error| format!("compilation failed: {error}"))?;
    if wanted.is_empty() || wanted.iter().any(|one| program.output().is_exactly(one)) {
        return Ok(program);
    }
    let got = program.output();
    Err(match wanted {
        [one] => format!("must evaluate to {one} but got {got}"),
        several => {
            let names: Vec<String> = several.iter().map(ToString::to_string).collect();
            format!("must evaluate to one of [{}] but got {got}", names.join(" "))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_booleans_over_the_request() {
        let plain = environment(Extras::default());
        let check = |expression: &str| compile_to(expression, &plain, &[Type::Bool]).map(|_| ());
        assert_eq!(
            check("request.userInfo.groups.exists(g, g == 'x') && object.a.b == 1"),
            Ok(())
        );
        assert_eq!(check("namespaceObject.metadata.labels['a'] == 'b'"), Ok(()));
        assert_eq!(
            check("request.name"),
            Err("must evaluate to bool but got string".to_owned())
        );
        assert_eq!(
            check("object.spec"),
            Err("must evaluate to bool but got dyn".to_owned())
        );
        let wrong = check("params.x == 1").unwrap_err();
        assert!(
            wrong.starts_with("compilation failed: ERROR: <input>:1:1: undeclared reference to 'params'")
        );
        let all = environment(Extras {
            params: true,
            authorizer: true,
        });
        let all = with_variables(all, &[("n".to_owned(), Type::Int)]);
        let full = "authorizer.requestResource.check('get').allowed() && params.x == variables.n";
        assert!(compile_to(full, &all, &[Type::Bool]).is_ok());
        let unknown = compile_to("variables.m == 1", &all, &[]).unwrap_err();
        assert!(unknown.contains("undefined field 'm'"), "{unknown}");
    }

    #[test]
    fn variables_can_be_added_one_at_a_time() {
        let mut all = environment(Extras::default());
        for variable in [("a", Type::Int), ("b", Type::Int), ("b", Type::String)] {
            all = with_variables(all, &[(variable.0.to_owned(), variable.1)]);
        }
        for expression in ["variables.a + size(variables.b)", "[variables][0].a"] {
            assert!(compile_to(expression, &all, &[Type::Int]).is_ok(), "{expression}");
        }
    }
}
