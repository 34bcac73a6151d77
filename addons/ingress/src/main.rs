//! keelson-ingress: the binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: keelson_allocator::Allocator = keelson_allocator::Allocator;

fn main() -> ExitCode {
    keelson_allocator::release_unused_memory();
    keelson_ingress::run_command_line()
}
