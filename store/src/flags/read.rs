//! Flag precedence, as in etcd: the command line overrides the environment, and a config file replaces both. With a
//! subcommand, the command line overrides the file.

use std::iter::once;

use clap::Parser;
use keelson_base::settings::Flag;

use super::names::Names;
use super::table::unimplemented;
use super::{CommandLine, FlagError, environment, file};

/// What was read and changes nothing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PassedOver {
    /// Flags of etcd that have no meaning here.
    pub flags: Vec<String>,
    /// Variables that would be etcd's and are no flag's.
    pub variables: Vec<String>,
    /// Keys of the config file that are no flag's.
    pub keys: Vec<String>,
}

impl PassedOver {
    /// Tells of it in the log.
    pub fn warn(&self) {
        if !self.flags.is_empty() {
            let flags = self.flags.join(" ");
            tracing::warn!(flags, "these etcd flags have no effect");
        }
        if !self.variables.is_empty() {
            let variables = self.variables.join(" ");
            tracing::warn!(variables, "unrecognized environment variables");
        }
        if !self.keys.is_empty() {
            let keys = self.keys.join(" ");
            tracing::warn!(keys, "ignoring unknown keys in the config file");
        }
    }
}

/// Reads the command line, and what goes with it: the process's environment or a config file.
pub(crate) fn parse_command_line(
    arguments: impl Iterator<Item = String>,
) -> Result<(CommandLine, PassedOver), FlagError> {
    let (all, passed_over) = merge_sources(arguments, process_variables())?;
    Ok((CommandLine::try_parse_from(all)?, passed_over))
}

pub(crate) fn process_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(variable, value)| variable.into_string().ok().zip(value.into_string().ok()))
}

/// The arguments that the command line stands for together with the environment or the config file.
pub(crate) fn merge_sources(
    mut arguments: impl Iterator<Item = String>,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<(Vec<String>, PassedOver), FlagError> {
    let program = arguments.next().unwrap_or_default();
    let (line, ignored) = normalize(arguments)?;
    let asked = CommandLine::try_parse_from(once(&program).chain(&line))?;
    let mut passed_over = PassedOver::default();
    if asked.flags.version {
        return Ok((once(program).chain(line).collect(), passed_over));
    }
    let names = Names::new();
    let mut variables = environment::of_etcd(variables);
    let named = variables.remove(environment::CONFIG_FILE).map(Into::into);
    let file = asked.flags.config_file.or(named);
    let mut all = match &file {
        Some(path) => file::arguments(path, &names, &mut passed_over)?,
        None => environment::arguments(variables, &names, &mut passed_over)?,
    };
    if file.is_none() || asked.command.is_some() {
        all.extend(line);
        passed_over.flags.extend(ignored);
    }
    Ok((once(program).chain(all).collect(), passed_over))
}

/// clap's refusal of some arguments, shown as one line.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))]
pub(super) struct Unreadable(clap::Error);

pub(super) fn check(arguments: &[String]) -> Result<(), Unreadable> {
    let arguments = arguments.iter().map(String::as_str);
    let read = CommandLine::try_parse_from(once("kube-store").chain(arguments));
    read.map(drop).map_err(Unreadable)
}

/// Arguments that clap reads, and names of those left out.
type Normalized = (Vec<String>, Vec<String>);

/// Go's flags may have one dash; those that are not ours are taken out.
pub(super) fn normalize(arguments: impl Iterator<Item = String>) -> Result<Normalized, FlagError> {
    let (mut kept, mut ignored) = (Vec::new(), Vec::new());
    let mut arguments = arguments.peekable();
    while let Some(argument) = arguments.next() {
        let bare = argument.trim_start_matches('-');
        // A number below zero is a value.
        if bare.len() == argument.len() || !bare.starts_with(|first: char| first.is_ascii_alphabetic()) {
            kept.push(argument);
            continue;
        }
        let (name, value) = bare
            .split_once('=')
            .map_or((bare, None), |(name, value)| (name, Some(value)));
        let Some(flag) = unimplemented(name) else {
            kept.push(if name.len() > 1 {
                format!("--{bare}")
            } else {
                argument
            });
            continue;
        };
        ignored.push(name.to_owned());
        let separate = value.is_none();
        let next = arguments.next_if(|next| separate && !next.starts_with('-'));
        refuse(
            flag,
            &next.unwrap_or_else(|| value.unwrap_or_default().to_owned()),
        )?;
    }
    Ok((kept, ignored))
}

/// Fails for a value that cannot safely be ignored.
fn refuse(flag: &Flag, value: &str) -> Result<(), FlagError> {
    if value.is_empty() || flag.check(flag.name(), value).is_ok() {
        return Ok(());
    }
    Err(FlagError::Refused {
        name: flag.name(),
        value: value.to_owned(),
        instead: flag.reason(),
    })
}
