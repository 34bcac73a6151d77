//! Structured logs to standard error, with upstream's flags, or where a program says.

use std::fs::File;
use std::path::PathBuf;

use clap::Args;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};

use crate::log_lines::Followed;

/// The flags of logging, flattened into each binary's own.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Log verbosity: 0 for warnings and information, 4 for debug, 6 or more for trace.
    #[arg(short = 'v', long = "v", default_value_t = 0)]
    pub verbosity: u8,
    /// Format of log lines: text or json.
    #[arg(long = "logging-format", default_value = "text", value_parser = ["text", "json"])]
    pub format: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            verbosity: 0,
            format: "text".to_owned(),
        }
    }
}

/// Starts logging; `RUST_LOG` overrides the verbosity. A second call in one process changes nothing.
pub fn init(options: &Options) {
    start(
        directives(options.verbosity),
        options.format == "json",
        std::io::stderr,
    );
}

/// Where log lines may go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Stderr,
    Stdout,
    /// Appended to.
    File(PathBuf),
}

/// Starts logging from a level on (`error`, `warn`, `info`, `debug`), to all of these places; `RUST_LOG` overrides the
/// level.
pub fn init_to(level: &str, json: bool, outputs: &[Output]) -> std::io::Result<()> {
    let mut writer: Option<BoxMakeWriter> = None;
    for output in outputs {
        let next = match output {
            Output::Stderr => BoxMakeWriter::new(std::io::stderr),
            Output::Stdout => BoxMakeWriter::new(std::io::stdout),
            Output::File(path) => BoxMakeWriter::new(std::sync::Mutex::new(
                File::options().create(true).append(true).open(path)?,
            )),
        };
        writer = Some(match writer {
            None => next,
            Some(others) => BoxMakeWriter::new(others.and(next)),
        });
    }
    let writer = writer.unwrap_or_else(|| BoxMakeWriter::new(std::io::stderr));
    match level {
        "info" => start(directives(0), json, writer),
        "debug" => start(directives(4), json, writer),
        // Libraries have nothing to say that this program does not.
        level => start(level, json, writer),
    }
    Ok(())
}

fn start<W>(directives: &str, json: bool, writer: W)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(directives));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Followed(writer))
        .with_ansi(false);
    let started = if json {
        builder.json().try_init()
    } else {
        builder.try_init()
    };
    if started.is_err() {
        tracing::debug!("logging is already initialized");
    }
}

/// Libraries stay at warnings until one asks for very much.
fn directives(verbosity: u8) -> &'static str {
    match verbosity {
        // The TLS libraries warn once per connection, which would let any client fill the log.
        0..=3 => {
            "info,hyper=warn,h2=warn,tower=warn,kube_client=warn,kube_client::client::tls=error,kube_runtime=error,\
             rustls=error,sled=warn,raft=warn,hickory=warn"
        }
        4..=5 => "debug,hyper=info,h2=info,tower=info,rustls=info,sled=info",
        _ => "trace,h2=info",
    }
}
