//! Presents the credentials in use to a replica. It must accept each one that the running API server accepts.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use kube::config::AuthInfo;
use kube::{Client, Config};
use serde_json::{Value, json};

use crate::certificates::kubeconfig;
use crate::commands::replica::flags::Flags;
use crate::io::output::warn;
use crate::io::{files, text};
use crate::model::addons;
use crate::model::settings::Settings;
use crate::operations::api;

const REQUEST_LIMIT: Duration = Duration::from_secs(15);
const POD_TOKENS_MAX: usize = 20;
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Every authenticated user may read it.
const DISCOVERY: &str = "/api";
const TOKEN_REQUEST: &str = "/api/v1/namespaces/kube-system/serviceaccounts/default/token";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Kubeconfig,
    Token,
    FrontProxy,
}

impl Kind {
    /// The settings that decide whether the API server accepts it.
    fn settings(self) -> &'static str {
        match self {
            Self::Kubeconfig => "client-ca-file and the authentication and authorization settings",
            Self::Token => {
                "service-account-issuer, api-audiences, the service account key files and the authorization settings, \
                 and keep each former value beside the new one"
            }
            Self::FrontProxy => "proxy-client-cert-file and the requestheader settings",
        }
    }
}

pub(super) struct Credential {
    kind: Kind,
    name: String,
    /// A read that its holder depends on.
    path: String,
    /// What the holder presents under the old settings, and under the new ones.
    before: AuthInfo,
    after: AuthInfo,
}

#[derive(Debug, thiserror::Error)]
#[error("the API server would no longer accept {credential} ({answer}): check {settings}")]
pub(super) struct Refused {
    credential: String,
    answer: String,
    settings: &'static str,
}

impl Credential {
    fn new(kind: Kind, name: String, path: String, auth: AuthInfo) -> Self {
        Self {
            kind,
            name,
            path,
            before: auth.clone(),
            after: auth,
        }
    }

    fn token(name: String, token: &str) -> Result<Self> {
        let auth = serde_json::from_value(json!({"token": token}))?;
        Ok(Self::new(Kind::Token, name, DISCOVERY.to_owned(), auth))
    }

    async fn present(&self, server: &Config, auth: &AuthInfo) -> Result<()> {
        let mut config = server.clone();
        config.auth_info = auth.clone();
        if self.kind == Kind::FrontProxy {
            let user = HeaderValue::from_static("kubeadm:trial");
            config
                .headers
                .push((HeaderName::from_static("x-remote-user"), user));
        }
        let client = keelson_client::connect_config(config, "kubeadm")?;
        let answer = tokio::time::timeout(REQUEST_LIMIT, api::get(&client, &self.path)).await;
        answer.context("no response")?.map(drop)
    }

    fn refused(&self, error: &anyhow::Error) -> Refused {
        Refused {
            credential: self.name.clone(),
            answer: text::describe(error),
            settings: self.kind.settings(),
        }
    }
}

/// Call this before the data is copied, so that the copy has the pods to which the tokens are bound.
pub(super) async fn in_use(settings: &Settings, live: &Client, old: &Flags, new: &Flags) -> Vec<Credential> {
    let mut all = Vec::new();
    for identity in kubeconfig::identities(settings) {
        let file = settings.layout.conf(identity.file);
        // An operator's own kubeconfig may sign in through a program, which must not run here.
        if let Ok(config) = keelson_client::load_config_at(Some(file.as_path()), None).await
            && config.auth_info.exec.is_none()
        {
            let (name, path) = (file.display().to_string(), usual_read(settings, identity.file));
            all.push(Credential::new(Kind::Kubeconfig, name, path, config.auth_info));
        }
    }
    match request_token(live, "the service account tokens that it issues now").await {
        Ok(token) => all.push(token),
        Err(error) => warn(format!("cannot get a service account token to try: {error:#}")),
    }
    all.extend(pod_tokens(&settings.layout.kubelet()));
    all.extend(front_proxy(old, new));
    all
}

fn usual_read(settings: &Settings, kubeconfig: &str) -> String {
    let resource = match kubeconfig {
        "kubelet" => return format!("/api/v1/nodes/{}", settings.node.name),
        "controller-manager" => "serviceaccounts",
        "scheduler" => "nodes",
        _ if kubeconfig == addons::NETWORK.conf => "nodes",
        _ if kubeconfig == addons::PROXY.conf || kubeconfig == addons::DNS.conf => "services",
        _ => "namespaces/kube-system/configmaps",
    };
    format!("/api/v1/{resource}?limit=1")
}

