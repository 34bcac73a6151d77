//! Short-lived tokens for the dashboard. Each role and scope has one service account, which is bound to nothing else.
//!
//! The accounts have their own namespace. In a tenant's, whoever may create pods could use their role; in kube-system,
//! they would get whatever is granted to its accounts.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, RoleBinding};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::api;
use crate::model::owned;

const HOME: &str = "keelson-sign-in";
/// Where 0.3 kept the accounts. Their bindings have other names, so that both kinds of token work.
const FORMER_HOME: &str = "kube-system";
const LABEL: &str = "keelson.io/dashboard-sign-in";
/// How much of a role's name appears in its account's name.
const ROLE_NAME_CHARS_MAX: usize = 40;

/// A ClusterRole, in one namespace or in all.
pub(crate) struct Grant {
    pub role: String,
    pub namespace: Option<String>,
}

pub(crate) struct SignIn {
    pub user: String,
    pub token: String,
    pub expires: Timestamp,
}

impl Grant {
    /// The hash keeps roles with similar names apart. The page starts in the namespace after the dot.
    fn account(&self) -> String {
        let readable = self.role.chars().take(ROLE_NAME_CHARS_MAX);
        let readable: String = readable
            .map(|c| {
                if c.is_ascii_alphanumeric() {
                    c.to_ascii_lowercase()
                } else {
                    '-'
                }
            })
            .collect();
        let hash = hex::encode(&Sha256::digest(&self.role)[..4]);
        let scope = self.namespace.as_ref().map(|name| format!(".{name}"));
        format!("dashboard-{readable}-{hash}{}", scope.unwrap_or_default())
    }

    fn render_objects(&self) -> [Value; 2] {
        let (name, labels) = (self.account(), json!({LABEL: "true"}));
        let account = json!({
            "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"name": name, "namespace": HOME, "labels": labels},
            "automountServiceAccountToken": false,
        });
        let mut binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": format!("keelson:sign-in:{name}"), "labels": labels},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": self.role},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": HOME}],
        });
        if let Some(namespace) = &self.namespace {
            binding["kind"] = json!("RoleBinding");
            binding["metadata"]["namespace"] = json!(namespace);
        }
        [account, binding]
    }
}

/// Creates the grant's account and binding if they are missing, and requests a token.
pub(crate) async fn create(client: &Client, grant: &Grant, lifetime: Duration) -> anyhow::Result<SignIn> {
    let role = &grant.role;
    let found = Api::<ClusterRole>::all(client.clone()).get_opt(role).await?;
    found.with_context(|| {
        format!("there is no ClusterRole {role:?}: use view, edit, admin, cluster-admin or one of your own")
    })?;
    if let Some(name) = &grant.namespace {
        let found = Api::<Namespace>::all(client.clone()).get_opt(name).await?;
        found.with_context(|| format!("there is no namespace {name:?}"))?;
    }
    ensure_home(client).await?;
    let (account, objects) = (grant.account(), grant.render_objects());
    delete_if_unbound(client, &account, &objects[1]).await?;
    api::ensure_all(client, &objects).await?;
    let request = serde_json::from_value(json!({"spec": {"expirationSeconds": lifetime.as_secs()}}))?;
    let issued: TokenRequest = Api::<ServiceAccount>::namespaced(client.clone(), HOME)
        .create_token_request(&account, &PostParams::default(), &request)
        .await
        .context("request a token")?;
    let status = serde_json::to_value(issued.status)?;
    let field = |name: &str| status[name].as_str().context("the API server returned no token");
    Ok(SignIn {
        user: format!("system:serviceaccount:{HOME}:{account}"),
        token: field("token")?.to_owned(),
        expires: field("expirationTimestamp")?.parse()?,
    })
}

/// Binding the same account again would revive the tokens whose rights an operator has withdrawn.
async fn delete_if_unbound(client: &Client, account: &str, binding: &Value) -> anyhow::Result<()> {
    let bindings = api::api_of(client, binding)?;
    let found = bindings.get_opt(owned::name(binding)).await?;
    if !binds(&json!(found), account) {
        let accounts = Api::<ServiceAccount>::namespaced(client.clone(), HOME);
        api::is_found(accounts.delete(account, &DeleteParams::default()).await)
            .with_context(|| format!("delete ServiceAccount {account}"))?;
    }
    Ok(())
}

/// `binding` is null if there is none.
fn binds(binding: &Value, account: &str) -> bool {
    let mut subjects = binding["subjects"].as_array().into_iter().flatten();
    subjects.any(|subject| subject["name"] == account && subject["namespace"] == HOME)
}

async fn ensure_home(client: &Client) -> anyhow::Result<()> {
    let found = Api::<Namespace>::all(client.clone()).get_opt(HOME).await?;
    ensure!(
        found.is_none_or(|namespace| namespace.labels().contains_key(LABEL)),
        "kubeadm did not create the namespace {HOME}, and its users could take over sign-ins: delete it"
    );
    let metadata = json!({"name": HOME, "labels": {LABEL: "true"}});
    api::ensure(
        client,
        &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}),
    )
    .await
}

/// Deletes all accounts, which invalidates their tokens, and then their bindings. Returns the number of accounts.
pub(crate) async fn revoke(client: &Client) -> anyhow::Result<usize> {
    let (ours, delete) = (ListParams::default().labels(LABEL), DeleteParams::default());
    let mut count = 0;
    for home in [HOME, FORMER_HOME] {
        let accounts = Api::<ServiceAccount>::namespaced(client.clone(), home);
        count += accounts.list(&ours).await?.items.len();
        accounts.delete_collection(&delete, &ours).await?;
    }
    let cluster_wide = Api::<ClusterRoleBinding>::all(client.clone());
    cluster_wide.delete_collection(&delete, &ours).await?;
    let bindings = Api::<RoleBinding>::all(client.clone()).list(&ours).await?;
    for namespace in BTreeSet::from_iter(bindings.iter().filter_map(ResourceExt::namespace)) {
        let api = Api::<RoleBinding>::namespaced(client.clone(), &namespace);
        api.delete_collection(&delete, &ours).await?;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(role: &str, namespace: Option<&str>) -> Grant {
        Grant {
            role: role.to_owned(),
            namespace: namespace.map(str::to_owned),
        }
    }

    #[test]
    fn each_role_and_scope_has_its_own_valid_account() {
        let long = "x".repeat(300);
        let grants = [
            grant("edit", None),
            grant("edit", Some("shop")),
            grant("edit.shop", None),
            grant("edit:shop", None),
            grant("Édit:", None),
            grant(&long, None),
            grant(&long[1..], None),
        ];
        let names: BTreeSet<_> = grants.iter().map(Grant::account).collect();
        assert_eq!(names.len(), grants.len());
        for name in names {
            assert!(
                keelson_machinery::names::is_dns1123_subdomain(&name).is_empty(),
                "{name}"
            );
        }
    }

    #[test]
    fn deleted_or_emptied_binding_withdraws_the_account() {
        let grant = grant("edit", None);
        let ([_, mut binding], account) = (grant.render_objects(), grant.account());
        assert!(binds(&binding, &account));
        binding["subjects"] = json!([]);
        assert!(!binds(&binding, &account) && !binds(&Value::Null, &account));
    }

    #[test]
    fn namespace_limits_the_binding_but_does_not_hold_the_account() {
        let [account, binding] = grant("admin", Some("shop")).render_objects();
        assert_eq!(account["metadata"]["namespace"], "keelson-sign-in");
        assert_eq!(binding["kind"], "RoleBinding");
        assert_eq!(binding["metadata"]["namespace"], "shop");
    }
}
