//! kube-scheduler: the binary.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::logging;
use kube_scheduler::flags::Flags;

fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    kube_scheduler::run::main(flags)
}
