//! The API server's authorizers.

pub mod modes;
pub mod node;
pub mod rbac;

pub use keelson_identity::authz::{Attributes, Authorizer, Decision, SelectorRequirement, Union, attributes};
