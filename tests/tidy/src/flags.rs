//! The commands and flags of a built program, read from its help.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Commands that units and scripts run, and that the help does not list.
const HIDDEN: &[&str] = &["kubeadm agent", "kubeadm balancer", "kubeadm man-pages"];

/// One line for each command of `program`, and one for each flag of each command: `kubeadm init --config`.
pub fn listed(bin_dir: &Path, program: &str) -> Result<BTreeSet<String>> {
    let hidden = HIDDEN
        .iter()
        .filter(|command| command.split(' ').next() == Some(program));
    let mut commands: Vec<String> = hidden.chain([&program]).map(ToString::to_string).collect();
    let mut lines = BTreeSet::new();
    while let Some(command) = commands.pop() {
        let words: Vec<&str> = command.split(' ').collect();
        let output = Command::new(bin_dir.join(program))
            .args(&words[1..])
            .arg("--help")
            .env_clear()
            .output();
        let output = output.with_context(|| format!("run {program} in {}", bin_dir.display()))?;
        // An earlier release may lack a hidden command.
        if !output.status.success() && HIDDEN.contains(&&*command) {
            continue;
        }
        ensure!(
            output.status.success(),
            "{command} --help: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let help = String::from_utf8(output.stdout)?;
        commands.extend(subcommands(&help).map(|name| format!("{command} {name}")));
        lines.extend(flags(&help).map(|flag| format!("{command} {flag}")));
        lines.insert(command);
    }
    Ok(lines)
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let section = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let rows = section
        .take_while(|line| !line.is_empty())
        .filter(|line| !line.starts_with("   "));
    rows.filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
}

fn flags(help: &str) -> impl Iterator<Item = &str> {
    let rows = help
        .lines()
        .filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let words = rows.flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    let aliases = help
        .split("[alias: ")
        .skip(1)
        .filter(|rest| rest.starts_with('-'));
    words
        .chain(aliases)
        .filter_map(|word| word.split([',', '[', ']', '=', '.']).next())
        .filter(|flag| !["-", "-h", "--help"].contains(flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_commands_and_flags_from_help() {
        let help = "Commands:\n  init  Creates\n        more text\n  help  Prints\n\n\
                    Options:\n  -v, --v <V>  Level\n      --force[=<BOOL>]\n          --no is text [alias: \
                    --yes]\n  -h, --help\n";
        assert_eq!(Vec::from_iter(subcommands(help)), ["init"]);
        assert_eq!(Vec::from_iter(flags(help)), ["-v", "--v", "--force", "--yes"]);
    }
}
