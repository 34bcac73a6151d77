//! Registry credentials from exec plugins. If a plugin fails, the pull continues without it.
//!
//! Plugins run only during pulls, so the pull limit bounds them too.

mod cache;

mod exec;

use super::keyring::{self, Credential};
use crate::resources::volumes::tokens::Tokens;
use crate::rules::pod;
use crate::settings::credential_providers::{CacheType, Provider, TokenAttributes};
use cache::Cache;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::Api;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The lifetime of the tokens passed to plugins; the API's default.
const TOKEN_S: i64 = 3600;

/// All programs, in the order of the configuration.
pub struct Providers {
    providers: Vec<(Provider, Mutex<Cache>)>,
    client: kube::Client,
    tokens: Tokens,
}

/// The service account on whose behalf a plugin runs.
#[derive(Default)]
struct Account {
    token: String,
    annotations: BTreeMap<String, String>,
    /// The identity part of the cache key.
    identity: String,
}

impl Providers {
    pub fn new(providers: Vec<Provider>, client: kube::Client) -> Self {
        let providers = providers.into_iter();
        Self {
            providers: providers.map(|one| (one, Mutex::default())).collect(),
            tokens: Tokens::new(client.clone()),
            client,
        }
    }

    /// Whether the credentials for a repository depend on the pod's service account.
    pub fn uses_service_account(&self, repository: &str) -> bool {
        let with_token = self
            .providers
            .iter()
            .filter(|(provider, _)| provider.token.is_some());
        with_token
            .flat_map(|(provider, _)| &provider.places)
            .any(|place| keyring::matches(place, repository))
    }

    /// The credentials of all plugins that match a repository.
    pub async fn credentials(&self, pod: &Pod, repository: &str) -> Vec<Credential> {
        let mut found = Vec::new();
        for (provider, cache) in &self.providers {
            if !provider
                .places
                .iter()
                .any(|place| keyring::matches(place, repository))
            {
                continue;
            }
            match self.fetch(provider, cache, pod, repository).await {
                Ok(credentials) => found.extend(credentials.iter().cloned()),
                Err(why) => tracing::warn!(
                    provider = provider.name,
                    image = repository, %why,
                    "credential provider failed"
                ),
            }
        }
        found
    }

    /// Forgets the tokens of a pod.
    pub fn forget(&self, pod_uid: &str) {
        self.tokens.forget(pod_uid);
    }

    async fn fetch(
        &self,
        provider: &Provider,
        cache: &Mutex<Cache>,
        pod: &Pod,
        repository: &str,
    ) -> Result<Arc<Vec<Credential>>, exec::Error> {
        let account = match &provider.token {
            None => Account::default(),
            Some(wanted) => match self.account(wanted, pod).await? {
                Some(account) => account,
                None => return Ok(Arc::default()),
            },
        };
        if let Some(known) = cache.lock().get(repository, &account.identity, Timestamp::now()) {
            return Ok(known);
        }
        let answer = exec::request(provider, repository, &account.token, &account.annotations).await?;
        let (credentials, now) = (Arc::new(answer.credentials), Timestamp::now());
        let until = now.checked_add(answer.kept_for.unwrap_or(provider.kept_for));
        if let Some(until) = until.ok().filter(|until| now < *until) {
            let kept = credentials.clone();
            cache.lock().put(
                pod::namespace(pod),
                answer.key_type,
                repository,
                &account.identity,
                kept,
                now,
                until,
            );
        }
        Ok(credentials)
    }

    /// The service account data for a plugin; `None` if the plugin is skipped for this pod.
    async fn account(&self, wanted: &TokenAttributes, pod: &Pod) -> Result<Option<Account>, exec::Error> {
        let name = pod::spec(pod).service_account_name.as_deref().unwrap_or_default();
        if name.is_empty() {
            return Ok((!wanted.require_service_account).then(Account::default));
        }
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), pod::namespace(pod));
        let account = api.get(name).await?;
        let Some(annotations) = annotations(wanted, &account) else {
            return Ok(None);
        };
        let audience = &wanted.service_account_token_audience;
        let token = self.tokens.token(pod, audience, TOKEN_S).await?.token;
        let identity = identity(wanted.cache_type, &account, &annotations, &token);
        Ok(Some(Account {
            token,
            annotations,
            identity,
        }))
    }
}

/// The annotations the program wants; none if the account lacks one it must have.
fn annotations(wanted: &TokenAttributes, account: &ServiceAccount) -> Option<BTreeMap<String, String>> {
    let value = |key: &String| {
        let value = account.metadata.annotations.as_ref()?.get(key)?;
        Some((key.clone(), value.clone()))
    };
    let required = wanted.required_service_account_annotation_keys.iter().map(value);
    let mut found: BTreeMap<String, String> = required.collect::<Option<_>>()?;
    found.extend(
        wanted
            .optional_service_account_annotation_keys
            .iter()
            .filter_map(value),
    );
    Some(found)
}

