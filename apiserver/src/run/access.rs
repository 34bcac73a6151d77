//! Builds the token authenticators and the authorizer chain from the flags.

use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use keelson_auth::Auth;
use keelson_auth::authn::config::{Anonymous, AuthenticationConfig};
use keelson_auth::authz::abac::Abac;
use keelson_auth::authz::config::{self, Entry};

use crate::access::{AuthorizerChain, TokenAuthenticators, TokenWebhook};
use crate::auth::read;
use crate::options::Options;
use crate::outbound::kubeconfig::Remote;
use crate::registry::Backend;

pub fn token_authenticators(
    options: &Options,
    backend: &Backend,
    auth: &Auth,
) -> anyhow::Result<TokenAuthenticators> {
    let flags = &options.external_authn;
    let mut webhook = None;
    if let Some(path) = &flags.authentication_token_webhook_config_file {
        let remote = Remote::load(path)
            .map_err(|error| anyhow!("--authentication-token-webhook-config-file: {error}"))?;
        let (version, ttl) = (
            &flags.authentication_token_webhook_version,
            flags.authentication_token_webhook_cache_ttl,
        );
        webhook = Some(TokenWebhook::new(remote, version, ttl));
    }
    Ok(TokenAuthenticators::new(
        auth,
        backend.progress.clone(),
        authentication_config(options)?,
        webhook,
    )?)
}

fn authentication_config(options: &Options) -> anyhow::Result<AuthenticationConfig> {
    let (flags, reserved) = (&options.external_authn, &options.authn.service_account_issuer);
    if let Some(path) = &flags.authentication_config {
        let flag = "--authentication-config";
        return AuthenticationConfig::parse(&read(flag, path)?, reserved).context(flag);
    }
    let Some(mut jwt) = flags.oidc() else {
        return Ok(AuthenticationConfig::default());
    };
    if let Some(path) = &flags.oidc_ca_file {
        let pem = read("--oidc-ca-file", path)?;
        ensure!(!pem.is_empty(), "--oidc-ca-file is empty");
        jwt.issuer.certificate_authority = String::from_utf8_lossy(&pem).into_owned();
    }
    AuthenticationConfig::single(jwt, &flags.oidc_signing_algs, reserved).context("invalid --oidc-* flags")
}

/// Who may connect without credentials: as the configuration file says, or else as the flags do.
pub fn anonymous(options: &Options, from_file: Option<&Anonymous>) -> anyhow::Result<Anonymous> {
    if let Some(anonymous) = from_file {
        ensure!(
            !options.given.contains("anonymous_auth"),
            "--anonymous-auth cannot be combined with an anonymous section in --authentication-config"
        );
        return Ok(anonymous.clone());
    }
    let allows_all = options.authz.authorization_config.is_none()
        && options
            .authorization_mode
            .iter()
            .any(|mode| mode == "AlwaysAllow");
    if options.authn.anonymous_auth && allows_all {
        tracing::warn!("anonymous access is disabled because --authorization-mode includes AlwaysAllow");
    }
    Ok(Anonymous {
        enabled: options.authn.anonymous_auth && !allows_all,
        conditions: Vec::new(),
    })
}

/// Builds the chain and makes it the authorizer of `auth`.
pub fn install_authorizers(
    options: &Options,
    backend: &Backend,
    auth: &mut Auth,
) -> anyhow::Result<Arc<AuthorizerChain>> {
    let entries = entries(options)?;
    let (policy_file, flag) = (
        &options.authz.authorization_policy_file,
        "--authorization-policy-file",
    );
    ensure!(
        entries.iter().any(|entry| entry.kind == "ABAC") == policy_file.is_some(),
        "the ABAC authorizer and {flag} must be used together"
    );
    let abac = policy_file
        .as_ref()
        .map(|path| Abac::parse(&String::from_utf8_lossy(&read(flag, path)?)).context(flag));
    let chain = Arc::new(AuthorizerChain::new(
        backend,
        auth.rbac.clone(),
        abac.transpose()?,
    ));
    chain.configure(entries)?;
    auth.authorizer = chain.clone();
    auth.resolvers = vec![chain.clone()];
    Ok(chain)
}

fn entries(options: &Options) -> anyhow::Result<Vec<Entry>> {
    let (flags, modes) = (&options.authz, &options.authorization_mode);
    if let Some(path) = &flags.authorization_config {
        let flag = "--authorization-config";
        return config::parse(&read(flag, path)?).context(flag);
    }
    ensure!(
        modes.iter().any(|mode| mode == "Webhook") == flags.authorization_webhook_config_file.is_some(),
        "--authorization-mode=Webhook and --authorization-webhook-config-file must be used together"
    );
    Ok(modes.iter().map(|mode| flags.entry(mode)).collect())
}
