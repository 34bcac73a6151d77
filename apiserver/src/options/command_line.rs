//! The command line as it was given: Go's spellings, which flags were set, and their text for `/flagz`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches};

use super::Options;

/// Rewrites what Go's flag parser accepts and clap does not: underscores in names, booleans such as `False` or `1`,
/// and an empty value, which unsets a flag that has no default.
pub fn normalized(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let command = Options::command();
    let mut normal: Vec<OsString> = Vec::new();
    for argument in arguments {
        let Some((name, value)) = argument
            .to_str()
            .and_then(|text| text.strip_prefix("--")?.split_once('='))
        else {
            normal.push(argument);
            continue;
        };
        let name = name.replace('_', "-");
        let flag = command
            .get_arguments()
            .find(|flag| flag.get_long() == Some(&name));
        let is_switch = flag
            .and_then(|flag| flag.get_num_args())
            .is_some_and(|count| count.min_values() == 0);
        let prefix = format!("--{name}=");
        let value = match value {
            "1" | "t" | "T" | "True" | "TRUE" if is_switch => "true",
            "0" | "f" | "F" | "False" | "FALSE" if is_switch => "false",
            "" if flag.is_some_and(|flag| flag.get_default_values().is_empty()) => {
                // An empty value adds nothing to a list, and overrides an earlier single value.
                if flag.is_some_and(|flag| matches!(flag.get_action(), clap::ArgAction::Set)) {
                    normal.retain(|earlier| !earlier.as_encoded_bytes().starts_with(prefix.as_bytes()));
                }
                continue;
            }
            value => value,
        };
        normal.push(format!("{prefix}{value}").into());
    }
    normal
}

/// The parser's view of all flags.
#[derive(Clone, Debug)]
pub struct Given(ArgMatches);

impl Given {
    /// Whether the flag behind a field was on the command line.
    pub fn contains(&self, field: &str) -> bool {
        self.0.value_source(field) == Some(ValueSource::CommandLine)
    }

    /// Every flag with its given or default value.
    pub fn values(&self) -> BTreeMap<String, String> {
        let command = Options::command();
        let flags = command.get_arguments().filter_map(|flag| {
            let values = self
                .0
                .try_get_raw(flag.get_id().as_str())
                .ok()?
                .into_iter()
                .flatten();
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            Some((flag.get_long()?.to_owned(), values.join(",")))
        });
        flags.collect()
    }
}

impl Args for Given {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn accepts_go_spellings() {
        let line = "x --etcd_servers=http://a_b --anonymous-auth=False --audit-log-path=/a \
            --audit-log-path= --secure-port=1";
        let options = Options::try_parse_from(normalized(line.split(' ').map(OsString::from))).unwrap();
        assert_eq!(options.given.values()["etcd-servers"], "http://a_b");
        assert!(!options.authn.anonymous_auth && options.audit.audit_log_path.is_none());
        assert!(options.given.contains("anonymous_auth") && !options.given.contains("authorization_mode"));
    }
}