/// The server stores nothing for a token.
async fn request_token(client: &Client, name: &str) -> Result<Credential> {
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600},
    });
    let request = http::Request::post(TOKEN_REQUEST)
        .header(CONTENT_TYPE, "application/json")
        .body(body.to_string().into_bytes())?;
    let answer = tokio::time::timeout(REQUEST_LIMIT, client.request::<Value>(request)).await;
    let answer = answer.context("no response")??;
    let token = answer["status"]["token"]
        .as_str()
        .context("the answer has no token")?;
    Credential::token(name.to_owned(), token)
}

/// The tokens of this node's pods. They may be from an issuer or a key that signs no new ones.
fn pod_tokens(kubelet: &Path) -> Vec<Credential> {
    let read = |volume: &Path| {
        let bytes = keelson_base::untrusted::read_tail(&volume.join("..data/token"), TOKEN_BYTES_MAX).ok()?;
        let name = format!("a running pod's token in {}", volume.display());
        Credential::token(name, std::str::from_utf8(&bytes).ok()?).ok()
    };
    files::entries(&kubelet.join("pods"))
        .into_iter()
        .flat_map(|pod| files::entries(&pod.join("volumes/kubernetes.io~projected")))
        .filter(|volume| files::name(volume).starts_with("kube-api-access-"))
        .filter_map(|volume| read(&volume))
        .take(POD_TOKENS_MAX)
        .collect()
}

/// Aggregated API servers check this certificate with the settings that the API server publishes, which are its own.
fn front_proxy(old: &Flags, new: &Flags) -> Option<Credential> {
    let auth = |flags: &Flags| -> Option<AuthInfo> {
        let (certificate, key) = (
            flags.value("proxy-client-cert-file")?,
            flags.value("proxy-client-key-file")?,
        );
        serde_json::from_value(json!({"client-certificate": certificate, "client-key": key})).ok()
    };
    Some(Credential {
        kind: Kind::FrontProxy,
        name: "the front proxy's certificate, and neither would aggregated API servers".to_owned(),
        path: DISCOVERY.to_owned(),
        before: auth(old)?,
        after: auth(new)?,
    })
}

/// A credential that the running server refuses too, such as a revoked one, is no reason to refuse the change.
pub(super) async fn require_accepted(
    all: &[Credential],
    live: &Config,
    replica: &Config,
) -> Result<(), Refused> {
    first_refused(all, async |credential: &Credential, is_live: bool| {
        if is_live {
            credential.present(live, &credential.before).await
        } else {
            credential.present(replica, &credential.after).await
        }
    })
    .await
}

async fn first_refused(
    all: &[Credential],
    present: impl AsyncFn(&Credential, bool) -> Result<()>,
) -> Result<(), Refused> {
    for credential in all {
        if let Err(error) = present(credential, false).await
            && present(credential, true).await.is_ok()
        {
            return Err(credential.refused(&error));
        }
    }
    Ok(())
}

/// Tries a token that the new settings issue. Call this once the replica has accepted the credentials in use.
pub(super) async fn try_new_token(client: &Client, live: &Config, replica: &Config) -> Result<(), Refused> {
    // `in_use` has warned if the cluster issues none.
    let Ok(token) = request_token(client, "the service account tokens that it issues itself").await else {
        return Ok(());
    };
    let own = token.present(replica, &token.after).await;
    own.map_err(|error| token.refused(&error))?;
    if token.present(live, &token.before).await.is_err() {
        warn(
            "the current settings refuse the service account tokens that the new ones issue: pods that start during \
             the change lose their access on control nodes that have yet to change, and after a rollback, until they \
             get a new token; to avoid that, first add the new issuer, audience or key in second place",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refuses_only_the_loss_of_a_credential_that_works_now() {
        let all = ["revoked", "kept", "lost"].map(|name| Credential::token(name.to_owned(), "t").unwrap());
        let present = async |credential: &Credential, is_live: bool| -> Result<()> {
            let is_accepted = credential.name == "kept" || is_live && credential.name == "lost";
            anyhow::ensure!(is_accepted, "401");
            Ok(())
        };
        first_refused(&all[..2], &present).await.unwrap();
        let text = first_refused(&all, &present).await.unwrap_err().to_string();
        assert!(
            text.contains("accept lost (401)") && text.contains("api-audiences"),
            "{text}"
        );
    }

    #[test]
    fn finds_the_api_tokens_of_pods_but_no_others() {
        let dir = tempfile::tempdir().unwrap();
        for volume in ["kube-api-access-x", "vault"] {
            let path = format!("pods/1/volumes/kubernetes.io~projected/{volume}/..data/token");
            files::write_secret(&dir.path().join(path), "t").unwrap();
        }
        let found = pod_tokens(dir.path());
        assert_eq!(found.len(), 1);
        assert!(found[0].name.ends_with("kube-api-access-x"));
    }
}
