//! Prevents privilege escalation: a role or binding may grant only permissions that its author holds.
//!
//! The verbs `escalate` and `bind`, and membership in `system:masters`, skip the check.

use keelson_machinery::{GroupResource, Status};
use serde_json::{Value, json};

use super::held::{COMPARED_MIB_MAX, Held};
use super::rule::{self, Rule, go_strings};
use super::{CLUSTER_ROLES, GROUP, ROLES, Rbac, join_errors};
use crate::authz::{Attributes, Authorizer, Decision};
use crate::user::{MASTERS, UserInfo};

/// Rights, each of one verb on one resource, that are compared one by one.
const RIGHTS_MAX: usize = 10_000;
/// Their strings together: each right has its own copy of a name.
const RIGHTS_MIB_MAX: usize = 8;

/// Whether the write of a role or binding gives rights its author does not hold. `request` is the write itself; `old` the stored
/// object of an update. Resources that are no roles or bindings pass.
///
/// # Errors
/// 403 with the missing rights, in upstream's words; 404 where a binding names a role that does not exist.
pub fn check(
    rbac: &Rbac,
    authorizer: &dyn Authorizer,
    request: &Attributes,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if request.group != GROUP || !request.subresource.is_empty() || request.user.in_group(MASTERS) {
        return Ok(());
    }
    match request.resource.as_ref() {
        "roles" => check_role(rbac, authorizer, request, object, old, &ROLES),
        "clusterroles" => check_role(rbac, authorizer, request, object, old, &CLUSTER_ROLES),
        "rolebindings" | "clusterrolebindings" => check_binding(rbac, authorizer, request, object, old),
        _ => Ok(()),
    }
}

/// Finalizers and owner references may always be changed: deletion must not depend on rights.
fn only_garbage_collection_changed(object: &Value, old: &Value) -> bool {
    fn others<'a>(value: &'a Value, left_out: &'a [&str]) -> impl Iterator<Item = (&'a String, &'a Value)> {
        let fields = value.as_object().into_iter().flatten();
        fields.filter(|(name, _)| !left_out.contains(&name.as_str()))
    }
    let free = ["finalizers", "ownerReferences", "managedFields"];
    others(&object["metadata"], &free).eq(others(&old["metadata"], &free))
        && others(object, &["metadata"]).eq(others(old, &["metadata"]))
}

fn special(request: &Attributes, verb: &'static str, resource: &'static str, name: &str) -> Attributes {
    Attributes {
        user: request.user.clone(),
        verb: verb.into(),
        namespace: request.namespace.clone(),
        group: GROUP.into(),
        version: "*".into(),
        resource: resource.into(),
        name: name.to_owned(),
        is_resource: true,
        ..Attributes::default()
    }
}

fn check_role(
    rbac: &Rbac,
    authorizer: &dyn Authorizer,
    request: &Attributes,
    object: &Value,
    old: Option<&Value>,
    resource: &GroupResource,
) -> Result<(), Status> {
    if old.is_some_and(|old| only_garbage_collection_changed(object, old)) {
        return Ok(());
    }
    let name = object["metadata"]["name"].as_str().unwrap_or("");
    let verb_resource = if *resource == ROLES {
        "roles"
    } else {
        "clusterroles"
    };
    // A POST has no name in its path, so a right to escalate named roles does not cover it.
    let escalate = special(request, "escalate", verb_resource, &request.name);
    if authorizer.authorize(&escalate).0 == Decision::Allow {
        return Ok(());
    }
    let forbidden = |why: String| Status::forbidden(resource, name, &why);
    confirm(
        rbac,
        &request.user,
        &request.namespace,
        &Rule::list(&object["rules"]),
    )
    .map_err(forbidden)?;
    let aggregates = |value: &Value| {
        let selectors = &value["aggregationRule"]["clusterRoleSelectors"];
        selectors
            .as_array()
            .is_some_and(|selectors| !selectors.is_empty())
    };
    if aggregates(object) || old.is_some_and(aggregates) {
        let everything = json!([
            {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]},
            {"verbs": ["*"], "nonResourceURLs": ["*"]},
        ]);
        confirm(rbac, &request.user, &request.namespace, &Rule::list(&everything)).map_err(|_| {
            forbidden("must have cluster-admin privileges to use the aggregationRule".to_owned())
        })?;
    }
    Ok(())
}

fn check_binding(
    rbac: &Rbac,
    authorizer: &dyn Authorizer,
    request: &Attributes,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if old.is_some_and(|old| only_garbage_collection_changed(object, old)) {
        return Ok(());
    }
    let reference = &object["roleRef"];
    let role = reference["name"].as_str().unwrap_or("");
    let (role_resource, namespace) = match reference["kind"].as_str() {
        Some("Role") => (ROLES, Some(request.namespace.as_str())),
        Some("ClusterRole") => (CLUSTER_ROLES, None),
        // Validation refuses the kind with the field's path.
        _ => return Ok(()),
    };
    let resource = if namespace.is_some() {
        "roles"
    } else {
        "clusterroles"
    };
    if authorizer.authorize(&special(request, "bind", resource, role)).0 == Decision::Allow {
        return Ok(());
    }
    let found = rbac.reader.get(&role_resource, namespace, role);
    let found = found.ok_or_else(|| Status::not_found(&role_resource, role))?;
    let rules = Rule::list(&found["rules"]);
    confirm(rbac, &request.user, &request.namespace, &rules).map_err(|why| {
        let own = GroupResource {
            group: request.group.clone(),
            resource: request.resource.clone(),
        };
        Status::forbidden(&own, object["metadata"]["name"].as_str().unwrap_or(""), &why)
    })
}

fn confirm(rbac: &Rbac, user: &UserInfo, namespace: &str, wanted: &[Rule]) -> Result<(), String> {
    let (roles, errors) = rbac.roles_for(user, namespace);
    let mut held = Held::new(roles.iter().flat_map(|rules| rules.iter()));
    let within_limit = |held: &Held| match held.has_passed_limit() {
        true => Err(format!(
            "more than {COMPARED_MIB_MAX} MiB of rules must be compared with the user's own, which is too much to check"
        )),
        false => Ok(()),
    };
    // Rules held as they stand need not be taken apart, which can give very many.
    let wanted: Vec<&Rule> = wanted.iter().filter(|rule| !held.covers(rule)).collect();
    within_limit(&held)?;
    let total = |of: fn(&Rule) -> usize| wanted.iter().copied().map(of).fold(0, usize::saturating_add);
    if total(Rule::rights) > RIGHTS_MAX {
        return Err(format!(
            "the rules expand to more than {RIGHTS_MAX} permissions, which is too many to check"
        ));
    }
    if total(Rule::expanded_bytes) > RIGHTS_MIB_MAX << 20 {
        return Err(format!(
            "the rules expand to more than {RIGHTS_MIB_MAX} MiB, which is too much to check"
        ));
    }
    let missing = rule::missing(wanted, |part| held.covers(part));
    within_limit(&held)?;
    if missing.is_empty() {
        return Ok(());
    }
    let mut texts: Vec<String> = missing.iter().map(Rule::compact_string).collect();
    texts.sort_unstable();
    texts.dedup();
    let mut text = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        go_strings(&user.groups),
        texts.join("\n"),
    );
    if !errors.is_empty() {
        text.push_str(&format!("; resolution errors: [{}]", join_errors(&errors)));
    }
    Err(text)
}
