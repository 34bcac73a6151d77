//! The resource metrics API, `metrics.k8s.io`, for `kubectl top` and autoscalers.
//!
//! `scrape` reads each kubelet, `samples` parses the response, `usage` computes rates, and `api` serves them as the objects
//! of `render`, or their last hour from `history`.
//! Every instance scrapes all nodes; `endpoints` keeps the Service pointed at the instances that respond.

pub mod run;

mod api;
mod endpoints;

mod history;
mod render;
mod route;
mod scrape;

mod usage;

mod samples;

pub mod flags;
mod limits;
mod user_agent;
