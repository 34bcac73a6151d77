//! kubelet: the binary.

use clap::Parser;
use keelson_base::fatal::{Cause, Code};
use kubelet::{
    run,
    settings::{Config, flags::Flags},
};
use std::process::ExitCode;

fn main() -> ExitCode {
    let flags = keelson_base::fatal::require_flags(Flags::try_parse());
    keelson_base::logging::init(&flags.logging);
    flags.unimplemented.warn();
    let checked = Config::try_from(&flags)
        .map_err(|error| anyhow::anyhow!("{error}"))
        .and_then(|config| run::check_reservations(&config).map(|()| config));
    let config = match checked {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(%error, "invalid configuration");
            Cause::new(Code::InvalidSettings, &error.to_string()).report();
            return ExitCode::FAILURE;
        }
    };
    if keelson_base::settings::is_check_only() {
        run::warn_about_crossed_thresholds(&config);
        return ExitCode::SUCCESS;
    }
    keelson_base::runtime::main("kubelet", keelson_base::runtime::WORKERS_FEW, |shutdown| {
        run::run(config, shutdown)
    })
}
