//! The resource metrics API, `metrics.k8s.io`, for `kubectl top` and autoscalers.
//!
//! `scrape` reads each kubelet, `samples` parses the response, `usage` computes rates, and `api` serves them as the objects
//! of `render`. Every instance scrapes all nodes; `endpoints` keeps the Service pointed at the instances that respond.

mod api;
mod endpoints;
pub mod flags;
mod limits;
mod render;
mod route;
pub mod run;
mod samples;
mod scrape;
mod usage;

const USER_AGENT: &str = concat!("keelson-metrics/", env!("CARGO_PKG_VERSION"));
