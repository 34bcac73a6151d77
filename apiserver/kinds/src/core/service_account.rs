//! ServiceAccount.

use keelson_machinery::{FieldErrors, Value, names};
use serde_json::json;

use crate::kind::{Kind, resource};
use crate::{set, strategy};

pub struct ServiceAccount;

impl Kind for ServiceAccount {
    resource!("", "v1", "serviceaccounts");

    /// References to secrets are by name alone.
    fn prepare_create(&self, obj: &mut Value) {
        for secret in set::items(obj, "secrets") {
            *secret = json!({"name": secret["name"]});
            set::remove_if_zero(secret, "name");
        }
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        self.prepare_create(new);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain)
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let enforced = "kubernetes.io/enforce-mountable-secrets";
        match new["metadata"]["annotations"]
            .get(enforced)
            .filter(|_| old.is_none_or(|old| old["metadata"]["annotations"].get(enforced).is_none()))
        {
            Some(_) => vec![format!(
                "metadata.annotations[{enforced}]: deprecated in v1.32+; prefer separate namespaces to isolate \
                 access to mounted secrets"
            )],
            None => Vec::new(),
        }
    }
}
