//! The Secrets that hold bootstrap tokens, and the `token` commands.

use anyhow::{Context, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};

use crate::io::output::{short_duration, table};
use crate::model::token::{ID_LENGTH, Terms, Token};
use crate::operations::api;

/// The Secrets' type.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";

/// The Secret that makes the cluster accept a token.
pub fn secret_object(token: &Token, terms: &Terms, now: Timestamp) -> Value {
    let mut data = json!({
        "token-id": token.id, "token-secret": token.secret, "auth-extra-groups": terms.groups.join(","),
    });
    for usage in &terms.usages {
        data[format!("usage-bootstrap-{usage}")] = "true".into();
    }
    if !terms.description.is_empty() {
        data["description"] = terms.description.as_str().into();
    }
    if let Some(ttl) = terms.ttl {
        let expires = now.saturating_add(ttl).unwrap_or(Timestamp::MAX);
        data["expiration"] = expires.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
    }
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE,
        "metadata": {"name": token.secret_name(), "namespace": "kube-system"}, "stringData": data,
    })
}

/// Stores a token.
pub async fn create(client: &kube::Client, token: &Token, terms: &Terms) -> anyhow::Result<()> {
    let api = api::secrets(client);
    if api
        .get_opt(&token.secret_name())
        .await
        .context("look for the token")?
        .is_some()
    {
        bail!("a token with id {:?} already exists", token.id);
    }
    api::ensure(client, &secret_object(token, terms, Timestamp::now())).await
}

/// Removes tokens named by id or whole.
pub async fn delete(client: &kube::Client, names: &[String]) -> anyhow::Result<()> {
    let api = api::secrets(client);
    for name in names {
        let id = name.split('.').next().unwrap_or(name);
        if id.len() != ID_LENGTH {
            bail!(
                "given token didn't match pattern \"\\A([a-z0-9]{{6}})\\z\" or \
                 \"\\A([a-z0-9]{{6}})\\.([a-z0-9]{{16}})\\z\""
            );
        }
        let deleted = api
            .delete(&format!("bootstrap-token-{id}"), &DeleteParams::default())
            .await;
        deleted.with_context(|| format!("failed to delete bootstrap token {id:?}"))?;
        println!("bootstrap token {id:?} deleted");
    }
    Ok(())
}

/// A token as the cluster holds it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stored {
    token: String,
    description: String,
    /// `None`: never expires.
    expires: Option<String>,
    usages: Vec<String>,
    groups: Vec<String>,
}

/// Every bootstrap token, by id.
pub async fn list(client: &kube::Client) -> anyhow::Result<Vec<Stored>> {
    let api = api::secrets(client);
    let secrets = api
        .list(&ListParams::default().fields(&format!("type={SECRET_TYPE}")))
        .await
        .context("failed to list bootstrap tokens")?;
    let mut tokens: Vec<Stored> = secrets.items.iter().map(stored).collect();
    tokens.sort_by(|one, other| one.token.cmp(&other.token));
    Ok(tokens)
}

fn stored(secret: &Secret) -> Stored {
    let text = |key: &str| {
        let value = secret.data.as_ref()?.get(key)?;
        Some(String::from_utf8_lossy(&value.0).into_owned())
    };
    let is_for = |usage: &&str| text(&format!("usage-bootstrap-{usage}")).as_deref() == Some("true");
    let groups = text("auth-extra-groups").unwrap_or_default();
    Stored {
        token: format!(
            "{}.{}",
            text("token-id").unwrap_or_default(),
            text("token-secret").unwrap_or_default()
        ),
        description: text("description").unwrap_or_default(),
        expires: text("expiration"),
        usages: ["authentication", "signing"]
            .iter()
            .filter(|usage| is_for(usage))
            .map(|&usage| usage.to_owned())
            .collect(),
        groups: groups
            .split(',')
            .filter(|group| !group.is_empty())
            .map(str::to_owned)
            .collect(),
    }
}

/// The table that `token list` prints.
pub fn render_table(tokens: &[Stored], now: Timestamp) -> String {
    let mut rows =
        vec![["TOKEN", "TTL", "EXPIRES", "USAGES", "DESCRIPTION", "EXTRA GROUPS"].map(str::to_owned)];
    rows.extend(tokens.iter().map(|token| row(token, now)));
    table(&rows)
}

fn row(token: &Stored, now: Timestamp) -> [String; 6] {
    let expires = token
        .expires
        .as_ref()
        .and_then(|time| keelson_machinery::time::parse(time).ok());
    let left = expires.map_or_else(
        || "<forever>".to_owned(),
        |time| short_duration(time.duration_since(now)),
    );
    let or = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
    [
        token.token.clone(),
        left,
        or(token.expires.clone().unwrap_or_default(), "<never>"),
        or(token.usages.join(","), "<none>"),
        or(token.description.clone(), "<none>"),
        or(token.groups.join(","), "<none>"),
    ]
}

/// The form of `token list -o json`.
pub fn described(token: &Stored) -> Value {
    let mut value = json!({
        "kind": "BootstrapToken", "apiVersion": "output.kubeadm.k8s.io/v1alpha3",
        "token": token.token, "usages": token.usages, "groups": token.groups,
    });
    if !token.description.is_empty() {
        value["description"] = token.description.as_str().into();
    }
    if let Some(expires) = &token.expires {
        value["expires"] = expires.as_str().into();
    }
    value
}

/// Whether the cluster has a bootstrap token.
pub(crate) async fn any_exist(client: &kube::Client) -> anyhow::Result<bool> {
    let first = ListParams::default()
        .fields("type=bootstrap.kubernetes.io/token")
        .limit(1);
    let tokens = api::secrets(client).list_metadata(&first).await;
    Ok(!tokens.context("list the bootstrap tokens")?.items.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_contains_the_expiration() {
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let secret = secret_object(&token, &Terms::default(), now);
        assert_eq!(secret["stringData"]["expiration"], "2026-01-02T00:00:00Z");
        assert_eq!(secret["stringData"]["usage-bootstrap-signing"], "true");
        let forever = secret_object(
            &token,
            &Terms {
                ttl: None,
                ..Terms::default()
            },
            now,
        );
        assert!(forever["stringData"]["expiration"].is_null());
    }

    #[test]
    fn table_matches_upstream() {
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let mut secret = secret_object(&token, &Terms::default(), now);
        // What the server makes of stringData.
        let data = secret["stringData"].take();
        let encoded: serde_json::Map<String, Value> = data
            .as_object()
            .unwrap()
            .iter()
            .map(|(key, value)| {
                use base64::Engine;
                let text = base64::engine::general_purpose::STANDARD.encode(value.as_str().unwrap());
                (key.clone(), text.into())
            })
            .collect();
        secret["data"] = encoded.into();
        let one = stored(&serde_json::from_value(secret).unwrap());
        let forever = Stored {
            expires: None,
            groups: vec![],
            ..one.clone()
        };
        let shown = render_table(&[one, forever], "2026-01-01T00:00:01Z".parse().unwrap());
        assert_eq!(
            shown,
            "TOKEN                     TTL         EXPIRES                USAGES                   \
             DESCRIPTION   EXTRA GROUPS\n\
             abcdef.0123456789abcdef   23h         2026-01-02T00:00:00Z   authentication,signing   \
             <none>        system:bootstrappers:kubeadm:default-node-token\n\
             abcdef.0123456789abcdef   <forever>   <never>                authentication,signing   \
             <none>        <none>\n"
        );
    }
}
