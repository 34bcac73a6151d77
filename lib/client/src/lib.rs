//! What every Keelson component needs to be an ordinary API client.
//!
//! * [`connect`] — a `kube::Client` from a kubeconfig, HTTP/2 over rustls with aws-lc-rs, following certificate files.
//! * [`watch`] — the changes of a collection, across lost connections.
//! * [`informer`] — one shared, memory-lean cache per kind and process, fed by a watch.
//! * [`events`] — core/v1 Events, aggregated and counted as upstream's recorder does.
//! * [`election`] — leader election on a Lease.
//!
//! Deliberately absent: work queues and plans (`lib/controller`), and any knowledge of a particular kind.
#![warn(missing_docs)]

pub mod changes;
mod config;
pub mod connection;
pub mod correlator;
mod decoding_thread;
mod distant_times;
pub mod election;
pub mod events;
pub mod fair_queue;
mod gzip;
pub mod informer;
mod limits;
mod managed_fields;
pub mod metrics;
mod path;
pub mod projection;
pub mod recent_specs;
mod relevant_changes;
mod selection;
pub mod set_aside;
mod shared_dial;
pub mod store;
pub mod subscription;
mod token_file;
mod watch_epochs;
pub mod watch_failures;
mod watch_spreading;
pub mod watcher;

pub use connection::{
    ConnectError, Connection, Token, connect, connect_config, connect_node_program, load_config,
    load_config_at,
};
pub use events::{EventType, Recorder};
pub use informer::{Cache, Informer, Informers, Object, Progress, informer};
pub use managed_fields::without_managed_fields;
pub use path::path_segment;
pub use relevant_changes::relevant_changes_only;
pub use store::{Event, Key};
pub use subscription::Subscription;
pub use watch_failures::WatchFailures;
pub use watcher::{await_condition, watch, watch_object};

pub use k8s_openapi;
pub use kube;
