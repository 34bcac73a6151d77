//! Entry point of keelson-dashboard.

use std::process::ExitCode;

use clap::Parser;
use keelson_base::{logging, notify, runtime};
use keelson_dashboard::{Flags, Server};

pub(crate) fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    logging::init(&flags.logging);
    runtime::main("keelson-dashboard", runtime::WORKERS_FEW, |shutdown| async move {
        let server = Server::bind(&flags).await?;
        tracing::info!("serving the dashboard at https://{}", server.address()?);
        notify::ready();
        server.serve(shutdown).await;
        Ok(())
    })
}
