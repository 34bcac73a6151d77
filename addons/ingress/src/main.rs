//! keelson-ingress: the binary.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, runtime};
use keelson_ingress::{COMPONENT, Flags, run};

/// Every proxied request makes several small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let flags = Flags::parse();
    logging::init(&flags.logging);
    runtime::main(COMPONENT, runtime::WORKERS_FEW, |shutdown| run(flags, shutdown))
}
