//! The API server's authorizers.

pub mod abac;
pub mod config;
pub mod modes;
pub mod node;
pub mod rbac;
pub mod webhook;

pub use keelson_identity::authz::{Attributes, Authorizer, Decision, SelectorRequirement, Union, attributes};
