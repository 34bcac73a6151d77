//! The entry point of keelson-local-storage.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, runtime};
use keelson_local_storage::flags::Flags;

pub(crate) fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    runtime::main("keelson-local-storage", runtime::WORKERS_FEW, |shutdown| {
        keelson_local_storage::run::run(flags, shutdown)
    })
}
