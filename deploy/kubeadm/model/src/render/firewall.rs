//! Turns openings into rules, and those into the commands of each firewall.

pub mod closed;
pub mod firewalld;
pub mod ufw;

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use crate::model::firewall::ruleset::Tool;
use crate::model::firewall::{Clients, Networks, Opening, Ports, Traffic};

/// iptables takes 15 ports in a rule, and a range counts as two.
const RANGES_MAX: usize = 7;

/// A program and its arguments.
pub type Words = Vec<String>;

#[derive(Clone)]
pub enum Rule {
    /// The source, unless any will do, the protocol and the ports.
    Input(Option<IpNet>, &'static str, Vec<Ports>),
    ForwardFrom(IpNet),
    ForwardTo(IpNet),
}

/// What happens to kubeadm's rules that are no longer wanted.
#[derive(Clone, Copy, PartialEq)]
pub enum Obsolete {
    Keep,
    Remove,
}

pub fn rules(openings: &[Opening], networks: &Networks) -> Vec<Rule> {
    let (mut rules, mut inputs) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    let limited =
        |all: &[IpNet]| Vec::from_iter(all.iter().map(|one| (one.prefix_len() > 0).then_some(*one)));
    for opening in openings {
        match opening.traffic {
            Traffic::FromPods => rules.extend(networks.pods.iter().copied().map(Rule::ForwardFrom)),
            Traffic::ToPods => rules.extend(networks.pods.iter().copied().map(Rule::ForwardTo)),
            Traffic::Input(clients, protocol, ports) => {
                let sources = match clients {
                    Clients::Anyone => vec![None],
                    Clients::ApiClients => limited(&networks.api_clients),
                    Clients::Nodes => limited(&networks.nodes),
                    Clients::Pods => limited(&networks.pods),
                };
                for source in sources {
                    inputs.entry((source, protocol)).or_default().insert(ports);
                }
            }
        }
    }
    // A public port has a rule of its own, after the others. `ufw deny PORT/tcp` then replaces that rule, and
    // does not affect nodes and pods.
    for ((source, protocol), ports) in inputs.into_iter().rev() {
        let ports = Vec::from_iter(ports);
        rules.extend(
            ports
                .chunks(if source.is_some() { RANGES_MAX } else { 1 })
                .map(|chunk| Rule::Input(source, protocol, chunk.to_vec())),
        );
    }
    rules
}

fn port_list(ports: &[Ports], separator: char) -> String {
    Vec::from_iter(ports.iter().map(|range| range.render(separator))).join(",")
}

fn split(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

/// The command that puts a rule first in a chain, unless the table is for the other address family.
pub fn insertion(tool: &Tool, chain: &str, rule: &Rule) -> Option<Words> {
    let (side, network) = match rule {
        Rule::Input(source, ..) => ('s', *source),
        Rule::ForwardFrom(pods) => ('s', Some(*pods)),
        Rule::ForwardTo(pods) => ('d', Some(*pods)),
    };
    if network.is_some_and(|network| !tool.covers(network.addr().is_ipv6())) {
        return None;
    }
    let mut parts = Vec::new();
    match tool {
        Tool::Iptables(program) => {
            parts.push(format!("{program} -I {chain}"));
            parts.extend(network.map(|network| format!("-{side} {network}")));
            if let Rule::Input(_, protocol, ports) = rule {
                parts.push(format!(
                    "-p {protocol} -m multiport --dports {}",
                    port_list(ports, ':')
                ));
            }
            Some(split(&(parts.join(" ") + " -j ACCEPT")))
        }
        Tool::Nft { family, table } => {
            parts.push(format!("insert rule {family} {table} {chain}"));
            parts.extend(network.map(|network| match network {
                IpNet::V4(_) => format!("ip {side}addr {network}"),
                IpNet::V6(_) => format!("ip6 {side}addr {network}"),
            }));
            if let Rule::Input(_, protocol, ports) = rule {
                parts.push(format!("{protocol} dport {{ {} }}", port_list(ports, '-')));
            }
            Some(vec!["nft".to_owned(), parts.join(" ") + " accept"])
        }
    }
}

/// A command as it is typed into a shell.
pub fn command_line(words: &[String]) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_=/.,:".contains(character);
    let quote = |word: &String| match word.chars().all(is_plain) {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    Vec::from_iter(words.iter().map(quote)).join(" ")
}
