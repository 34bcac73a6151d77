//! Accepts what upstream's parser does: a subcommand's flags before its name, and empty lists.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Upstream's flags for lists, where an empty value means the default. Our own are left out: a default can be all nodes.
const LISTS: [&str; 8] = [
    "--apiserver-cert-extra-sans",
    "--component-configs",
    "--discovery-token-ca-cert-hash",
    "--groups",
    "--ignore-preflight-errors",
    "--org",
    "--skip-phases",
    "--usages",
];

/// Drops those flags where their value is empty, as a template leaves it.
pub(super) fn without_empty_lists(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let is_list = |flag: Option<&str>| flag.is_some_and(|flag| LISTS.contains(&flag));
    let mut kept = Vec::<OsString>::new();
    for word in words {
        if word.is_empty() && is_list(kept.last().and_then(|flag| flag.to_str())) {
            kept.pop();
        } else if !is_list(word.to_str().and_then(|text| text.strip_suffix('='))) {
            kept.push(word);
        }
    }
    kept
}

/// Moves the flags that precede a required subcommand behind it. The first word is the program.
pub(super) fn reorder(root: &Command, words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter().peekable();
    let (mut ordered, mut moved) = (Vec::from_iter(words.next()), Vec::new());
    let mut command = root;
    while command.is_subcommand_required_set()
        && let Some(text) = words.peek().map(|word| word.to_string_lossy().into_owned())
    {
        let flag = text.split('=').next().unwrap_or_default();
        let is_own = command
            .get_arguments()
            .any(|arg| !arg.is_global_set() && is_named(arg, flag));
        if let Some(subcommand) = command.find_subcommand(&text) {
            command = subcommand;
            ordered.extend(words.next());
        } else if text.starts_with('-')
            && !is_own
            && !["--", "-h", "--help", "-V", "--version"].contains(&flag)
        {
            moved.extend(words.next());
            if takes_value(root, &text) {
                moved.extend(words.next());
            }
        } else {
            break;
        }
    }
    ordered.into_iter().chain(moved).chain(words).collect()
}

fn is_named(arg: &Arg, flag: &str) -> bool {
    arg.get_long()
        .is_some_and(|long| flag.strip_prefix("--") == Some(long))
        || arg.get_short().is_some_and(|short| flag == format!("-{short}"))
}

/// Whether some command takes the next word as this flag's value.
fn takes_value(command: &Command, flag: &str) -> bool {
    let has_value = |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    command
        .get_arguments()
        .any(|arg| is_named(arg, flag) && has_value(arg))
        || command
            .get_subcommands()
            .any(|subcommand| takes_value(subcommand, flag))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn accepts_empty_lists() {
        for line in [
            "kubeadm init --apiserver-cert-extra-sans= --skip-phases  --dry-run",
            "kubeadm reset --skip-phases=",
            "kubeadm config print init-defaults --component-configs=",
        ] {
            let words = without_empty_lists(line.split(' ').map(OsString::from));
            let parsed = format!("{:?}", Cli::try_parse_from(words).unwrap());
            assert!(!parsed.contains(r#"[""]"#), "{parsed}");
        }
    }

    #[test]
    fn accepts_flags_before_their_subcommand() {
        for (line, expected) in [
            (
                "--kubeconfig config token create --ttl 0",
                "token create --kubeconfig config --ttl 0",
            ),
            (
                "token --dry-run --kubeconfig=a delete b",
                "token delete --dry-run --kubeconfig=a b",
            ),
            (
                "-v 5 certs -ojson check-expiration",
                "certs check-expiration -v 5 -ojson",
            ),
            (
                "config --kubeconfig a print reset-defaults",
                "config print reset-defaults --kubeconfig a",
            ),
            ("init --config a phase certs", "init --config a phase certs"),
        ] {
            let words = ["kubeadm"].into_iter().chain(line.split(' ')).map(OsString::from);
            let ordered = reorder(&Cli::command(), words);
            assert_eq!(
                ordered[1..],
                Vec::from_iter(expected.split(' ').map(OsString::from))[..]
            );
            assert!(Cli::try_parse_from(ordered).is_ok(), "{line}");
        }
    }
}
