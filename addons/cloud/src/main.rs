//! cloud-controller-manager: the binary.

use std::process::ExitCode;

use clap::Parser;
use cloud_controller_manager::{COMPONENT, Flags, run};
use keelson_base::{logging, runtime};

pub(crate) fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    flags.unused.warn();
    runtime::main(COMPONENT, runtime::WORKERS_FEW, |shutdown| run(flags, shutdown))
}
