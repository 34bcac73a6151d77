//! HTTP building blocks that know no kind: request parsing, content negotiation and response bodies.

pub mod body;
pub(crate) mod gzip;
pub(crate) mod idle;
pub mod negotiate;
pub mod pretty;
pub mod query;
pub mod request_info;
pub mod rope;

pub use body::{Body, Response};
pub use query::Query;
pub use request_info::RequestInfo;
pub use rope::Rope;
