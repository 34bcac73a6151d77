//! One executable for kubeadm and most add-ons. It runs the program under whose name it was started.
//!
//! The package installs the names as links to it, so common code is optimized once and is in memory once. The ingress
//! stays apart for its allocator, and the supervisor because it starts its own executable again.

use std::path::PathBuf;
use std::process::ExitCode;

#[path = "../../../addons/cloud/src/main.rs"]
mod cloud;
#[path = "../../../addons/dashboard/src/main.rs"]
mod dashboard;
#[path = "../../../addons/dns/src/main.rs"]
mod dns;
#[path = "../../kubeadm/src/main.rs"]
mod installer;
#[path = "../../../addons/logs/src/main.rs"]
mod logs;
#[path = "../../../addons/metrics/src/main.rs"]
mod metrics;
#[path = "../../../addons/network/src/main.rs"]
mod network;
#[path = "../../../addons/storage/src/main.rs"]
mod storage;

type Main = fn() -> ExitCode;

const PROGRAMS: [(&str, Main); 8] = [
    ("cloud-controller-manager", cloud::main),
    ("cluster-dns", dns::main),
    ("keelson-dashboard", dashboard::main),
    ("keelson-local-storage", storage::main),
    ("keelson-logs", logs::main),
    ("keelson-metrics", metrics::main),
    ("keelson-network", network::main),
    ("kubeadm", installer::main),
];

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let path = PathBuf::from(arguments.next().unwrap_or_default());
    let name = path.file_name().unwrap_or_default();
    if let Some((_, main)) = PROGRAMS.iter().find(|(program, _)| name == *program) {
        return main();
    }
    let names = PROGRAMS.map(|(program, _)| program);
    if arguments.next().is_some_and(|argument| argument == "--list") {
        println!("{}", names.join("\n"));
        return ExitCode::SUCCESS;
    }
    eprintln!(
        "{}: start this executable under one of these names: {}",
        name.display(),
        names.join(", ")
    );
    ExitCode::from(2)
}
