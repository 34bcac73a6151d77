//! Admission webhooks and policies, without I/O: matching, reviews, responses and policy evaluation.
//!
//! The server compiles configurations when they change, calls webhooks and converts objects ([`Versions`]).

pub mod conditions;
pub mod inputs;
pub mod matching;
pub mod params;
pub mod policy;
pub mod reinvocation;
pub mod request;
pub mod webhook;

#[cfg(test)]
mod tests;

pub use request::{Form, Seen, Versions, is_exempt, is_exempt_from_policies, is_review};

/// Ends the name of each configuration that comes from a `staticManifestsDir`.
pub const STATIC_SUFFIX: &str = ".static.k8s.io";
