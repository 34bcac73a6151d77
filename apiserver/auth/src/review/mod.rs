//! The review kinds, which are answered and never stored.
//!
//! Each function takes the posted review and returns it with a status. The caller has already authorized the request.

mod access;
mod identity;
mod rules;

pub use access::{local_subject_access_review, self_subject_access_review, subject_access_review};
pub use identity::{reviewed_token, self_subject_review, token_review, token_to_review};
pub use rules::{RuleResolver, Rules, self_subject_rules_review};
