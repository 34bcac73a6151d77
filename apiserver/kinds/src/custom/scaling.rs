//! The scale subresource of a custom resource.

use keelson_machinery::{FieldErrors, Path, Value};
use serde_json::json;

use super::json_path::JsonPath;
use crate::{scale, set};

pub(super) struct Scaling {
    spec_replicas: JsonPath,
    status_replicas: JsonPath,
    /// The two paths above as declared, as errors name them.
    declared: [String; 2],
    selector: Option<JsonPath>,
}

impl Scaling {
    /// Of `subresources.scale`.
    pub(super) fn of(declared: &Value) -> Option<Self> {
        let text = |name: &str| declared[name].as_str().unwrap_or("");
        let path = |name: &str| JsonPath::parse(text(name));
        Some(Self {
            declared: ["specReplicasPath", "statusReplicasPath"].map(|name| text(name).to_owned()),
            spec_replicas: path("specReplicasPath")?,
            status_replicas: path("statusReplicasPath")?,
            selector: path("labelSelectorPath"),
        })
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

    /// Replicas are a whole number that an `autoscaling/v1 Scale` can carry.
    pub(super) fn check(&self, obj: &Value, e: &mut FieldErrors) {
        let paths = [&self.spec_replicas, &self.status_replicas];
        for (name, path) in self.declared.iter().zip(paths) {
            let Some(replicas) = path.first(obj).filter(|value| !value.is_null()) else {
                continue;
            };
            let detail = match replicas.as_i64() {
                Some(number) if number < 0 => "should be a non-negative integer",
                Some(number) if number > i64::from(i32::MAX) => "should be less than or equal to 2147483647",
                Some(_) => continue,
                None => "should be an integer",
            };
            e.invalid(&Path::new(name), replicas.clone(), detail);
        }
    }
}
