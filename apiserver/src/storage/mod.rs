//! The etcd v3 client, the key layout and the stored encoding.
//!
//! Values are written as JSON of the storage version; upstream's protobuf is also read. This layer knows no kind's rules.

pub mod codec;
pub mod compact;
pub mod endpoints;
pub mod etcd;
pub(crate) mod identity;
pub mod keys;
pub mod leases;

pub use etcd::{Etcd, StoreError, Written};
