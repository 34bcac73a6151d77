//! The entry point of keelson-logs.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, runtime};
use keelson_logs::flags::Flags;

pub(crate) fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    runtime::main("keelson-logs", runtime::WORKERS_FEW, |shutdown| {
        keelson_logs::run::run(flags, shutdown)
    })
}
