//! Service account tokens stored in Secrets of type `kubernetes.io/service-account-token`.
//!
//! They do not expire. Deleting the Secret or the service account revokes them, unless lookup is disabled.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use keelson_machinery::{GroupResource, ObjectReader};
use serde_json::Value;

use super::{Jws, Verifier};
use crate::authn::AuthError;
use crate::authn::bearer::{TokenAuthenticator, TokenUser};
use crate::authn::bootstrap_token::same;
use crate::user::{UserInfo, service_account_groups, service_account_user};

const ISSUER: &str = "kubernetes/serviceaccount";
/// Label with the date a Secret's token was last used. The controller manager invalidates unused tokens by it.
pub const LAST_USED_LABEL: &str = "kubernetes.io/legacy-token-last-used";
/// Label with the date on which the controller manager invalidated an unused token.
const INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";

/// Verifies Secret-based tokens.
pub struct LegacyTokens {
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) reader: Arc<dyn ObjectReader>,
    /// The API server's audiences; these tokens name none.
    pub(crate) audiences: Vec<String>,
    /// `--service-account-lookup`.
    pub(crate) lookup: bool,
}

/// The Secret that holds a token.
pub struct TokenSecret {
    pub secret: Arc<Value>,
    /// The service account lists the Secret, as it does for those generated before Kubernetes 1.24.
    pub is_auto_generated: bool,
}

impl TokenSecret {
    /// Whether the token is refused until a label is removed from the Secret.
    pub fn is_invalidated(&self) -> bool {
        self.secret["metadata"]["labels"][INVALID_SINCE_LABEL]
            .as_str()
            .is_some_and(|date| !date.is_empty())
    }
}

struct Claims<'a> {
    namespace: &'a str,
    secret: &'a str,
    account: &'a str,
    uid: &'a str,
}

impl<'a> Claims<'a> {
    fn read(payload: &'a Value) -> Option<Self> {
        let claim = |name: &str| {
            payload[format!("kubernetes.io/serviceaccount/{name}")]
                .as_str()
                .filter(|text| !text.is_empty())
        };
        let claims = Self {
            namespace: claim("namespace")?,
            secret: claim("secret.name")?,
            account: claim("service-account.name")?,
            uid: claim("service-account.uid")?,
        };
        (payload["sub"] == service_account_user(claims.namespace, claims.account)).then_some(claims)
    }
}

fn parse(token: &str) -> Option<Jws<'_>> {
    Jws::parse(token).filter(|jws| jws.payload["iss"] == ISSUER)
}

impl LegacyTokens {
    /// The Secret that holds exactly this token, if it and its service account exist.
    pub fn secret_of(&self, token: &str) -> Option<TokenSecret> {
        self.look_up(token, &Claims::read(&parse(token)?.payload)?)
    }

    /// Whether the token is correctly signed but the reader lacks its Secret or service account.
    pub fn lacks_objects(&self, token: &str) -> bool {
        parse(token).is_some_and(|jws| self.verifier.check_signature(&jws).is_ok())
            && self.secret_of(token).is_none()
    }

    fn look_up(&self, token: &str, claims: &Claims<'_>) -> Option<TokenSecret> {
        let live = |resource, name| {
            let object = self
                .reader
                .get(&GroupResource::new("", resource), Some(claims.namespace), name)?;
            object["metadata"]["deletionTimestamp"]
                .is_null()
                .then_some(object)
        };
        let (secret, account) = (
            live("secrets", claims.secret)?,
            live("serviceaccounts", claims.account)?,
        );
        let stored = STANDARD.decode(secret["data"]["token"].as_str()?).ok()?;
        let mut listed = account["secrets"].as_array().into_iter().flatten();
        (same(&stored, token.as_bytes()) && account["metadata"]["uid"] == claims.uid).then(|| TokenSecret {
            secret,
            is_auto_generated: listed.any(|listed| listed["name"] == claims.secret),
        })
    }
}

impl TokenAuthenticator for LegacyTokens {
    fn authenticate_token(
        &self,
        token: &str,
        _audiences: &[String],
        _now: Timestamp,
    ) -> Result<Option<TokenUser>, AuthError> {
        let Some(jws) = parse(token) else { return Ok(None) };
        let rejected = |why: &str| AuthError::Token(why.to_owned());
        self.verifier
            .check_signature(&jws)
            .map_err(|error| AuthError::Token(error.to_string()))?;
        let claims = Claims::read(&jws.payload)
            .ok_or_else(|| rejected("service account claims are missing or invalid"))?;
        if self.lookup {
            let found = self
                .look_up(token, &claims)
                .ok_or_else(|| rejected("Token has been invalidated"))?;
            if found.is_invalidated() {
                return Err(AuthError::Token(format!(
                    "the token in secret {}/{} has been marked invalid: use the TokenRequest API, or remove the \
                     label {INVALID_SINCE_LABEL} from the secret",
                    claims.namespace, claims.secret
                )));
            }
        }
        let user = UserInfo {
            name: service_account_user(claims.namespace, claims.account),
            uid: claims.uid.to_owned(),
            groups: service_account_groups(claims.namespace),
            ..UserInfo::default()
        };
        Ok(Some((Arc::new(user), self.audiences.clone())))
    }
}
