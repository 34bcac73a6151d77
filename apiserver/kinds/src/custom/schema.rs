//! What a version's schema is compiled to. Each part is built on first use, and versions with equal schemas share it.

use std::sync::{Arc, OnceLock};

use keelson_cel::schema::Untyped;
use keelson_machinery::Value;
use keelson_schema::structural::Structural;

use super::expressions::Expressions;
use super::rules::Rules;
use super::{SchemaLoader, defaults};

pub(super) struct Schema {
    load: SchemaLoader,
    /// Of a version that has this schema, in `spec.versions`.
    index: usize,
    has_status: bool,
    /// The CRD has `spec.preserveUnknownFields`, so nothing is pruned.
    keeps_unknown: bool,
    structural: OnceLock<Arc<Structural>>,
    checks: OnceLock<Box<Checks>>,
}

/// The part that only writes need.
pub(super) struct Checks {
    pub(super) rules: Rules,
    /// For writes through the status subresource.
    pub(super) status_rules: Rules,
    pub(super) expressions: Option<Expressions>,
}

impl Schema {
    pub(super) fn new(definition: &Value, index: usize, load: SchemaLoader) -> Self {
        Self {
            load,
            index,
            has_status: has_status(&definition["spec"]["versions"][index]),
            keeps_unknown: definition["spec"]["preserveUnknownFields"] == true,
            structural: OnceLock::new(),
            checks: OnceLock::new(),
        }
    }

    /// Whether another version of the same CRD compiles to the same.
    pub(super) fn fits(&self, definition: &Value, version: &Value) -> bool {
        self.has_status == has_status(version)
            && definition["spec"]["versions"][self.index]["schema"] == version["schema"]
    }

    pub(super) fn structural(&self) -> &Arc<Structural> {
        self.structural.get_or_init(|| {
            let schema = match self.keeps_unknown {
                true => Value::Null,
                false => (self.load)(self.index),
            };
            let mut structural = Structural::of_resource(&schema, self.has_status);
            defaults::prune(&mut structural);
            Arc::new(structural)
        })
    }

    pub(super) fn checks(&self) -> &Checks {
        self.checks.get_or_init(|| {
            let schema = (self.load)(self.index);
            Box::new(Checks {
                rules: Rules::of(&schema),
                status_rules: match self.has_status {
                    true => Rules::of_status(&schema),
                    false => Rules::default(),
                },
                expressions: Expressions::new(&schema, true, Untyped::Dynamic),
            })
        })
    }

    /// The CEL rules that an update's unchanged values break.
    pub(super) fn warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        let expressions = self.checks().expressions.as_ref();
        expressions.map_or_else(Vec::new, |expressions| expressions.warnings(new, old))
    }

    pub(super) fn has_checks(&self) -> bool {
        self.checks.get().is_some()
    }
}

pub(super) fn has_status(version: &Value) -> bool {
    version["subresources"]["status"].is_object()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use serde_json::json;

    use super::*;
    use crate::custom::CustomResource;
    use crate::kind::Kind;

    #[test]
    fn loads_a_schema_on_first_use_and_once_for_equal_versions() {
        let version = |name: &str, schema: &str| json!({"name": name, "served": true, "schema": schema});
        let mut with_status = version("v4", "a");
        with_status["subresources"] = json!({"status": {}});
        let versions = [
            version("v1", "a"),
            version("v2", "b"),
            version("v3", "a"),
            with_status,
        ];
        let loads = Arc::new(Mutex::new(Vec::new()));
        let seen = loads.clone();
        let load: SchemaLoader = Arc::new(move |index: usize| {
            seen.lock().unwrap().push(index);
            json!({"type": "object", "properties": {"size": {"type": "integer", "default": index}}})
        });
        let all = CustomResource::deferred(&json!({"spec": {"versions": versions}}), &load);
        assert!(loads.lock().unwrap().is_empty());

        let mut object = json!({"metadata": {"name": "a"}});
        all[1].set_defaults(&mut object);
        assert_eq!(object["size"], 1);
        assert!(Arc::ptr_eq(all[2].schema(), all[0].schema()));
        assert!(all[3].schema().status_apart && !all[0].schema().status_apart);
        assert_eq!(*loads.lock().unwrap(), [1, 0, 3]);

        assert!(!all[0].has_built_rules());
        object["size"] = "large".into();
        let errors = all[2].validate(&object, None);
        assert!(errors.0.iter().any(|error| error.field == "size"));
        assert!(all[0].has_built_rules() && !all[1].has_built_rules());
        assert_eq!(*loads.lock().unwrap(), [1, 0, 3, 0]);
    }
}
