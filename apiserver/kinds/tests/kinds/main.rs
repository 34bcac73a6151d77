//! Defaults, validation and updates of every kind.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod advice;
mod anything;
mod certificates;
mod conformance;
mod definitions;
mod devices;
mod gated;
mod invalid;
mod large_inputs;
mod obsolete;
mod pods;
mod samples;
mod stored_errors;
mod strategies;
mod through;
mod updates;
mod v1_37;
