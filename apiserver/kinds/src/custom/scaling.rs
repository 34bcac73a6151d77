//! The scale subresource of a custom resource.

use keelson_machinery::{FieldErrors, Path, Value};
use serde_json::json;

use super::json_path::JsonPath;
use crate::{scale, set};

pub(super) struct Scaling {
    spec_replicas: JsonPath,
    status_replicas: JsonPath,
    selector: Option<JsonPath>,
    /// The three paths as declared, as errors name them.
    declared: [String; 3],
}

impl Scaling {
    /// Of `subresources.scale`.
    pub(super) fn of(declared: &Value) -> Option<Self> {
        let text = |name: &str| declared[name].as_str().unwrap_or("");
        let path = |name: &str| JsonPath::parse(text(name));
        Some(Self {
            declared: ["specReplicasPath", "statusReplicasPath", "labelSelectorPath"]
                .map(|name| text(name).to_owned()),
            spec_replicas: path("specReplicasPath")?,
            status_replicas: path("statusReplicasPath")?,
            selector: path("labelSelectorPath"),
        })
    }

    pub(super) fn missing_replicas(&self, obj: &Value) -> Option<&str> {
        self.spec_replicas
            .first(obj)
            .is_none()
            .then_some(&self.declared[0])
    }

    pub(super) fn scale_of(&self, obj: &Value) -> Value {
        let number = |path: &JsonPath| path.first(obj).and_then(Value::as_i64).unwrap_or(0);
        let mut spec = json!({});
        match number(&self.spec_replicas) {
            0 => {}
            replicas => set::put(&mut spec, "replicas", replicas),
        }
        let mut status = json!({"replicas": number(&self.status_replicas)});
        let selector = self.selector.as_ref().and_then(|path| path.first(obj)?.as_str());
        if let Some(selector) = selector.filter(|selector| !selector.is_empty()) {
            set::put(&mut status, "selector", selector);
        }
        scale::object(obj, spec, status)
    }

    pub(super) fn apply(&self, obj: &Value, wanted: &Value) -> Value {
        let mut obj = obj.clone();
        let replicas = wanted["spec"]["replicas"].as_i64().unwrap_or(0);
        self.spec_replicas.put(&mut obj, replicas.into());
        scale::bind(&mut obj, wanted);
        obj
    }

    /// Checks all the values that an `autoscaling/v1 Scale` carries.
    pub(super) fn check(&self, obj: &Value, e: &mut FieldErrors) {
        check_replicas(e, &self.declared[0], self.spec_replicas.first(obj));
        self.check_status(obj, e);
    }

    /// Checks those that a status update can change.
    pub(super) fn check_status(&self, obj: &Value, e: &mut FieldErrors) {
        check_replicas(e, &self.declared[1], self.status_replicas.first(obj));
        let selector = self.selector.as_ref().and_then(|path| path.first(obj));
        if let Some(other) = selector.filter(|value| !value.is_string()) {
            e.invalid(&Path::new(&self.declared[2]), other.clone(), "should be a string");
        }
    }
}

fn check_replicas(e: &mut FieldErrors, path: &str, replicas: Option<&Value>) {
    let Some(replicas) = replicas else { return };
    let detail = match replicas.as_i64() {
        Some(number) if number < 0 => "should be a non-negative integer",
        Some(number) if number > i64::from(i32::MAX) => "should be less than or equal to 2147483647",
        Some(_) => return,
        None => "should be an integer",
    };
    e.invalid(&Path::new(path), replicas.clone(), detail);
}
