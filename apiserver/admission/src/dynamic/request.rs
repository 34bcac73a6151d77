//! The `AdmissionRequest`, in the API version that a webhook or policy matched.

use std::sync::Arc;

use keelson_machinery::{GroupVersionKind, GroupVersionResource, Status};
use keelson_schema::types::TypeDef;
use serde_json::{Value, json};

use crate::AdmissionAttributes;

/// One version of a resource.
#[derive(Clone, Debug, PartialEq)]
pub struct Form {
    pub resource: GroupVersionResource,
    pub kind: GroupVersionKind,
}

/// The versions the object of a write can be shown in.
pub trait Versions: Sync {
    /// The version of the request first, then its equivalents.
    fn forms(&self) -> &[Form];

    /// The definition of a form's objects, where they have one.
    fn definition(&self, form: usize) -> Option<&TypeDef>;

    /// The object, which is of the stored version, as a form shows it.
    fn shown(&self, object: &Value, form: usize) -> Value;

    /// The way back, for an object that was changed: fitted to its definition, defaults filled in.
    ///
    /// # Errors
    /// The mutated object is not valid for its kind.
    fn taken(&self, shown: Value, form: usize) -> Result<Value, Status>;

    /// As [`Self::taken`]. The object may keep the invalid values that it had `before` the change, in the same form.
    ///
    /// # Errors
    /// As that.
    fn taken_after(&self, shown: Value, _before: &Value, form: usize) -> Result<Value, Status> {
        self.taken(shown, form)
    }

    /// A policy's parameters, which are as the server caches them, in the version of `resource`.
    ///
    /// # Errors
    /// They cannot be converted, or are not converted yet.
    fn parameters(
        &self,
        _resource: GroupVersionResource,
        cached: Vec<Arc<Value>>,
    ) -> Result<Vec<Arc<Value>>, Status> {
        Ok(cached)
    }
}

/// A write and the forms it can be seen in.
#[derive(Clone, Copy)]
pub struct Seen<'a> {
    pub attributes: &'a AdmissionAttributes<'a>,
    pub versions: &'a dyn Versions,
}

impl Seen<'_> {
    /// A namespace is in itself, as upstream has it.
    pub fn namespace(&self) -> &str {
        match self.attributes.is_any("", "namespaces") && self.attributes.namespace.is_empty() {
            true => self.attributes.name,
            false => self.attributes.namespace,
        }
    }

    /// `AdmissionRequest` without uid and objects.
    pub fn request(&self, form: usize) -> Value {
        let a = self.attributes;
        let shown = &self.versions.forms()[form];
        let kind = |kind: &GroupVersionKind| json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
        let resource = |resource: &GroupVersionResource| {
            json!({"group": resource.group, "version": resource.version,
                "resource": resource.resource})
        };
        let mut request = json!({
            "kind": kind(&shown.kind),
            "resource": resource(&shown.resource),
            "requestKind": kind(&a.kind),
            "requestResource": resource(&a.resource),
            "operation": a.operation.as_str(),
            "userInfo": user(a),
            "dryRun": a.dry_run,
            "options": a.options,
        });
        for (field, text) in [
            ("subResource", a.subresource),
            ("requestSubResource", a.subresource),
            ("name", a.name),
            ("namespace", self.namespace()),
        ] {
            if !text.is_empty() {
                request[field] = text.into();
            }
        }
        request
    }
}

fn user(a: &AdmissionAttributes<'_>) -> Value {
    let mut user = json!({"username": a.user.name});
    if !a.user.uid.is_empty() {
        user["uid"] = a.user.uid.as_str().into();
    }
    if !a.user.groups.is_empty() {
        user["groups"] = a.user.groups.as_slice().into();
    }
    if !a.user.extra.is_empty() {
        user["extra"] = json!(a.user.extra);
    }
    user
}

/// Token and access reviews skip webhooks and policies, so that none can break delegated authentication.
pub fn is_review(a: &AdmissionAttributes<'_>) -> bool {
    matches!(
        &*a.resource.group,
        "authentication.k8s.io" | "authorization.k8s.io"
    )
}

/// Policies and their bindings skip the policies that are stored in the API, so that a broken one can always be fixed.
pub fn is_exempt_from_policies(a: &AdmissionAttributes<'_>) -> bool {
    is_exempt(a) && !a.resource.resource.ends_with("webhookconfigurations")
}

/// Webhook and policy configurations skip the webhooks that are stored in the API, for the same reason.
pub fn is_exempt(a: &AdmissionAttributes<'_>) -> bool {
    const CONFIGURATIONS: &[&str] = &[
        "mutatingadmissionpolicies",
        "mutatingadmissionpolicybindings",
        "mutatingwebhookconfigurations",
        "validatingadmissionpolicies",
        "validatingadmissionpolicybindings",
        "validatingwebhookconfigurations",
    ];
    a.resource.group == "admissionregistration.k8s.io" && CONFIGURATIONS.contains(&&*a.resource.resource)
}
