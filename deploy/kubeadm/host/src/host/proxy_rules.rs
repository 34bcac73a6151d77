//! The kernel's Service rules while a node changes between upstream's kube-proxy and ours.

pub mod ipvs;

use std::io::{Seek, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::io::process;

/// Both proxies use this name in nftables.
const TABLE: &str = "kube-proxy";
const RENAMED_TABLE: &str = "keelson-rollback";
const FAMILIES: [&str; 2] = ["ip", "ip6"];
/// Upstream's iptables chains. `KUBE-MARK-MASQ` stays, because other programs jump to it.
const CHAINS: [&str; 12] = [
    "KUBE-EXTERNAL-SERVICES",
    "KUBE-FORWARD",
    "KUBE-IPVS-FILTER",
    "KUBE-IPVS-OUT-FILTER",
    "KUBE-LOAD-BALANCER",
    "KUBE-NODE-PORT",
    "KUBE-NODEPORTS",
    "KUBE-POSTROUTING",
    "KUBE-PROXY-CANARY",
    "KUBE-PROXY-FIREWALL",
    "KUBE-SERVICES",
    "KUBE-SOURCE-RANGES-FIREWALL",
];
const CHAIN_PREFIXES: [&str; 5] = ["KUBE-EXT-", "KUBE-FW-", "KUBE-SEP-", "KUBE-SVC-", "KUBE-SVL-"];

fn run_script(command: &mut Command, script: &str) -> anyhow::Result<()> {
    let mut file = tempfile::tempfile().context("create a temporary file")?;
    file.write_all(script.as_bytes())?;
    file.rewind()?;
    process::output(command.stdin(file)).map(drop)
}

fn nft() -> Command {
    Command::new(process::find("nft").unwrap_or_else(|| "nft".into()))
}

fn table(family: &str) -> Option<String> {
    process::output(nft().args(["list", "table", family, TABLE])).ok()
}

fn mentions(rules: &str, address: IpAddr) -> bool {
    let address = address.to_string();
    rules
        .split([' ', '\t', '\n', ',', '/'])
        .any(|word| word == address)
}

/// Whether a proxy's nftables rules cover a cluster IP.
pub fn nftables_serves(address: IpAddr) -> bool {
    FAMILIES
        .into_iter()
        .filter_map(table)
        .any(|rules| mentions(&rules, address))
}

fn deletion(family: &str, table: &str) -> String {
    format!("add table {family} {table}\ndelete table {family} {table}\n")
}

/// Gives the proxy's tables another name, each in one transaction.
pub fn rename_tables() -> anyhow::Result<()> {
    for family in FAMILIES {
        let Some(rules) = table(family) else { continue };
        let script = deletion(family, RENAMED_TABLE)
            + &rules.replacen(TABLE, RENAMED_TABLE, 1)
            + &deletion(family, TABLE);
        run_script(nft().args(["-f", "-"]), &script).context("keep kube-proxy's rules under another name")?;
    }
    Ok(())
}

pub fn delete_renamed_tables() -> anyhow::Result<()> {
    run_script(
        nft().args(["-f", "-"]),
        &FAMILIES.map(|family| deletion(family, RENAMED_TABLE)).concat(),
    )
}

/// The programs that save and restore each kind of rules. kube-proxy's image chooses its backend itself.
fn iptables_programs() -> impl Iterator<Item = [PathBuf; 2]> {
    let names = [
        "iptables",
        "iptables-nft",
        "iptables-legacy",
        "ip6tables",
        "ip6tables-nft",
        "ip6tables-legacy",
    ];
    names.into_iter().filter_map(|name| {
        Some([
            process::find(&format!("{name}-save"))?,
            process::find(&format!("{name}-restore"))?,
        ])
    })
}

fn saved_rules(save: &Path) -> anyhow::Result<String> {
    process::output(&mut Command::new(save))
}

pub fn has_iptables() -> bool {
    iptables_programs().next().is_some()
}

/// Whether upstream's proxy serves a cluster IP in iptables or IPVS mode. The latter writes its iptables rules last.
pub fn iptables_serves(address: IpAddr) -> anyhow::Result<bool> {
    let is_in_ipvs = ipvs::service_addresses().contains(&address);
    let covers = |rule: &str| mentions(rule, address) || is_in_ipvs && rule.contains("-CLUSTER-IP ");
    for [save, _] in iptables_programs() {
        if saved_rules(&save)?
            .lines()
            .any(|rule| rule.starts_with("-A KUBE-SERVICES ") && covers(rule))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes upstream's chains and the jumps to them. Established connections keep their translation.
pub fn remove_from_iptables() -> anyhow::Result<()> {
    for [save, restore] in iptables_programs() {
        let script = removal_script(&saved_rules(&save)?);
        if !script.is_empty() {
            run_script(Command::new(restore).args(["--noflush", "--wait=30"]), &script)?;
        }
    }
    Ok(())
}

fn removal_script(saved: &str) -> String {
    let is_proxys = |chain: &&str| {
        CHAINS.contains(chain) || CHAIN_PREFIXES.iter().any(|prefix| chain.starts_with(prefix))
    };
    let mut script = String::new();
    for table in saved.split("\nCOMMIT") {
        let chains = Vec::from_iter(
            table
                .lines()
                .filter_map(|line| line.strip_prefix(':')?.split(' ').next())
                .filter(is_proxys),
        );
        let Some(header) = table
            .lines()
            .find(|line| line.starts_with('*') && !chains.is_empty())
        else {
            continue;
        };
        let is_jump = |rule: &&str| {
            rule.split(' ').next().filter(is_proxys).is_none()
                && rule
                    .rsplit_once(" -j ")
                    .is_some_and(|(_, target)| is_proxys(&target))
        };
        script += &format!("{header}\n");
        script.extend(chains.iter().map(|chain| format!(":{chain} - [0:0]\n")));
        script.extend(
            table
                .lines()
                .filter_map(|line| line.strip_prefix("-A "))
                .filter(is_jump)
                .map(|rule| format!("-D {rule}\n")),
        );
        script.extend(chains.iter().map(|chain| format!("-X {chain}\n")));
        script += "COMMIT\n";
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_proxys_chains() {
        let saved = "# Generated\n*filter\n:KUBE-FIREWALL - [0:0]\n:KUBE-ROUTER-INPUT - [0:0]\n\
            -A INPUT -j KUBE-FIREWALL\nCOMMIT\n\
            *nat\n:OUTPUT ACCEPT [0:0]\n:KUBE-MARK-MASQ - [0:0]\n:KUBE-SERVICES - [0:0]\n:KUBE-SVC-A - [0:0]\n\
            -A OUTPUT -m comment --comment \"a b\" -j KUBE-SERVICES\n-A OUTPUT -j KUBE-MARK-MASQ\n\
            -A KUBE-SERVICES -j KUBE-SVC-A\nCOMMIT\n";
        let expected = "*nat\n:KUBE-SERVICES - [0:0]\n:KUBE-SVC-A - [0:0]\n\
            -D OUTPUT -m comment --comment \"a b\" -j KUBE-SERVICES\n-X KUBE-SERVICES\n-X KUBE-SVC-A\nCOMMIT\n";
        assert_eq!(removal_script(saved), expected);
    }

    #[test]
    fn matches_whole_addresses() {
        let address = "10.96.0.1".parse().unwrap();
        assert!(mentions("-d 10.96.0.1/32", address) && !mentions("{ 10.96.0.10, 110.96.0.1 }", address));
    }
}
