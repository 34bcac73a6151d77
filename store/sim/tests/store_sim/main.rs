//! Tests of members on simulated disks, networks and clocks.

mod full_disk;
mod simulation;
mod streams;
mod takeover;
