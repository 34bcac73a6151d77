//! The only readers of certificate subjects and signing requests, and the signer that writes such subjects.
//!
//! Validation, admission, approvers, signers and authenticators must agree on whom a certificate names. They all take the types
//! of this module, and `clippy.toml` forbids the libraries' own accessors elsewhere.

mod issue;
pub mod renewal;
mod request;
mod subject;

pub use issue::{IssueError, issue};
pub use request::{AlternativeName, RequestError, SigningRequest};
pub use subject::{Subject, SubjectError};
