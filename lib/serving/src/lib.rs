//! The secure port of components without an API of their own: health and metrics over TLS.
//!
//! Authentication and authorization are delegated to the API server. Client certificates are verified against the
//! cluster CA, tokens by TokenReview and requests by SubjectAccessReview. Servers with their own routes, such as the
//! kubelet, use [`Reviews`] directly.
#![warn(missing_docs)]

mod authorities;
mod flags;
mod gate;
mod limits;
mod port;
mod reviews;

pub use flags::{Flags, UNUSED};
pub use port::{Component, listen};
pub use reviews::{Lifetimes, Reviews};

pub use keelson_identity::{Attributes, UserInfo};
