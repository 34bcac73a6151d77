//! The entry point of keelson-metrics.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, runtime};
use keelson_metrics::flags::Flags;

pub(crate) fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    runtime::main("keelson-metrics", runtime::WORKERS_FEW, |shutdown| {
        keelson_metrics::run::run(flags, shutdown)
    })
}
