//! Token controller: fills Secrets of type `kubernetes.io/service-account-token` and deletes them with their account.

pub mod cleaner;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use keelson_client::{Event, Informer, Key};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Action, Plan, Queue};
use keelson_identity::jws;
use keelson_identity::keys::{KeyError, PrivateKey};
use keelson_identity::user::SERVICE_ACCOUNT_USER_PREFIX;
use kube::Api;
use kube::runtime::watcher;
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const NAME: &str = "serviceaccount-token-controller";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Starts the controller, if there is a signing key.
pub fn start(context: &Context) {
    let Some(signing_key) = context.config.token_key.clone() else {
        tracing::info!(
            controller = NAME,
            "not started: no --service-account-private-key-file"
        );
        return;
    };
    let (secrets, accounts, queue) = (
        token_secrets(context),
        context.informer::<ServiceAccount>(),
        Queue::default(),
    );
    triggers::on_self(&secrets, &queue);
    let all = secrets.clone();
    triggers::on_change(&accounts, &queue, move |event| match event {
        Event::Deleted(account) => triggers::keys(&all.list_namespace(&Key::of(account.as_ref()).namespace)),
        _ => Vec::new(),
    });
    unlist_deleted_secrets(context, &secrets, &accounts);
    let shared = (
        context.client.clone(),
        context.executor(NAME),
        context.config.clone(),
        signing_key,
    );
    let workers = context.config.concurrent.serviceaccount_token_syncs;
    context.drive(NAME, queue, workers, move |key: Key| {
        let ((client, executor, config, signing_key), secret) = (shared.clone(), secrets.get_key(&key));
        let accounts = accounts.clone();
        async move {
            let Some(secret) = secret.filter(|secret| secret.metadata.deletion_timestamp.is_none()) else {
                return Ok(None);
            };
            let account = match accounts.get_key(&account_key(&secret)) {
                Some(account) if belongs_to(&secret, &account) => Some(account.as_ref().clone()),
                // The account is usually created together with the Secret, so the cache may not have it yet.
                _ => {
                    let api: Api<ServiceAccount> = Api::namespaced(client, &key.namespace);
                    api.get_opt(annotation(&secret, ACCOUNT_NAME)).await?
                }
            };
            let plan = reconcile(
                &secret,
                account.as_ref(),
                config.root_ca.as_deref(),
                &signing_key.0,
            );
            executor
                .execute(plan.map_err(|error| WorkError {
                    error: error.to_string(),
                    expected: false,
                })?)
                .await?;
            Ok(None)
        }
    });
}

fn token_secrets(context: &Context) -> Informer<Secret> {
    let selected = watcher::Config::default().fields("type=kubernetes.io/service-account-token");
    context.filtered(Api::all(context.watch_client()), selected)
}

/// Removes deleted token Secrets from the `secrets` of their accounts.
fn unlist_deleted_secrets(
    context: &Context,
    secrets: &Informer<Secret>,
    accounts: &Informer<ServiceAccount>,
) {
    let queue = Queue::default();
    let deleted = queue.clone();
    secrets.on(move |event| {
        if let Event::Deleted(secret) = event {
            deleted.add((account_key(secret), secret.metadata.name.clone()));
        }
    });
    let (accounts, executor) = (accounts.clone(), context.executor(NAME));
    context.drive(
        "serviceaccount_token_references",
        queue,
        1,
        move |(key, secret_name)| {
            let (account, executor) = (accounts.get_key(&key), executor.clone());
            async move {
                if let Some(account) = account {
                    let mut updated = account.as_ref().clone();
                    updated
                        .secrets
                        .iter_mut()
                        .for_each(|listed| listed.retain(|secret| secret.name != secret_name));
                    if updated != *account {
                        executor.execute(Plan::of(vec![Action::update(&updated)])).await?;
                    }
                }
                Ok(None)
            }
        },
    );
}

fn annotation<'a>(secret: &'a Secret, name: &str) -> &'a str {
    secret
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(name))
        .map_or("", String::as_str)
}

fn account_key(secret: &Secret) -> Key {
    Key::new(&Key::of(secret).namespace, annotation(secret, ACCOUNT_NAME))
}

/// Whether the Secret is for this account and not for an earlier one of the same name.
fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    let uid = annotation(secret, ACCOUNT_UID);
    uid.is_empty() || account.metadata.uid.as_deref() == Some(uid)
}

fn reconcile(
    secret: &Secret,
    account: Option<&ServiceAccount>,
    root_ca: Option<&str>,
    key: &PrivateKey,
) -> Result<Plan, KeyError> {
    let Some(account) = account.filter(|account| belongs_to(secret, account)) else {
        let version = secret.metadata.resource_version.as_deref();
        return Ok(Plan::of(vec![Action::delete(secret).at_version(version)]));
    };
    let Key { namespace, name } = Key::of(account);
    let uid = account.metadata.uid.clone().unwrap_or_default();
    let mut updated = secret.clone();
    let data = updated.data.get_or_insert_default();
    data.retain(|name, value| !value.0.is_empty() || !matches!(name.as_str(), "token" | "namespace"));
    if !data.contains_key("token") {
        let claims = json!({
            "iss": "kubernetes/serviceaccount",
            "sub": format!("{SERVICE_ACCOUNT_USER_PREFIX}{namespace}:{name}"),
            "kubernetes.io/serviceaccount/namespace": namespace,
            "kubernetes.io/serviceaccount/secret.name": secret.metadata.name,
            "kubernetes.io/serviceaccount/service-account.name": name,
            "kubernetes.io/serviceaccount/service-account.uid": uid,
        });
        data.insert("token".to_owned(), ByteString(jws::sign(key, &claims)?.into()));
    }
    data.entry("namespace".to_owned())
        .or_insert(ByteString(namespace.into()));
    data.extend(root_ca.map(|ca| ("ca.crt".to_owned(), ByteString(ca.into()))));
    if updated == *secret {
        return Ok(Plan::nothing());
    }
    updated
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(ACCOUNT_UID.to_owned(), uid);
    Ok(Plan::of(vec![Action::update(&updated)]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use keelson_controller::Verb;

    #[test]
    fn secret_is_filled_once_and_deleted_with_its_account() {
        let key = PrivateKey::from_pem(
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem()
                .as_bytes(),
        )
        .unwrap();
        let actions = |secret: &Secret, uid: &str| {
            let account = object(json!({"metadata": {"name": "a", "namespace": "ns", "uid": uid}}));
            reconcile(secret, Some(&account), Some("CA"), &key)
                .unwrap()
                .actions
        };
        let filled: Secret = object(actions(&Secret::default(), "first").remove(0).body);
        assert!(
            filled
                .data
                .as_ref()
                .unwrap()
                .keys()
                .eq(["ca.crt", "namespace", "token"])
        );
        assert_eq!(actions(&filled, "first"), []);
        assert_eq!(actions(&filled, "recreated")[0].verb, Verb::Delete);
    }
}
