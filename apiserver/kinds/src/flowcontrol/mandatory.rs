//! The mandatory `exempt` and `catch-all` objects, whose specs are fixed.

use keelson_machinery::{Cursor, FieldErrors, Value};
use serde_json::json;

use crate::equal;

const AT_FIRST: &str = "must equal the fixed value";

/// FlowSchemas `exempt` and `catch-all`.
pub fn flow_schema(e: &mut FieldErrors, schema: &Cursor) {
    let groups = |names: &[&str]| -> Value {
        let subject = |name| json!({"kind": "Group", "group": {"name": name}});
        names.iter().map(subject).collect()
    };
    let everything = |subjects: Value| {
        json!([{"subjects": subjects,
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true,
                "namespaces": ["*"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}])
    };
    let fixed = match schema.child("metadata").child("name").str() {
        "exempt" => json!({"priorityLevelConfiguration": {"name": "exempt"}, "matchingPrecedence": 1,
            "rules": everything(groups(&["system:masters"]))}),
        "catch-all" => {
            json!({"priorityLevelConfiguration": {"name": "catch-all"}, "matchingPrecedence": 10_000,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": everything(groups(&["system:unauthenticated", "system:authenticated"]))})
        }
        _ => return,
    };
    compare(e, schema, schema.child("spec").value(), &fixed, AT_FIRST);
}

/// PriorityLevelConfigurations `exempt`, but for its shares, and `catch-all`.
pub fn priority_level(e: &mut FieldErrors, level: &Cursor) {
    let spec = level.child("spec").value();
    match level.child("metadata").child("name").str() {
        "exempt" => {
            let fixed = json!({"type": "Exempt", "exempt": spec["exempt"]});
            let detail = "except the 'spec.exempt' field must equal the fixed value";
            compare(e, level, spec, &fixed, detail);
        }
        "catch-all" => {
            let limited = json!({"nominalConcurrencyShares": 5, "lendablePercent": 0,
                "limitResponse": {"type": "Reject"}});
            compare(
                e,
                level,
                spec,
                &json!({"type": "Limited", "limited": limited}),
                AT_FIRST,
            );
        }
        _ => {}
    }
}

fn compare(e: &mut FieldErrors, obj: &Cursor, spec: &Value, fixed: &Value, detail: &str) {
    if !equal::unchanged(spec, fixed) {
        let name = obj.child("metadata").child("name").str();
        let detail = format!("spec of '{name}' {detail}");
        e.invalid(obj.child("spec").path(), spec.clone(), detail);
    }
}
