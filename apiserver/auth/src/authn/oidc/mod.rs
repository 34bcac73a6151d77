//! OpenID Connect ID tokens: verifies them against an issuer's keys and maps their claims to a user.
//!
//! The caller fetches the keys. Distributed claims (`_claim_sources`) are not resolved.

mod compile;
mod key_set;
pub mod spec;

use jiff::Timestamp;
use keelson_cel::EvaluateError;
use serde_json::{Value, json};

use crate::config_file::Expression;
use crate::token::Jws;
use crate::user::{EXTRA_CREDENTIAL_ID, UserInfo};

pub use key_set::{ALGORITHMS, DiscoveryError, KeySet, jwks_uri};

/// How far the issuer's clock may be ahead.
const NOT_BEFORE_LEEWAY_S: f64 = 60.0;

/// Why a token is rejected. Contains no part of the signature.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("id token issued by a different provider")]
    Issuer,
    #[error("expected audience in {0:?}")]
    Audience(Vec<String>),
    #[error("token is expired")]
    Expired,
    #[error("token is not valid yet")]
    NotYetValid,
    #[error("id token signed with unsupported algorithm, expected {0:?}")]
    Algorithm(Vec<String>),
    /// The only error that fresher keys can resolve.
    #[error("failed to verify id token signature")]
    Signature,
    #[error("required claim {0} is missing or its value does not match")]
    RequiredClaim(String),
    #[error("email not verified")]
    EmailNotVerified,
    #[error("the value mapped to {0} is missing or has the wrong type")]
    Mapping(&'static str),
    #[error("validation expression '{expression}' failed: {message}")]
    Rule { expression: String, message: String },
    #[error("error evaluating expression: {0}")]
    Evaluation(#[from] EvaluateError),
}

/// Accepts the tokens of one issuer.
#[derive(Debug)]
pub struct JwtAuthenticator {
    pub issuer: spec::Issuer,
    algorithms: Vec<String>,
    required_claims: Vec<(String, String)>,
    claim_rules: Vec<Rule>,
    username: Source,
    groups: Option<Source>,
    uid: Option<Source>,
    extra: Vec<(String, Expression)>,
    user_rules: Vec<Rule>,
}

#[derive(Debug)]
enum Source {
    Claim { name: String, prefix: String },
    Expression(Box<Expression>),
}

#[derive(Debug)]
struct Rule {
    expression: Expression,
    message: String,
}

impl JwtAuthenticator {
    /// # Errors
    /// The token is invalid, or a validation rule rejects it.
    pub fn authenticate(&self, token: &Jws<'_>, keys: &KeySet, now: Timestamp) -> Result<UserInfo, JwtError> {
        let claims = &token.payload;
        self.check_registered_claims(claims, now)?;
        if !self
            .algorithms
            .iter()
            .any(|allowed| token.header["alg"] == **allowed)
        {
            return Err(JwtError::Algorithm(self.algorithms.clone()));
        }
        if !keys.verifies(token) {
            return Err(JwtError::Signature);
        }
        if let Some((claim, _)) = self
            .required_claims
            .iter()
            .find(|(claim, value)| claims[claim] != **value)
        {
            return Err(JwtError::RequiredClaim(claim.clone()));
        }
        let input = claims.into();
        check_rules(&self.claim_rules, &input)?;
        let user = self.map(claims, &input)?;
        let mapped =
            json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        check_rules(&self.user_rules, &(&mapped).into())?;
        Ok(user)
    }

    /// Whether the claims name this issuer. Google omits the scheme in some of its tokens.
    pub fn is_issuer_of(&self, claims: &Value) -> bool {
        let (url, named) = (self.issuer.url.as_str(), &claims["iss"]);
        named == url || (url == "https://accounts.google.com" && named == "accounts.google.com")
    }

    fn check_registered_claims(&self, claims: &Value, now: Timestamp) -> Result<(), JwtError> {
        let now_s = now.as_duration().as_secs_f64();
        let audiences = strings(&claims["aud"]).unwrap_or_default();
        let not_before = &claims["nbf"];
        if !self.is_issuer_of(claims) {
            Err(JwtError::Issuer)
        } else if !audiences
            .iter()
            .any(|audience| self.issuer.audiences.contains(audience))
        {
            Err(JwtError::Audience(self.issuer.audiences.clone()))
        } else if claims["exp"].as_f64().is_none_or(|expiry| expiry < now_s) {
            Err(JwtError::Expired)
        } else if !not_before.is_null()
            && not_before
                .as_f64()
                .is_none_or(|start| start > now_s + NOT_BEFORE_LEEWAY_S)
        {
            Err(JwtError::NotYetValid)
        } else {
            Ok(())
        }
    }

    fn map(&self, claims: &Value, input: &keelson_cel::Value) -> Result<UserInfo, JwtError> {
        let uses_email = matches!(&self.username, Source::Claim { name, .. } if name == "email");
        if uses_email
            && claims
                .get("email_verified")
                .is_some_and(|verified| verified != true)
        {
            return Err(JwtError::EmailNotVerified);
        }
        let (prefix, name) = self.username.read(claims, input)?;
        let name = name
            .as_str()
            .filter(|name| !name.is_empty())
            .ok_or(JwtError::Mapping("username"))?;
        let mut user = UserInfo::new(format!("{prefix}{name}"), &[]);
        if let Some(source) = &self.groups {
            let (prefix, groups) = source.read(claims, input)?;
            let groups = strings(&groups).ok_or(JwtError::Mapping("groups"))?;
            user.groups = groups.iter().map(|group| format!("{prefix}{group}")).collect();
        }
        if let Some(source) = &self.uid {
            let (_, uid) = source.read(claims, input)?;
            user.uid = uid.as_str().ok_or(JwtError::Mapping("uid"))?.to_owned();
        }
        for (key, expression) in &self.extra {
            let values = strings(&expression.evaluate(input)?).ok_or(JwtError::Mapping("extra"))?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra
                .insert(EXTRA_CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        Ok(user)
    }
}

impl Source {
    /// The prefix and the value.
    fn read(&self, claims: &Value, input: &keelson_cel::Value) -> Result<(&str, Value), EvaluateError> {
        match self {
            Self::Claim { name, prefix } => Ok((prefix, claims[name].clone())),
            Self::Expression(expression) => Ok(("", expression.evaluate(input)?)),
        }
    }
}

fn check_rules(rules: &[Rule], input: &keelson_cel::Value) -> Result<(), JwtError> {
    for Rule { expression, message } in rules {
        if !expression.holds(input)? {
            return Err(JwtError::Rule {
                expression: expression.source.clone(),
                message: message.clone(),
            });
        }
    }
    Ok(())
}

/// The non-empty strings of a null, a string or a list of strings; `None` for any other value.
fn strings(value: &Value) -> Option<Vec<String>> {
    let items = match value {
        Value::Null => &[],
        Value::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    };
    items
        .iter()
        .filter(|item| *item != "")
        .map(|item| item.as_str().map(str::to_owned))
        .collect()
}
