//! keelson-ingress: the binary.

use std::process::ExitCode;

/// Every proxied request makes several small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    keelson_ingress::run_command_line()
}
