//! Validates the logging flags.

use keelson_base::logging::Output;

use super::{ConfigError, refuse};
use crate::flags::Flags;

/// What is logged, how, and where to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logging {
    pub level: &'static str,
    pub json: bool,
    pub outputs: Vec<Output>,
}

impl TryFrom<&Flags> for Logging {
    type Error = ConfigError;

    fn try_from(flags: &Flags) -> Result<Self, ConfigError> {
        let level = match flags.log_level.as_str() {
            "debug" => "debug",
            "" | "info" => "info",
            "warn" => "warn",
            "error" | "dpanic" | "panic" | "fatal" => "error",
            other => {
                let what = "must be debug, info, warn, error, panic or fatal";
                return refuse("log-level", other, what);
            }
        };
        let json = match flags.log_format.as_str() {
            "" | "console" => false,
            "json" => true,
            other => return refuse("log-format", other, "must be console or json"),
        };
        let mut outputs = Vec::new();
        for output in flags.log_outputs.split(',').filter(|output| !output.is_empty()) {
            outputs.push(match output {
                // The journal takes what is written to standard error.
                "default" | "stderr" | "systemd/journal" => Output::Stderr,
                "stdout" => Output::Stdout,
                file => Output::File(file.into()),
            });
        }
        outputs.dedup();
        Ok(Self { level, json, outputs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_levels_formats_and_outputs_match_etcd() {
        let logging = |line: &str| {
            let arguments = std::iter::once("kube-store").chain(line.split_whitespace());
            let (cli, _) = crate::flags::parse_command_line(arguments.map(str::to_owned)).unwrap();
            Logging::try_from(&cli.flags)
        };
        let plain = logging("").unwrap();
        assert_eq!(
            (plain.level, plain.json, plain.outputs),
            ("info", false, vec![Output::Stderr])
        );
        let set = logging("--log-level=fatal --log-format=json --log-outputs=stdout,/l,stderr").unwrap();
        let places = vec![Output::Stdout, Output::File("/l".into()), Output::Stderr];
        assert_eq!((set.level, set.json, set.outputs), ("error", true, places));
        assert!(logging("--log-level=loud").is_err() && logging("--log-format=xml").is_err());
    }
}
