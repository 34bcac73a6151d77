//! Replaces the admission policies of 0.3.0 and 0.4.0 that have parameters, which keep extension API servers unready.

use anyhow::Context;
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use kube::api::DeleteParams;
use kube::{Api, Client, ResourceExt};
use kubeadm_model::api::is_never_restored;
use serde_json::Value;

use super::{api, repairs, upgraded};
use crate::model::owned::name;
use crate::model::settings::Settings;
use crate::render::rbac;

/// The admission plugin NodeEndpointRestriction has taken over their work.
const ADDRESS_POLICIES: [&str; 2] = ["keelson-cluster-dns-address", "keelson-ingress-address"];

/// One write that an earlier release's policies need.
#[derive(Debug, PartialEq)]
enum Step {
    Unbind(&'static str),
    Delete(&'static str),
    Write(Value),
}

/// Keeps the address policies until every API server has the plugin, and no agent would restore them.
pub(crate) async fn replace(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    if fetch_steps(client).await?.is_empty() {
        return Ok(());
    }
    upgraded::wait_for_other_control_nodes(client, settings).await?;
    // The wait can be long, and other agents write the same objects.
    for step in fetch_steps(client).await? {
        execute(client, settings, step).await?;
    }
    Ok(())
}

async fn fetch_steps(client: &Client) -> anyhow::Result<Vec<Step>> {
    let expulsion = rbac::expulsion_policy();
    let (mut found, mut bound) = (Vec::new(), Vec::new());
    for policy in ADDRESS_POLICIES.into_iter().chain([name(&expulsion[0])]) {
        found.extend(policies(client).get_opt(policy).await?);
        bound.extend(bindings(client).get_opt(policy).await?);
    }
    Ok(plan(&found, &bound))
}

fn plan(policies: &[ValidatingAdmissionPolicy], bindings: &[ValidatingAdmissionPolicyBinding]) -> Vec<Step> {
    let find = |wanted: &str| {
        (
            policies.iter().find(|one| one.name_any() == wanted),
            bindings.iter().find(|one| one.name_any() == wanted),
        )
    };
    let mut steps = Vec::new();
    for old in ADDRESS_POLICIES {
        let (policy, binding) = find(old);
        steps.extend(binding.map(|_| Step::Unbind(old)));
        steps.extend(policy.map(|_| Step::Delete(old)));
    }
    let [new_policy, new_binding] = rbac::expulsion_policy();
    // A cluster has this policy only after its first expulsion.
    if let (Some(policy), binding) = find(name(&new_policy)) {
        if policy.spec.as_ref().is_some_and(|spec| spec.param_kind.is_some()) {
            steps.push(Step::Write(new_policy));
        }
        if binding.is_none_or(|binding| binding.spec.param_ref.is_some()) {
            steps.push(Step::Write(new_binding));
        }
    }
    steps
}

async fn execute(client: &Client, settings: &Settings, step: Step) -> anyhow::Result<()> {
    match step {
        Step::Unbind(old) => {
            api::is_found(bindings(client).delete(old, &DeleteParams::default()).await)
                .with_context(|| format!("unbind {old}"))?;
        }
        Step::Delete(old) => {
            api::is_found(policies(client).delete(old, &DeleteParams::default()).await)
                .with_context(|| format!("delete {old}"))?;
            tracing::info!(
                policy = old,
                "removed an admission policy that the API server has replaced"
            );
        }
        Step::Write(object) if is_never_restored(client, &object).await? => {}
        Step::Write(object) => {
            api::ensure(client, &object).await?;
            let kind = object["kind"].as_str().unwrap_or_default();
            let message = format!("Wrote the missing or outdated {kind} {}", name(&object));
            repairs::record(client, settings, &object, "Restored", &message).await;
        }
    }
    Ok(())
}

fn policies(client: &Client) -> Api<ValidatingAdmissionPolicy> {
    Api::all(client.clone())
}

fn bindings(client: &Client) -> Api<ValidatingAdmissionPolicyBinding> {
    Api::all(client.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn steps(objects: &[&Value]) -> Vec<Step> {
        let (mut policies, mut bindings) = (Vec::new(), Vec::new());
        for &object in objects {
            if object["kind"] == "ValidatingAdmissionPolicy" {
                policies.push(serde_json::from_value(object.clone()).unwrap());
            } else {
                bindings.push(serde_json::from_value(object.clone()).unwrap());
            }
        }
        plan(&policies, &bindings)
    }

    #[test]
    fn removes_what_is_left_of_an_address_policy() {
        let old = ADDRESS_POLICIES[0];
        let [mut policy, mut binding] = rbac::expulsion_policy();
        policy["metadata"]["name"] = old.into();
        binding["metadata"]["name"] = old.into();
        assert_eq!(
            steps(&[&policy, &binding]),
            [Step::Unbind(old), Step::Delete(old)]
        );
        assert_eq!(steps(&[&policy]), [Step::Delete(old)]);
        assert!(steps(&[]).is_empty());
    }

    #[test]
    fn rewrites_only_the_outdated_parts_of_the_expulsion_policy() {
        let [policy, binding] = rbac::expulsion_policy();
        let (mut old_policy, mut old_binding) = (policy.clone(), binding.clone());
        old_policy["spec"]["paramKind"] =
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding"});
        old_binding["spec"]["paramRef"] = json!({"selector": {}});
        let write = |object: &Value| Step::Write(object.clone());
        assert_eq!(
            steps(&[&old_policy, &old_binding]),
            [write(&policy), write(&binding)]
        );
        assert_eq!(steps(&[&policy, &old_binding]), [write(&binding)]);
        assert_eq!(steps(&[&policy]), [write(&binding)]);
        assert!(steps(&[&policy, &binding]).is_empty());
    }
}
