//! NamespaceExists (off by default): rejects writes in a namespace that does not exist.

use keelson_machinery::{GroupResource, ObjectReader, Status};
use serde_json::Value;

use crate::{Admission, AdmissionAttributes, Operation};

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");

pub struct NamespaceExists;

impl Admission for NamespaceExists {
    fn name(&self) -> &'static str {
        "NamespaceExists"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        a.operation != Operation::Connect && !a.namespace.is_empty() && !a.is_any("", "namespaces")
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        _: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let namespace = reader.get(&NAMESPACES, None, a.namespace);
        namespace
            .map(drop)
            .ok_or_else(|| Status::not_found(&NAMESPACES, a.namespace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;

    #[test]
    fn rejects_a_missing_namespace() {
        let run =
            |objects: &[Value]| Case::pod(Operation::Create, Value::Null).run(&NamespaceExists, objects);
        assert_eq!(run(&[]).message(), "namespaces \"dev\" not found");
        assert_eq!(
            run(&[serde_json::json!({"kind": "namespaces", "metadata": {"name": "dev"}})]).message(),
            ""
        );
    }
}
