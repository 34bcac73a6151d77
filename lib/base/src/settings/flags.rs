//! Command-line flags that are not implemented. They are accepted so that upstream's command lines work unchanged.

use std::marker::PhantomData;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use super::{FeatureGates, Flag, Gate, switch, valued};

const LOGS: &str = "logs are written unbuffered to standard error";
const METRICS: &str = "all metrics are always exposed";
const VERSIONS: &str = "version emulation is not implemented";
const RATE: &str = "API requests are limited by concurrency, not by rate";
const PROFILES: &str = "profiling endpoints are not served";
const GATES_FLAG: &str = "feature-gates";

/// Flags that all upstream components have.
pub const COMMON: &[Flag] = &[
    valued("log-flush-frequency", LOGS),
    valued("log-json-info-buffer-size", LOGS),
    switch("log-json-split-stream", LOGS).harmless(&["false"]),
    valued("log-text-info-buffer-size", LOGS),
    switch("log-text-split-stream", LOGS).harmless(&["false"]),
    valued("vmodule", "use RUST_LOG to set log levels per module"),
    valued("allow-metric-labels", METRICS),
    valued("allow-metric-labels-manifest", METRICS),
    valued("disabled-metrics", METRICS),
    valued("show-hidden-metrics-for-version", METRICS),
    valued("emulated-version", VERSIONS),
    valued("min-compatibility-version", VERSIONS),
    valued("feature-gates", "this program has no switchable features"),
    valued("kube-api-qps", RATE),
    valued("kube-api-burst", RATE),
    valued("kube-api-content-type", "API requests always use JSON").harmless(&["application/json"]),
    switch("profiling", PROFILES).harmless(&["false"]),
    switch("contention-profiling", PROFILES).harmless(&["false"]),
];

/// The unimplemented flags and the feature gates of one program.
pub trait Table: Clone + std::fmt::Debug + Send + Sync + 'static {
    /// Grouped, because programs share some.
    const FLAGS: &'static [&'static [Flag]];
    /// Flags of the shared groups that this program implements itself or does not have.
    const EXCLUDED: &'static [&'static str] = &[];
    /// The gates that the program reads through [`Unused::gates`].
    const GATES: &'static [Gate] = &[];
}

fn all<T: Table>() -> impl Iterator<Item = &'static Flag> {
    T::FLAGS
        .iter()
        .copied()
        .flatten()
        .filter(|flag| !T::EXCLUDED.contains(&flag.name))
}

/// The flags of a [`Table`] that were given. Flatten it into the program's flags.
#[derive(Clone, Debug)]
pub struct Unused<T> {
    warnings: Vec<String>,
    gates: FeatureGates,
    _table: PhantomData<T>,
}

impl<T: Table> Unused<T> {
    /// One line for each flag or gate that was given and has no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Logs the warnings. Call it once logging is set up.
    pub fn warn(&self) {
        super::log(&self.warnings);
    }

    /// The values of `--feature-gates`.
    pub fn gates(&self) -> &FeatureGates {
        &self.gates
    }
}

fn help<T: Table>(flag: &Flag) -> String {
    if flag.name != GATES_FLAG || T::GATES.is_empty() {
        return flag.help();
    }
    let gates: Vec<String> = T::GATES
        .iter()
        .map(|gate| format!("{} (default {})", gate.name, gate.default))
        .collect();
    format!(
        "NAME=true|false pairs. Only these gates have an effect: {}",
        gates.join(", ")
    )
}

impl<T: Table> Args for Unused<T> {
    fn augment_args(command: Command) -> Command {
        all::<T>().fold(command, |command, flag| {
            let arg = Arg::new(flag.name)
                .long(flag.name)
                .action(ArgAction::Append)
                .value_name("VALUE")
                .help(help::<T>(flag))
                .help_heading("Upstream compatibility");
            command.arg(match flag.is_switch {
                true => arg
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_missing_value("true"),
                false => arg.allow_negative_numbers(true),
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<T: Table> FromArgMatches for Unused<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (mut warnings, mut gates) = (Vec::new(), FeatureGates::default());
        for flag in all::<T>() {
            for value in matches.get_many::<String>(flag.name).into_iter().flatten() {
                if flag.name == GATES_FLAG {
                    gates.merge(&value.parse().map_err(invalid)?);
                } else {
                    warnings.extend(flag.check(&format!("--{}", flag.name), value).map_err(invalid)?);
                }
            }
        }
        warnings.dedup();
        warnings.extend(gates.warnings(T::GATES));
        Ok(Self {
            warnings,
            gates,
            _table: PhantomData,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn invalid(error: impl std::fmt::Display) -> clap::Error {
    clap::Error::raw(ErrorKind::InvalidValue, error)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Clone, Debug)]
    struct Own;

    impl Table for Own {
        const FLAGS: &'static [&'static [Flag]] = &[
            COMMON,
            &[
                switch("old", "it is old").harmless(&["false"]),
                valued("deny", "not enforced").refused(),
            ],
        ];
        const GATES: &'static [Gate] = &[Gate {
            name: "A",
            default: false,
        }];
    }

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Program {
        #[command(flatten)]
        unused: Unused<Own>,
    }

    fn parse(line: &str) -> Result<Unused<Own>, clap::Error> {
        Program::try_parse_from(std::iter::once("program").chain(line.split_whitespace()))
            .map(|program| program.unused)
    }

    #[test]
    fn warns_of_flags_without_effect() {
        assert!(parse("").unwrap().warnings().is_empty());
        assert!(
            parse("--old=false --profiling=false")
                .unwrap()
                .warnings()
                .is_empty()
        );
        let unused = parse("--old --kube-api-qps=5 --vmodule a=1").unwrap();
        let flags: Vec<&str> = unused
            .warnings()
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(flags, ["--vmodule", "--kube-api-qps", "--old"]);
    }

    #[test]
    fn rejects_unknown_and_refused_flags() {
        assert!(parse("--unknown").is_err());
        let error = parse("--deny=x").unwrap_err().to_string();
        assert!(error.contains("--deny is not supported: not enforced"), "{error}");
    }

    #[test]
    fn merges_repeated_feature_gates() {
        let unused = parse("--feature-gates=A=true --feature-gates=B=true").unwrap();
        assert!(unused.gates().enabled(Own::GATES[0]));
        assert_eq!(unused.warnings().len(), 1);
    }
}
