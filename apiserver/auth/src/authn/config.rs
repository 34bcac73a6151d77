//! The `AuthenticationConfiguration` file (`--authentication-config`).

use keelson_machinery::{FieldErrors, Path};
use serde::Deserialize;

use super::oidc::{ALGORITHMS, JwtAuthenticator, spec};
use crate::config_file::{ConfigError, decode, repeats, validated};
use crate::limits::JWT_ISSUERS_MAX;

/// Which requests without credentials are served as `system:anonymous`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields)]
pub struct Anonymous {
    pub enabled: bool,
    /// Empty allows every path.
    pub conditions: Vec<AnonymousCondition>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct AnonymousCondition {
    pub path: String,
}

impl Anonymous {
    pub fn allows(&self, path: &str) -> bool {
        self.enabled
            && (self.conditions.is_empty() || self.conditions.iter().any(|allowed| allowed.path == path))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    jwt: Vec<spec::Jwt>,
    anonymous: Option<Anonymous>,
}

/// A validated configuration with its expressions compiled.
#[derive(Debug, Default)]
pub struct AuthenticationConfig {
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<Anonymous>,
}

impl AuthenticationConfig {
    /// `reserved_issuers` are the service account issuers, which no JWT authenticator may use.
    ///
    /// # Errors
    /// A syntax error, an unknown field, or every invalid field.
    pub fn parse(bytes: &[u8], reserved_issuers: &[String]) -> Result<Self, ConfigError> {
        let algorithms = ALGORITHMS.map(str::to_owned);
        Self::compile(
            decode(bytes, "AuthenticationConfiguration")?,
            &algorithms,
            reserved_issuers,
        )
    }

    /// A configuration with one issuer, as the `--oidc-*` flags describe it.
    ///
    /// # Errors
    /// Every invalid field.
    pub fn single(
        jwt: spec::Jwt,
        algorithms: &[String],
        reserved_issuers: &[String],
    ) -> Result<Self, ConfigError> {
        Self::compile(
            File {
                jwt: vec![jwt],
                anonymous: None,
            },
            algorithms,
            reserved_issuers,
        )
    }

    /// What upstream refuses in this configuration. Earlier releases accepted it.
    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<String> {
        let urls = self.jwt.iter().map(|jwt| jwt.issuer.discovery_url.as_str());
        let mut warnings = repeats("jwt[*].issuer.discoveryURL", urls.filter(|url| !url.is_empty()));
        for (index, jwt) in self.jwt.iter().enumerate() {
            warnings.extend(
                jwt.warnings()
                    .iter()
                    .map(|warning| format!("jwt[{index}].{warning}")),
            );
        }
        warnings
    }

    fn compile(file: File, algorithms: &[String], reserved_issuers: &[String]) -> Result<Self, ConfigError> {
        let mut errors = FieldErrors::default();
        if file.jwt.len() > JWT_ISSUERS_MAX {
            errors.too_many(&Path::new("jwt"), file.jwt.len(), JWT_ISSUERS_MAX);
            return Err(ConfigError::Invalid(errors));
        }
        let mut jwt = Vec::new();
        for (index, spec) in file.jwt.iter().enumerate() {
            let path = Path::new("jwt").index(index);
            let (url, url_path) = (&spec.issuer.url, path.child("issuer").child("url"));
            if reserved_issuers.contains(url) {
                let detail = format!(
                    "URL must not overlap with disallowed issuers: [{}]",
                    reserved_issuers.join(" ")
                );
                errors.invalid(&url_path, url.as_str(), detail);
            }
            if file.jwt[..index].iter().any(|other| other.issuer.url == *url) {
                errors.duplicate(&url_path, url.as_str());
            }
            jwt.extend(JwtAuthenticator::compile(spec, algorithms, &path, &mut errors));
        }
        let anonymous = file.anonymous;
        if anonymous
            .as_ref()
            .is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty())
        {
            let path = Path::new("anonymous").child("conditions");
            errors.forbidden(&path, "enabled should be set to true when conditions are defined");
        }
        validated(Self { jwt, anonymous }, errors)
    }
}
