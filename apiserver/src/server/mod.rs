//! The HTTP layer: connections, routing and health endpoints.

pub mod coalescing;
pub mod connection;
mod departure;
pub mod health;
mod invalid_objects;
pub mod routing;
pub mod sending;
mod stale_series;
pub mod zpages;

use std::sync::Arc;

use keelson_base::health::Checks;

use crate::controllers::bootstrap::Done;
use crate::filters::Filters;
use crate::handlers::Api;
pub use crate::handlers::RequestOptions;

/// The state of the HTTP layer.
pub struct Server {
    pub filters: Filters,
    pub api: Arc<Api>,
    pub bootstrapped: Done,
    pub checks: Checks,
    pub zpages: zpages::ZPages,
    pub strict_transport_security: Option<http::HeaderValue>,
    /// `--aggregator-reject-forwarding-redirect`.
    pub reject_forwarded_redirects: bool,
}
