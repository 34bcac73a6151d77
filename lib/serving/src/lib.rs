//! The secure port of components: health, metrics and further read-only [`Routes`] over TLS.
//!
//! Authentication and authorization are delegated to the API server. Client certificates are verified against the
//! cluster CA, tokens by TokenReview and requests by SubjectAccessReview. Servers that stream, such as the
//! kubelet, use [`Reviews`] directly.
#![warn(missing_docs)]

mod authorities;
mod flags;
mod gate;
pub mod leader;
mod limits;
mod port;
mod reviews;
mod routes;

pub use flags::{Flags, UNUSED};
pub use port::{Component, listen, listen_with};
pub use reviews::{Lifetimes, Reviews};
pub use routes::{PATHS, Reply, Routes, ok_response};

pub use keelson_identity::{Attributes, UserInfo};
