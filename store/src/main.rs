//! The kube-store binary.

#[global_allocator]
static ALLOCATOR: keelson_allocator::Allocator = keelson_allocator::Allocator;

fn main() -> std::process::ExitCode {
    keelson_allocator::release_unused_memory();
    kube_store::cli::main()
}
