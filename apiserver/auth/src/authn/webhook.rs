//! The TokenReviews exchanged with an authentication webhook.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use super::AuthError;
use super::bearer::{TokenUser, shared_audiences};
use crate::config_file::drop_nulls;
use crate::user::UserInfo;

/// The review to send. `version` is `v1` or `v1beta1`.
pub fn request(version: &str, token: &str, audiences: &[String]) -> Value {
    json!({
        "apiVersion": format!("authentication.k8s.io/{version}"), "kind": "TokenReview", "metadata": {},
        "spec": {"token": token, "audiences": audiences}, "status": {"user": {}},
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    user: User,
    audiences: Vec<String>,
    error: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

/// The user in a webhook's response. A response without audiences is valid for `api_audiences` only.
///
/// # Errors
/// The response is malformed or reports an error.
pub fn user(
    response: &Value,
    wanted: &[String],
    api_audiences: &[String],
) -> Result<Option<TokenUser>, AuthError> {
    let mut status = response["status"].clone();
    drop_nulls(&mut status);
    let status = status
        .is_object()
        .then(|| ReviewStatus::deserialize(status).ok())
        .flatten();
    let status =
        status.ok_or_else(|| AuthError::Token("the webhook's response has no valid status".to_owned()))?;
    if !status.authenticated {
        return if status.error.is_empty() {
            Ok(None)
        } else {
            Err(AuthError::Token(status.error))
        };
    }
    let valid_for = if status.audiences.is_empty() {
        api_audiences
    } else {
        &status.audiences
    };
    let User {
        username: name,
        uid,
        groups,
        extra,
    } = status.user;
    let user = Arc::new(UserInfo {
        name,
        uid,
        groups,
        extra,
    });
    Ok(shared_audiences(valid_for, wanted).map(|audiences| (user, audiences)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_an_authenticated_user_for_a_wanted_audience() {
        let ann = json!({"username": "ann", "groups": null});
        for (status, wanted, accepted) in [
            (json!({"authenticated": true, "user": ann}), "api", Ok(true)),
            (json!({"authenticated": true, "user": ann}), "vault", Ok(false)),
            (
                json!({"authenticated": true, "user": ann, "audiences": ["vault"]}),
                "api",
                Ok(false),
            ),
            (
                json!({"authenticated": true, "user": ann, "audiences": ["vault"]}),
                "vault",
                Ok(true),
            ),
            (json!({"user": ann}), "api", Ok(false)),
            (json!({"authenticated": "true", "user": ann}), "api", Err(())),
            (json!([true]), "api", Err(())),
            (json!({"error": "expired"}), "api", Err(())),
        ] {
            let outcome = user(
                &json!({"status": status}),
                &[wanted.to_owned()],
                &["api".to_owned()],
            );
            assert_eq!(
                outcome.map(|user| user.is_some()).map_err(drop),
                accepted,
                "{status}"
            );
        }
    }
}
