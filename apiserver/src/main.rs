//! kube-apiserver.

use std::process::ExitCode;

use clap::Parser;
use kube_apiserver::options::{Options, normalized};

#[global_allocator]
static ALLOCATOR: keelson_allocator::Allocator = keelson_allocator::Allocator;

fn main() -> ExitCode {
    keelson_allocator::release_promptly();
    keelson_allocator::release_unused_memory();
    let options =
        keelson_base::fatal::require_flags(Options::try_parse_from(normalized(std::env::args_os())));
    keelson_base::logging::init(&options.logging);
    let workers = std::thread::available_parallelism().map_or(2, |count| count.get().clamp(2, 16));
    keelson_base::runtime::main("kube-apiserver", workers, |shutdown| {
        kube_apiserver::run::run(options, shutdown)
    })
}
