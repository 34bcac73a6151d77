//! Runs transcripts against real programs.
//!
//! A scenario is a transcript of what a person types and sees (see `tests/scenarios`); it is
//! run against a real cluster by the real kubectl. See `transcript` for its form.

pub mod transcript;
