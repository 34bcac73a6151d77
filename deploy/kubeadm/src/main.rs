//! kubeadm: the binary.

use clap::Parser;

pub(crate) fn main() -> std::process::ExitCode {
    kubeadm::cli::run(kubeadm::cli::Cli::parse())
}
