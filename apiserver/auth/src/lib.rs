//! Authentication and authorization of the API server.
//!
//! Every decision is a synchronous function of a request's credentials or [`Attributes`], the objects in the watch cache
//! ([`keelson_machinery::ObjectReader`]) and a time that the caller passes. For OIDC and webhooks this crate parses the
//! configuration and builds and reads the messages; the server does the network calls.

pub mod authn;
pub mod authz;
pub mod bootstrap;
pub mod build;
mod config_file;
pub mod impersonation;
pub mod limits;
pub mod pod_references;
pub mod review;
pub mod token;
pub mod token_request;

pub use authn::{AuthError, Authenticator, Credentials};
pub use authz::{Attributes, Authorizer, Decision};
pub use bootstrap::objects as bootstrap_objects;
pub use build::{Auth, BuildError, Config, build};
pub use config_file::ConfigError;
pub use keelson_identity::{UserInfo, user};
