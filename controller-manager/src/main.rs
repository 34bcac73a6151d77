//! The kube-controller-manager binary: flags, logging, exit code.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::runtime::WORKERS_FEW;
use kube_controller_manager::{COMPONENT, Flags};

fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    keelson_base::logging::init(&flags.logging);
    // A plan reads the caches several times and must not see them change in between, so informers and controllers
    // share one thread. With more, a pod adopted between the two reads of `owner::candidates` would be replaced.
    keelson_base::runtime::main(COMPONENT, WORKERS_FEW, |shutdown| {
        kube_controller_manager::run(flags, shutdown)
    })
}
