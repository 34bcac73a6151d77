//! Decides whether the kernel's packet filter blocks a new connection, whichever program wrote the rules.
//!
//! A condition that is not understood may or may not hold. A packet counts as blocked only if no path accepts it, so a
//! host that its administrator has opened in any way is not refused.

use std::collections::BTreeMap;

use ipnet::IpNet;
use keelson_hostnet::ranges::overlap;

use super::Ports;

/// Deeper chains count as open.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Hook {
    Input,
    Forward,
}

/// The first packet of a connection. What is `None` is unknown.
#[derive(Clone, Copy)]
pub struct Packet<'a> {
    pub hook: Hook,
    pub is_ipv6: bool,
    pub protocol: &'static str,
    pub port: u16,
    pub source: Source,
    pub destination: Option<IpNet>,
    pub input: Option<&'a str>,
    pub output: Option<&'a str>,
    /// Whether it was sent to a Service's address.
    pub is_translated: bool,
}

#[derive(Clone, Copy)]
pub enum Source {
    Within(IpNet),
    Outside(IpNet),
}

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Protocol(String),
    Port(Ports),
    Source(IpNet),
    Destination(IpNet),
    /// A name, or a prefix with `*` or `+` after it.
    Input(String),
    Output(String),
    Ipv6(bool),
    /// A state or status of connection tracking, in lower case.
    State(String),
    Not(Box<Self>),
    Any(Vec<Self>),
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

#[derive(Debug)]
pub(super) struct Rule {
    pub conditions: Vec<Condition>,
    pub verdict: Verdict,
}

#[derive(Debug)]
pub(super) struct BaseChain {
    pub name: String,
    pub hook: Hook,
    pub accepts_by_default: bool,
}

/// The program that edits a table.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Tool {
    /// With the program's name, such as `ip6tables-legacy`.
    Iptables(String),
    Nft {
        family: String,
        table: String,
    },
}

#[derive(Debug)]
pub struct Table {
    pub tool: Tool,
    pub(super) base_chains: Vec<BaseChain>,
    pub(super) chains: BTreeMap<String, Vec<Rule>>,
}

/// What a chain may do to a packet, ordered from the worst for the packet.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Outcome {
    Drops,
    Returns,
    Accepts,
}

impl Tool {
    pub(crate) fn covers(&self, is_ipv6: bool) -> bool {
        match self {
            Self::Iptables(program) => program.starts_with("ip6") == is_ipv6,
            Self::Nft { family, .. } => family == "inet" || family == if is_ipv6 { "ip6" } else { "ip" },
        }
    }
}

