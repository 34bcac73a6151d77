//! keelson-network: the binary.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, runtime};
use keelson_network::flags::CommandLine;

pub(crate) fn main() -> ExitCode {
    let command = keelson_base::fatal::require_flags(CommandLine::try_parse());
    logging::init(&command.flags.logging);
    runtime::main("keelson-network", runtime::WORKERS_FEW, |shutdown| {
        keelson_network::run::run_command(command, shutdown)
    })
}
