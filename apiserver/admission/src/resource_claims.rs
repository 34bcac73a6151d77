//! Permission checks for dynamic resource allocation. They are part of the API, so no flag disables them.

use std::collections::{BTreeSet, HashSet};

use keelson_auth::user::EXTRA_NODE_NAME;
use keelson_auth::{Attributes, Decision};
use keelson_machinery::{Cursor, FieldErrors, GroupResource, ObjectReader, Path, Status, meta};
use serde_json::{Value, json};

use crate::value::{items, str_of};
use crate::{AdmissionAttributes, Operation};

pub const GROUP: &str = "resource.k8s.io";
const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";

/// Checks a write in [`GROUP`]. `request` is what it was authorized as.
///
/// # Errors
/// It asks for admin access outside an admin namespace, or changes a part of a claim's status without permission.
pub fn authorize(
    a: &AdmissionAttributes<'_>,
    request: &Attributes,
    object: &Value,
    reader: &dyn ObjectReader,
) -> Result<(), Status> {
    let e = refusals(a, request, object, reader);
    match e.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(&a.kind.group_kind(), meta::name(object), &e)),
    }
}

/// The errors of [`authorize`], for a response that also lists validation errors.
pub fn refusals(
    a: &AdmissionAttributes<'_>,
    request: &Attributes,
    object: &Value,
    reader: &dyn ObjectReader,
) -> FieldErrors {
    let mut e = FieldErrors::default();
    if let Some(path) = new_admin_access(a, object) {
        let namespace = reader.get(&NAMESPACES, None, a.namespace).unwrap_or_default();
        if meta::label(&namespace, ADMIN_LABEL) != Some("true") {
            let detail = format!(
                "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
            );
            e.forbidden(&path.child("adminAccess"), detail);
        }
    }
    if let Some(old) = a
        .old
        .filter(|_| a.is_any(GROUP, "resourceclaims") && a.subresource == "status")
    {
        check_binding(&mut e, a, request, &object["status"], &old["status"]);
        check_drivers(&mut e, a, request, &object["status"], &old["status"]);
    }
    e
}

/// The first device request or allocation result with which this write gains admin access.
fn new_admin_access(a: &AdmissionAttributes<'_>, object: &Value) -> Option<Path> {
    let requested = |spec: &Value| {
        let index = items(&spec["devices"]["requests"])
            .position(|request| request["exactly"]["adminAccess"] == true)?;
        Some(Path::new("spec.devices.requests").index(index))
    };
    let granted = |claim: &Value| {
        let results = Cursor::root(claim)
            .child("status")
            .child("allocation")
            .child("devices")
            .child("results");
        results
            .items()
            .find(|result| result.value()["adminAccess"] == true)
            .map(|result| result.path().clone())
    };
    match (a.operation, a.resource.resource.as_ref()) {
        (Operation::Create, "resourceclaims") => requested(&object["spec"]),
        (Operation::Create, "resourceclaimtemplates") => requested(&object["spec"]["spec"]),
        (Operation::Update, "resourceclaims") if a.old.and_then(granted).is_none() => granted(object),
        _ => None,
    }
}

fn denial(a: &AdmissionAttributes<'_>, request: &Attributes) -> Option<String> {
    let (decision, reason) = a.authorizer.authorize(request);
    (decision != Decision::Allow).then(|| request.forbidden(&reason).message)
}

fn check_binding(
    e: &mut FieldErrors,
    a: &AdmissionAttributes<'_>,
    request: &Attributes,
    new: &Value,
    old: &Value,
) {
    if new["allocation"] == old["allocation"] && items(&new["reservedFor"]).eq(items(&old["reservedFor"])) {
        return;
    }
    let binding = Attributes {
        subresource: "binding".into(),
        namespace: String::new(),
        name: String::new(),
        ..request.clone()
    };
    if let Some(denial) = denial(a, &binding) {
        let needed = format!(
            "resource=\"resourceclaims/binding\", verb=\"{}\" permission",
            request.verb
        );
        let detail = format!("changing status.allocation or status.reservedFor requires {needed}: {denial}");
        e.forbidden(&Path::new("status.allocation"), detail);
    }
}

