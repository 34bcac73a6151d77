//! Accepts a subcommand's flags before its name, as upstream's parser does.

use std::ffi::OsString;

use clap::Command;

/// Moves the flags that precede a required subcommand behind it. The first word is the program.
pub(super) fn reorder(root: &Command, words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter().peekable();
    let (mut ordered, mut moved) = (Vec::from_iter(words.next()), Vec::new());
    let (mut command, mut may_be_value) = (root, false);
    while command.is_subcommand_required_set()
        && let Some(word) = words.peek()
    {
        let text = word.to_string_lossy();
        if let Some(subcommand) = command.find_subcommand(&*text) {
            (command, may_be_value) = (subcommand, false);
            ordered.extend(words.next());
        } else if text.starts_with('-') && !["--", "-h", "--help", "-V", "--version"].contains(&&*text) {
            may_be_value = !text.contains('=') && (text.starts_with("--") || text.len() == 2);
            moved.extend(words.next());
        } else if std::mem::take(&mut may_be_value) && !text.starts_with('-') {
            moved.extend(words.next());
        } else {
            break;
        }
    }
    ordered.into_iter().chain(moved).chain(words).collect()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn accepts_flags_before_their_subcommand() {
        for (line, expected) in [
            (
                "--kubeconfig a token create --ttl 0",
                "token create --kubeconfig a --ttl 0",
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
