//! Admission control: changes or rejects authorized writes before they are stored.
//!
//! [`plugins`] lists the plugins in upstream's order. A plugin is a synchronous function of the request and the watch
//! cache. A write that it needs, such as quota usage, is returned as an [`Effect`] for the server to execute.

pub mod attributes;
mod certificate_request;
pub mod chain;
pub mod dynamic;
mod finding;
pub mod plugins;
pub mod pod_certificates;
pub mod quota;
pub mod resource_claims;
mod section;
pub mod settings;
#[cfg(test)]
mod testing;
mod value;

pub use attributes::{AdmissionAttributes, Operation};
pub use chain::{AbridgePermit, Chain, Config, ConfigError, chain};
pub use finding::Finding;

use keelson_machinery::{GroupResource, ObjectReader, Status};
use serde_json::Value;

/// A write that a plugin needs done before the request may go on.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Create this object, unless it exists.
    Create { resource: GroupResource, object: Value },
    /// Write `object.status` if the stored object still has the resourceVersion of `object`. On a conflict the server reads anew
    /// and asks the plugin again.
    UpdateStatus { resource: GroupResource, object: Value },
}

/// One admission plugin.
pub trait Admission: Send + Sync {
    /// Upstream's name, as in `--enable-admission-plugins`.
    fn name(&self) -> &'static str;

    /// Whether the plugin looks at such requests at all.
    fn handles(&self, attributes: &AdmissionAttributes<'_>) -> bool;

    /// Writes to be done before any plugin looks at the request.
    ///
    /// # Errors
    /// The request is refused.
    fn early_effects(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        Ok(Vec::new())
    }

    /// Changes the object; null for deletes.
    ///
    /// # Errors
    /// The request is refused.
    fn mutate(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &mut Value,
        _reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Looks at the object as it will be stored; null for deletes.
    ///
    /// # Errors
    /// The request is refused.
    fn validate(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Writes to be done after everyone else has agreed, before the object is stored.
    ///
    /// # Errors
    /// The request is refused.
    fn effects(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        Ok(Vec::new())
    }

    /// Annotations for the request's audit event, whether or not the request is admitted.
    fn audit_annotations(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
    ) -> Vec<(String, String)> {
        Vec::new()
    }

    /// What is to be counted after [`Self::validate`], whose outcome is `is_allowed`.
    fn findings(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
        _is_allowed: bool,
    ) -> Vec<Finding> {
        Vec::new()
    }

    /// Texts for `Warning` headers.
    fn warnings(
        &self,
        _attributes: &AdmissionAttributes<'_>,
        _object: &Value,
        _reader: &dyn ObjectReader,
    ) -> Vec<String> {
        Vec::new()
    }
}
