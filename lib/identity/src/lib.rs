//! Users, credentials and authorization attributes, shared by every component that serves HTTPS.
//!
//! Everything here is synchronous and does no I/O. Callers pass the current time.

pub mod authn;
pub mod authz;
pub mod cache;
pub mod certificates;
pub mod jws;
pub mod keys;
pub mod limits;
pub mod user;

pub use authn::{AuthError, Authenticator, Credentials};
pub use authz::{Attributes, Authorizer, Decision};
pub use user::UserInfo;
