//! Flags of the external token authenticators: OIDC and the token webhook.

use std::path::PathBuf;
use std::time::Duration;

use keelson_auth::authn::oidc::{ALGORITHMS, spec};
use keelson_machinery::time::parse_std_duration;

#[derive(Clone, Debug, clap::Args)]
pub struct ExternalAuthnOptions {
    /// AuthenticationConfiguration file with JWT issuers and anonymous access rules. Reloaded on change.
    #[arg(long, conflicts_with = "oidc_issuer_url")]
    pub authentication_config: Option<PathBuf>,
    /// Kubeconfig of a webhook that receives a TokenReview for each unknown bearer token.
    #[arg(long)]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long to cache the token webhook's responses.
    #[arg(long, default_value = "2m0s", value_parser = parse_std_duration)]
    pub authentication_token_webhook_cache_ttl: Duration,
    /// API version of the TokenReviews sent to the webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    pub authentication_token_webhook_version: String,
    /// HTTPS URL of the OpenID Connect issuer.
    #[arg(long, requires = "oidc_client_id")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that ID tokens must have.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_client_id: Option<String>,
    /// CA bundle for the issuer's certificate. Defaults to the system's roots.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim that holds the user name.
    #[arg(long, default_value = "sub", requires = "oidc_issuer_url")]
    pub oidc_username_claim: String,
    /// Prefix for user names, or "-" for none. Defaults to "ISSUER_URL#" unless the claim is "email".
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_username_prefix: Option<String>,
    /// Claim that holds the user's groups.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix for group names.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_groups_prefix: Option<String>,
    /// CLAIM=VALUE that every ID token must contain. Repeatable.
    #[arg(long, requires = "oidc_issuer_url", value_parser = required_claim)]
    pub oidc_required_claim: Vec<spec::ClaimRule>,
    /// Accepted signature algorithms.
    #[arg(long, value_delimiter = ',', default_value = "RS256", value_parser = ALGORITHMS,
        requires = "oidc_issuer_url")]
    pub oidc_signing_algs: Vec<String>,
}

fn required_claim(text: &str) -> Result<spec::ClaimRule, &'static str> {
    let (claim, value) = text.split_once('=').ok_or("expected CLAIM=VALUE")?;
    Ok(spec::ClaimRule {
        claim: claim.trim().to_owned(),
        required_value: value.trim().to_owned(),
        ..spec::ClaimRule::default()
    })
}

impl ExternalAuthnOptions {
    /// The authenticator that the `--oidc-*` flags describe, without its CA bundle.
    pub fn oidc(&self) -> Option<spec::Jwt> {
        let url = self.oidc_issuer_url.clone()?;
        let username_prefix = match self.oidc_username_prefix.as_deref().unwrap_or_default() {
            "" if self.oidc_username_claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        let claim = |claim, prefix| spec::Mapping {
            claim,
            prefix: Some(prefix),
            expression: String::new(),
        };
        Some(spec::Jwt {
            issuer: spec::Issuer {
                url,
                audiences: self.oidc_client_id.iter().cloned().collect(),
                ..spec::Issuer::default()
            },
            claim_validation_rules: self.oidc_required_claim.clone(),
            claim_mappings: spec::ClaimMappings {
                username: claim(self.oidc_username_claim.clone(), username_prefix),
                groups: claim(
                    self.oidc_groups_claim.clone().unwrap_or_default(),
                    self.oidc_groups_prefix.clone().unwrap_or_default(),
                ),
                ..spec::ClaimMappings::default()
            },
            user_validation_rules: Vec::new(),
        })
    }
}
