//! Access to the machine that needs no settings: its facts, files, sockets and programs.

pub mod checkpoint;
mod cpu_packing;
pub mod directories;
pub mod machine;
pub(crate) mod numa;
pub mod program;
pub mod resolver;
pub mod socket;
pub(crate) mod thermal;
pub mod topology;
