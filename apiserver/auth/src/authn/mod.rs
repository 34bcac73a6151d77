//! The API server's authenticators, one module per kind of credential.
//!
//! Client certificates, front proxies and the [`Authenticator`] trait come from `keelson-identity`.

pub mod bootstrap_token;
pub mod config;
pub mod oidc;
pub mod service_account;
pub mod token_file;
pub mod webhook;

pub use keelson_identity::authn::{
    AuthError, Authenticator, Credentials, bearer, client_ca, request_header, union, x509,
};
