//! The server against a real etcd, over the network: what clients send, and what they must get.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on shall fail")]

mod abridged_pods;
mod admission_config;
mod aggregated;
mod audit;
mod availability;
mod basics;
mod behaviours;
mod cluster;
mod compaction;
mod conversions;
mod crowd;
mod custom_resources;
mod definitions;
mod discovery;
mod dropped_fields;
mod election;
mod encodings;
mod encryption;
mod extension;
mod failover;
mod field_validation;
mod history;
mod hook;
mod hostile;
mod kms_plugin;
mod lost_history;
mod metrics;
mod mixed_versions;
mod operations;
mod parity;
mod patches;
mod policies;
mod program;
mod protobuf_client;
mod protobuf_kinds;
mod protobuf_subresources;
mod raw;
mod relay;
mod replicas;
mod rights;
#[path = "../../kinds/tests/kinds/samples.rs"]
mod samples;
mod security;
mod separators;
mod services;
mod stale_series;
mod takeover;
mod unchanged_spec;
mod unreadable;
mod upstream;
mod wait;
mod watch_compression;
mod webhook_endpoints;
mod webhooks;
