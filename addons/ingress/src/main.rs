//! keelson-ingress: the binary.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::logging;
use keelson_ingress::Flags;

/// Every proxied request makes several small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let flags = Flags::parse();
    logging::init(&flags.logging);
    keelson_ingress::main(flags)
}
