//! `serviceaccounts/token`: tokens for service accounts.

use http::StatusCode;
use keelson_admission::Operation;
use keelson_auth::token_request::{self, TokenConfig};
use keelson_machinery::{GroupVersionKind, Status, meta};
use keelson_schema::types;

use crate::handlers::Api;
use crate::handlers::encoding::object::respond_value;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::{Target, decode, get, rules};
use crate::options::Options;
use crate::request::context::Context;
use crate::wire::Response;

/// What the command line says of tokens.
#[derive(Clone, Debug)]
pub struct TokenOptions {
    max_expiration_s: i64,
    extend_expiration: bool,
}

impl TokenOptions {
    pub fn new(options: &Options) -> Self {
        let authn = &options.authn;
        Self {
            max_expiration_s: authn.service_account_max_token_expiration.as_secs().cast_signed(),
            extend_expiration: authn.service_account_extend_token_expiration,
        }
    }
}

const TOKEN_REQUEST: GroupVersionKind = GroupVersionKind::new("authentication.k8s.io", "v1", "TokenRequest");

/// Answers a TokenRequest.
pub async fn create(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let def = types::of_kind(&TOKEN_REQUEST).ok_or_else(Status::no_such_path)?;
    let mut request = decode::object(context, &TOKEN_REQUEST, def).await?;
    if meta::name(&request).is_empty() {
        meta::set_str(&mut request, "name", &target.name);
    }
    rules::place(&mut request, target)?;
    token_request::set_defaults(&mut request);
    let mut write = Write::new(target, Operation::Create, None, context.dry_run()?);
    write.kind = TOKEN_REQUEST;
    write.mutate(api, context, &mut request).await?;
    let account = get::fetch(api, context, target).await?.value();
    token_request::complete(&mut request, &account, &api.auth.bearer.audiences);
    write.validate(api, context, &request).await?;
    let Some(issuer) = &api.auth.issuer else {
        return Err(Status::internal(
            "tokens cannot be issued: the server runs without --service-account-signing-key-file",
        ));
    };
    let config = TokenConfig {
        issuer,
        audiences: &api.auth.bearer.audiences,
        max_expiration_s: api.tokens.max_expiration_s,
        extend_expiration: api.tokens.extend_expiration,
    };
    let id = uuid::Uuid::new_v4().to_string();
    let issued = token_request::create(&request, &account, &config, &*api.reader, context.now, &id)?;
    for warning in issued.warnings {
        context.warn(warning);
    }
    respond_value(StatusCode::CREATED, &issued.response, target.form)
}