impl Condition {
    fn holds(&self, packet: &Packet<'_>) -> Option<bool> {
        let within = |range: IpNet, own: IpNet| match range.contains(&own) {
            false if overlap(range, own) => None,
            contains => Some(contains),
        };
        let named = |pattern: &str, name: &str| match pattern.strip_suffix(['*', '+']) {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        match self {
            Self::Protocol(name) => Some(name == packet.protocol),
            Self::Port(Ports(first, last)) => Some((first..=last).contains(&&packet.port)),
            Self::Source(range) => match packet.source {
                Source::Within(own) => within(*range, own),
                Source::Outside(other) => {
                    (other.contains(range) || range.addr().is_loopback()).then_some(false)
                }
            },
            Self::Destination(range) => within(*range, packet.destination?),
            Self::Input(pattern) => Some(named(pattern, packet.input?)),
            Self::Output(pattern) => Some(named(pattern, packet.output?)),
            Self::Ipv6(is_ipv6) => Some(*is_ipv6 == packet.is_ipv6),
            Self::State(state) => Some(state == "new" || state == "dnat" && packet.is_translated),
            Self::Not(inner) => inner.holds(packet).map(|holds| !holds),
            Self::Any(all) => combine(all, packet, true),
            Self::Unknown => None,
        }
    }
}

/// Three-valued "or" if `decisive` is true, and "and" otherwise.
fn combine(conditions: &[Condition], packet: &Packet<'_>, decisive: bool) -> Option<bool> {
    let mut result = Some(!decisive);
    for condition in conditions {
        match condition.holds(packet) {
            Some(holds) if holds == decisive => return Some(decisive),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

impl Table {
    pub(super) fn new(tool: Tool) -> Self {
        Self {
            tool,
            base_chains: Vec::new(),
            chains: BTreeMap::new(),
        }
    }

    /// The firewall that has written this table, if kubeadm can configure it.
    pub fn manager(&self) -> Option<&'static str> {
        let has = |end| self.chains.keys().any(|chain| chain.ends_with(end));
        let ufw = (has("ufw-user-input") || has("ufw6-user-input")).then_some("ufw");
        ufw.or((has("INPUT_ZONES") || has("INPUT_POLICIES")).then_some("firewalld"))
    }

    /// The base chains that the packet cannot pass.
    pub fn blockers(&self, packet: &Packet<'_>) -> Vec<&str> {
        let blocks = |chain: &&BaseChain| {
            let needed = if chain.accepts_by_default {
                Outcome::Returns
            } else {
                Outcome::Accepts
            };
            chain.hook == packet.hook
                && self.tool.covers(packet.is_ipv6)
                && self.walk(&chain.name, packet, 0, &mut BTreeMap::new()) < needed
        };
        self.base_chains
            .iter()
            .filter(blocks)
            .map(|chain| chain.name.as_str())
            .collect()
    }

    /// The best that can happen to the packet in a chain. A target that is no chain, such as LOG, returns.
    fn walk<'a>(
        &'a self,
        chain: &'a str,
        packet: &Packet<'_>,
        depth: usize,
        known: &mut BTreeMap<&'a str, Outcome>,
    ) -> Outcome {
        if let Some(outcome) = known
            .get(chain)
            .copied()
            .or((depth > DEPTH_MAX).then_some(Outcome::Accepts))
        {
            return outcome;
        }
        let (mut best, mut at_end) = (Outcome::Drops, Outcome::Returns);
        for rule in self.chains.get(chain).into_iter().flatten() {
            let applies = combine(&rule.conditions, packet, false);
            let outcome = match &rule.verdict {
                _ if applies == Some(false) => continue,
                Verdict::Accept => Outcome::Accepts,
                Verdict::Drop => Outcome::Drops,
                Verdict::Return => Outcome::Returns,
                Verdict::Goto(target) => self.walk(target, packet, depth + 1, known),
                Verdict::Jump(target) => match self.walk(target, packet, depth + 1, known) {
                    Outcome::Returns => continue,
                    outcome => outcome,
                },
            };
            best = best.max(outcome);
            if applies == Some(true) {
                at_end = Outcome::Drops;
                break;
            }
        }
        known.insert(chain, best.max(at_end));
        best.max(at_end)
    }
}

#[cfg(test)]
pub(super) fn query_from_pod() -> Packet<'static> {
    Packet {
        hook: Hook::Input,
        is_ipv6: false,
        protocol: "udp",
        port: 53,
        source: Source::Within("10.244.0.0/16".parse().unwrap()),
        destination: None,
        input: Some("cni0"),
        output: None,
        is_translated: false,
    }
}

#[cfg(test)]
mod tests {
    use keelson_testkit::nests::generate;
    use serde_json::json;

    use super::super::{iptables, nftables};
    use super::*;

    /// The options of a rule that matches the packet, without its target, and nftables' name of the verdict.
    const LINKS: [(&str, &str); 4] = [
        ("-j", "jump"),
        ("-g", "goto"),
        ("-p udp -m udp --dport 53 -j", "jump"),
        (r#"! -i lo -m comment --comment "a \" -j DROP" -g"#, "goto"),
    ];

    #[test]
    fn nested_chains_count_as_open_or_give_the_last_verdict() {
        generate(20, |choices| {
            let depth = choices.depth(DEPTH_MAX);
            let drops = choices.flag();
            let last = if drops { "drop" } else { "accept" };
            let name = |level| {
                if level == 0 {
                    "INPUT".to_owned()
                } else {
                    format!("c{level}")
                }
            };
            let rule = |level, statement| {
                let chain = name(level);
                json!({"rule": {"family": "inet", "table": "t", "chain": chain, "expr": [statement]}})
            };
            let mut text = format!("-P INPUT ACCEPT\n-A {} -j {}\n", name(depth), last.to_uppercase());
            let mut items = vec![
                json!({"chain": {"family": "inet", "table": "t", "name": "INPUT", "type": "filter", "hook": "input"}}),
                rule(depth, json!({last: null})),
            ];
            for (level, (options, verdict)) in choices.levels(&LINKS, depth).into_iter().enumerate() {
                text += &format!("-A {} {options} {}\n", name(level), name(level + 1));
                items.push(rule(level, json!({verdict: {"target": name(level + 1)}})));
            }
            let listed = nftables::parse(&json!({"nftables": items})).remove(0);
            for table in [iptables::parse("iptables", &text), listed] {
                let blocks = !table.blockers(&query_from_pod()).is_empty();
                assert_eq!(blocks, drops && depth <= DEPTH_MAX, "{depth} {:?}", table.tool);
            }
        });
    }
}
