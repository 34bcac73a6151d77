//! The servers that a kubelet talks to. All of them write to the journal.

pub mod cri;
pub mod csi;
pub mod exclusive;
pub mod grpc;
pub mod pod_ports;
pub mod scripted;
mod wire;
