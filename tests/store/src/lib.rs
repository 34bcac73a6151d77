//! Store members as real processes: starting them, injecting faults and checking the results.
//!
//! Recorded histories go through the simulation's checkers (`keelson_store_sim::linear` and `watching`), so real and
//! simulated members are held to the same rules.

pub mod certificates;
pub mod cluster;
pub mod decode;
pub mod disk;
pub mod judge;
pub mod network;
pub mod programs;
pub mod record;
pub mod requests;
pub mod traffic;
