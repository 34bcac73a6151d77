//! Earlier paths and signatures of public items, kept for code outside this crate. The kubelet itself uses none of them.

#![expect(deprecated, reason = "earlier items refer to each other")]

mod methods;
mod moved;
mod payloads;
mod string_errors;
mod topology;
mod wrappers;

pub use moved::*;
pub use wrappers::*;
