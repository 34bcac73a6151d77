//! The server against a real etcd, over the network: what clients send, and what they must get.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on shall fail")]

mod aggregated;
mod audit;
mod basics;
mod behaviours;
mod cluster;
mod compaction;
mod conversions;
mod crowd;
mod custom_resources;
mod definitions;
mod discovery;
mod election;
mod encodings;
mod extension;
mod failover;
mod field_validation;
mod history;
mod hook;
mod hostile;
mod layers;
mod metrics;
mod operations;
mod patches;
mod policies;
mod program;
mod protobuf_client;
mod protobuf_kinds;
mod protobuf_subresources;
mod raw;
mod replicas;
mod rights;
#[path = "../../kinds/tests/samples/mod.rs"]
mod samples;
mod services;
mod takeover;
mod webhooks;
