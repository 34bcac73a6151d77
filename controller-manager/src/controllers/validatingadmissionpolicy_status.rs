//! Writes the type-check warnings of each ValidatingAdmissionPolicy to its status, once per generation.

use k8s_openapi::api::admissionregistration::v1::{
    ExpressionWarning, TypeChecking, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyStatus,
};
use keelson_client::Key;
use keelson_controller::Queue;
use keelson_controller::runtime::WorkError;
use keelson_policy_check::{Documents, needed_documents, type_check_with};
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const NAME: &str = "validatingadmissionpolicy-status";

/// Starts the controller.
pub fn start(context: &Context) {
    let policies = context.informer::<ValidatingAdmissionPolicy>();
    let queue = Queue::default();
    triggers::on_self_if(&policies, &queue, |policy| !is_checked(policy));
    let client = context.client.clone();
    context.drive(NAME, queue, 1, move |key: Key| {
        let (policy, client) = (policies.get_key(&key), client.clone());
        async move {
            if let Some(policy) = policy.filter(|policy| !is_checked(policy)) {
                let updated = with_warnings(&policy, &fetch_documents(&client, &policy).await?);
                let api: Api<ValidatingAdmissionPolicy> = Api::all(client);
                api.replace_status(&policy.name_any(), &PostParams::default(), &updated)
                    .await?;
            }
            Ok::<_, WorkError>(None)
        }
    });
}

/// The OpenAPI documents of the custom resources that the policy names. An API that is not served is not checked.
async fn fetch_documents(client: &Client, policy: &ValidatingAdmissionPolicy) -> kube::Result<Documents> {
    let mut documents = Documents::new();
    for group_version in needed_documents(&json!(policy)) {
        let request = http::Request::get(format!("/openapi/v3/apis/{group_version}")).body(Vec::new());
        match client.request(request.map_err(kube::Error::HttpError)?).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            document => drop(documents.insert(group_version, document?)),
        }
    }
    Ok(documents)
}

fn is_checked(policy: &ValidatingAdmissionPolicy) -> bool {
    let observed = policy
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    observed >= policy.metadata.generation
}

fn with_warnings(policy: &ValidatingAdmissionPolicy, documents: &Documents) -> ValidatingAdmissionPolicy {
    let warnings = type_check_with(&json!(policy), documents)
        .into_iter()
        .map(|warning| ExpressionWarning {
            field_ref: warning.field,
            warning: warning.text,
        });
    let warnings: Vec<ExpressionWarning> = warnings.collect();
    let mut updated = policy.clone();
    updated.status = Some(ValidatingAdmissionPolicyStatus {
        observed_generation: policy.metadata.generation,
        type_checking: Some(TypeChecking {
            expression_warnings: Some(warnings).filter(|warnings| !warnings.is_empty()),
        }),
        ..policy.status.clone().unwrap_or_default()
    });
    updated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_checked_once_for_each_generation() {
        let policy = json!({"metadata": {"name": "p", "generation": 2}, "status": {"observedGeneration": 1}, "spec": {
            "matchConstraints": {"resourceRules": [{"apiGroups": ["apps"], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["deployments"]}]},
            "validations": [{"expression": "object.spec.replicas > '1'"}]}});
        let policy = serde_json::from_value(policy).unwrap();
        let updated = with_warnings(&policy, &Documents::new());
        let written = json!(updated.status);
        assert_eq!(written["observedGeneration"], 2);
        let warning = &written["typeChecking"]["expressionWarnings"][0];
        assert_eq!(warning["fieldRef"], "spec.validations[0].expression");
        assert!(!is_checked(&policy) && is_checked(&updated));
    }
}