fn check_drivers(
    e: &mut FieldErrors,
    a: &AdmissionAttributes<'_>,
    request: &Attributes,
    new: &Value,
    old: &Value,
) {
    // Deallocation removes the devices' status along with the allocation.
    if new["allocation"].is_null() {
        return;
    }
    let [now, before]: [HashSet<&Value>; 2] = [new, old].map(|status| items(&status["devices"]).collect());
    let changed = now.symmetric_difference(&before);
    let drivers: BTreeSet<&str> = changed.map(|device| str_of(&device["driver"])).collect();
    let associated = runs_on_allocated_node(a, &new["allocation"]).then_some("associated-node");
    let verbs: Vec<String> = associated
        .into_iter()
        .chain(["arbitrary-node"])
        .map(|scope| format!("{scope}:{}", request.verb))
        .collect();
    for driver in drivers {
        let denials = verbs.iter().map(|verb| {
            denial(
                a,
                &Attributes {
                    verb: verb.clone().into(),
                    subresource: "driver".into(),
                    name: driver.to_owned(),
                    ..request.clone()
                },
            )
        });
        if let Some(denials) = denials.collect::<Option<Vec<String>>>() {
            let needed = format!(
                "resource=\"resourceclaims/driver\", verb=\"[{}]\" permission",
                verbs.join(" ")
            );
            e.forbidden(
                &Path::new("status.devices"),
                format!("changing status.devices requires {needed}: {}", denials[0]),
            );
        }
    }
}

/// Whether the user is a service account whose token is bound to the one node that the claim is allocated on.
fn runs_on_allocated_node(a: &AdmissionAttributes<'_>, allocation: &Value) -> bool {
    let Some([node]) = a.user.extra.get(EXTRA_NODE_NAME).map(Vec::as_slice) else {
        return false;
    };
    let only_that_node =
        json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);
    a.user.service_account().is_some() && allocation["nodeSelector"]["nodeSelectorTerms"] == only_that_node
}

#[cfg(test)]
mod tests {
    use keelson_auth::Authorizer;

    use super::*;
    use crate::testing::{Case, reader};

    /// Allows one `VERB SUBRESOURCE NAME`.
    struct Only(&'static str);

    impl Authorizer for Only {
        fn authorize(&self, request: &Attributes) -> (Decision, String) {
            let allowed = format!("{} {} {}", request.verb, request.subresource, request.name) == self.0;
            (
                if allowed {
                    Decision::Allow
                } else {
                    Decision::NoOpinion
                },
                String::new(),
            )
        }
    }

    fn is_allowed(case: &Case, permission: &'static str, label: &str) -> bool {
        let namespace =
            json!({"kind": "namespaces", "metadata": {"name": "dev", "labels": {ADMIN_LABEL: label}}});
        let attributes = AdmissionAttributes {
            authorizer: &Only(permission),
            ..case.attributes()
        };
        let request = Attributes {
            verb: "patch".into(),
            ..Attributes::default()
        };
        authorize(&attributes, &request, &case.object, &reader(&[namespace])).is_ok()
    }

    const CLAIMS: (&str, &str, &str) = (GROUP, "ResourceClaim", "resourceclaims");

    #[test]
    fn admin_access_needs_the_namespace_label() {
        let claim = json!({"spec": {"devices": {"requests": [{"exactly": {"adminAccess": true}}]}}});
        let case = Case::new(Operation::Create, CLAIMS, claim);
        assert_eq!(
            ["true", "True"].map(|label| is_allowed(&case, "", label)),
            [true, false]
        );
    }

    #[test]
    fn status_parts_need_their_own_permissions() {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
        let allocated = json!({"status": {"allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}}}});
        let mut case = Case::new(Operation::Update, CLAIMS, allocated.clone());
        (case.subresource, case.old) = ("status", Some(json!({})));
        let permissions = [
            "patch binding ",
            "arbitrary-node:patch driver gpu",
            "associated-node:patch driver gpu",
        ];
        let allowed = |case: &Case| permissions.map(|permission| is_allowed(case, permission, ""));
        assert_eq!(allowed(&case), [true, false, false]);
        case.old = Some(allocated);
        case.object["status"]["devices"] = json!([{"driver": "gpu"}]);
        case.user.name = "system:serviceaccount:drivers:gpu".to_owned();
        for (node, associated) in [("n1", true), ("n2", false)] {
            case.user
                .extra
                .insert(EXTRA_NODE_NAME.to_owned(), vec![node.to_owned()]);
            assert_eq!(allowed(&case), [false, true, associated]);
        }
    }
}
