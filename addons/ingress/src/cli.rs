//! The command line: the proxy's flags, or a subcommand.

use std::net::SocketAddr;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use keelson_base::runtime;

use crate::check::Check;
use crate::flags::{ControllerFlags, Flags};
use crate::webhook::Webhook;

/// Routes HTTP and HTTPS requests to Services, as described by Ingresses.
#[derive(Parser)]
#[command(name = crate::program::COMPONENT, version = keelson_base::version::FULL,
    args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    webhook: Webhook,
    /// Metrics address of a separate controller, whose work queue series are then served at --metrics-port too.
    #[arg(long)]
    work_queue_metrics_from: Option<SocketAddr>,
}

#[derive(Subcommand)]
enum Command {
    /// Reports what would be ignored or blocked in any cluster's Ingresses. Exits with 1 if a site may break or open.
    Check(Check),
    /// Runs the controller without a proxy. The elected one writes status and events and distributes certificates.
    Controller(ControllerFlags),
}

/// The whole program, with the arguments of the process.
pub fn run_command_line() -> ExitCode {
    let arguments = keelson_base::fatal::require_flags(Arguments::try_parse());
    match arguments.command {
        Some(Command::Check(check)) => check.run(),
        Some(Command::Controller(flags)) => {
            keelson_base::logging::init(&flags.logging);
            runtime::main(crate::program::COMPONENT, runtime::WORKERS_FEW, |shutdown| {
                crate::run::run_controller(flags, shutdown)
            })
        }
        None => {
            keelson_base::logging::init(&arguments.flags.logging);
            runtime::main(crate::program::COMPONENT, runtime::WORKERS_FEW, |shutdown| {
                crate::run::run_with(
                    arguments.flags,
                    Some(arguments.webhook),
                    arguments.work_queue_metrics_from,
                    shutdown,
                )
            })
        }
    }
}