/// The identity part of a cache key. It never contains the token.
fn identity(
    cache_type: CacheType,
    account: &ServiceAccount,
    annotations: &BTreeMap<String, String>,
    token: &str,
) -> String {
    match cache_type {
        CacheType::Token => hex::encode(Sha256::digest(token)),
        CacheType::ServiceAccount => {
            let meta = &account.metadata;
            format!("{:?}", (&meta.namespace, &meta.name, &meta.uid, annotations))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    /// An API server with one service account, whose tokens are `token-AUDIENCE`.
    fn client() -> kube::Client {
        let answer = |request: Request<Body>| async move {
            let value = match request.uri().path() {
                "/api/v1/namespaces/dev/serviceaccounts/ci" => {
                    json!({"metadata": {"name": "ci", "namespace": "dev", "uid": "a1", "annotations": {"role": "r1"}}})
                }
                "/api/v1/namespaces/dev/serviceaccounts/ci/token" => {
                    let body = http_body_util::BodyExt::collect(request.into_body())
                        .await
                        .unwrap();
                    let asked: serde_json::Value = serde_json::from_slice(&body.to_bytes()).unwrap();
                    let audience = asked["spec"]["audiences"][0].as_str().unwrap();
                    json!({"metadata": {}, "spec": {"audiences": [audience]}, "status":
                        {"token": format!("token-{audience}"), "expirationTimestamp": "2999-01-01T00:00:00Z"}})
                }
                other => panic!("{other}"),
            };
            Ok::<_, std::convert::Infallible>(Response::new(Body::from(serde_json::to_vec(&value).unwrap())))
        };
        kube::Client::new(tower::service_fn(answer), "default")
    }

    /// Fake plugins that record their requests and return their first argument as the user name.
    fn providers(dir: &Path, rows: &str) -> Providers {
        let script = "#!/bin/sh\ncat >> \"$0.asked\"\necho >> \"$0.asked\"\n\
            echo \"{\\\"kind\\\":\\\"CredentialProviderResponse\\\",\\\"apiVersion\\\":\\\"credentialprovider.kubelet.k8s.io/v1\\\",\
            \\\"cacheKeyType\\\":\\\"Registry\\\",\\\"auth\\\":{\\\"*.io\\\":{\\\"username\\\":\\\"$1\\\",\\\"password\\\":\\\"$SECRET\\\"}}}\"\n";
        for name in ["one", "two"] {
            let program = dir.join(name);
            std::fs::write(&program, script).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        std::fs::write(dir.join("broken"), "#!/bin/sh\nexit 1\n").unwrap();
        let file = dir.join("config.yaml");
        let head = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n";
        std::fs::write(&file, format!("{head}{rows}")).unwrap();
        Providers::new(
            crate::settings::credential_providers::load(&file, dir).unwrap(),
            client(),
        )
    }

    fn asked(dir: &Path, name: &str) -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(dir.join(format!("{name}.asked"))).unwrap_or_default();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    #[tokio::test]
    async fn fitting_programs_are_asked_once_for_what_they_answer_for() {
        let dir = tempfile::tempdir().unwrap();
        let common = "apiVersion: credentialprovider.kubelet.k8s.io/v1, defaultCacheDuration: 1h";
        let providers = providers(
            dir.path(),
            &format!(
                "- {{name: broken, matchImages: ['*.io'], {common}}}\n\
                 - {{name: one, matchImages: ['*.io'], args: [first], env: [{{name: SECRET, value: s}}], {common}}}\n\
                 - {{name: two, matchImages: [r.io/team], args: [second], {common}, tokenAttributes: \
                 {{serviceAccountTokenAudience: reg, cacheType: ServiceAccount, requireServiceAccount: true, \
                 requiredServiceAccountAnnotationKeys: [role]}}}}\n"
            ),
        );
        let pod = |account: &str| -> Pod {
            let spec = json!({"containers": [], "serviceAccountName": account});
            serde_json::from_value(
                json!({"metadata": {"namespace": "dev", "name": "p", "uid": "u"}, "spec": spec}),
            )
            .unwrap()
        };
        let users = async |account: &str, repository: &str| -> Vec<String> {
            let found = providers.credentials(&pod(account), repository).await;
            keyring::lookup(&found, repository)
                .into_iter()
                .map(|auth| auth.username)
                .collect()
        };
        assert_eq!(users("ci", "r.io/team/a").await, ["first", "second"]);
        assert_eq!(
            users("ci", "r.io/team/b").await,
            ["first", "second"],
            "kept for the registry"
        );
        assert_eq!(users("", "r.io/team/a").await, ["first"], "without an account");
        assert_eq!(users("ci", "x.io/a").await, ["first"]);
        assert!(users("ci", "quay.net/a").await.is_empty());

        let images: Vec<_> = asked(dir.path(), "one")
            .into_iter()
            .map(|asked| asked["image"].clone())
            .collect();
        assert_eq!(images, ["r.io/team/a", "x.io/a"]);
        let expected = json!({"kind": "CredentialProviderRequest", "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "image": "r.io/team/a", "serviceAccountToken": "token-reg", "serviceAccountAnnotations": {"role": "r1"}});
        assert_eq!(asked(dir.path(), "two"), [expected]);
    }
}
