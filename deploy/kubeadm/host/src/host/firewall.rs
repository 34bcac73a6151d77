//! Reads this machine's packet filter, and finds the openings that it blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use ipnet::IpNet;
use keelson_hostnet::nft::{self, Family};

use super::system;
use crate::io::process;
use crate::model::addons::optional::Optional;
use crate::model::firewall::ruleset::{Hook, Packet, Source, Table, Tool};
use crate::model::firewall::{
    Clients, Need, Networks, Opening, Permission, Traffic, default_node_network, iptables, nftables,
    parse_network, peers,
};
use crate::model::settings::Settings;
use crate::render::{firewall, openings};

const COMMAND_LIMIT: Duration = Duration::from_secs(120);
/// Stands for any port of a pod.
const DISCARD_PORT: u16 = 9;

/// Runs a firewall's program, with untranslated output.
pub fn run(words: &[impl AsRef<str>]) -> anyhow::Result<String> {
    let mut words = words.iter().map(AsRef::as_ref);
    let name = words.next().context("the command is empty")?;
    let program = process::find(name).with_context(|| format!("{name} is not installed"))?;
    let mut command = process::limited(&program, COMMAND_LIMIT);
    process::output_of(
        name,
        command.args(words).env("LC_ALL", "C").env_remove("LANGUAGE"),
    )
}

/// The problem and its remedy, if firewalld rejects all traffic whose destination another program has translated.
pub fn strict_forwarding() -> Option<&'static str> {
    const PROBLEM: &str = "firewalld's StrictForwardPorts=yes rejects traffic to Services and host ports: \
                           set it to no in /etc/firewalld/firewalld.conf, and run 'firewall-cmd --reload'";
    let settings = std::fs::read_to_string("/etc/firewalld/firewalld.conf").ok()?;
    let is_active =
        || run(&["systemctl", "is-active", "firewalld"]).is_ok_and(|state| state.trim() == "active");
    (is_strict(&settings) && is_active()).then_some(PROBLEM)
}

fn is_strict(settings: &str) -> bool {
    let mut pairs = settings.lines().filter_map(|line| line.split_once('='));
    let value = pairs.find(|(key, _)| key.trim() == "StrictForwardPorts");
    value.is_some_and(|(_, value)| {
        ["yes", "true"]
            .iter()
            .any(|on| value.trim().eq_ignore_ascii_case(on))
    })
}

pub fn networks(settings: &Settings, permission: &Permission) -> anyhow::Result<Networks> {
    let named = permission.node_networks.iter().map(|text| parse_network(text));
    let mut nodes: Vec<_> = named.collect::<Result<_, _>>().context("invalid node network")?;
    let pods: Vec<_> = settings
        .cluster
        .pod_cidr()
        .split(',')
        .map(parse_network)
        .collect::<Result<_, _>>()?;
    if nodes.is_empty() {
        let mut settings = settings.clone();
        settings.inspect_host();
        for address in [settings.node.address]
            .into_iter()
            .chain(settings.node.second_address)
        {
            // A lost address must not close the ports of its network.
            let (_, own) =
                interface_of(address).with_context(|| format!("no interface has the address {address}"))?;
            nodes.push(default_node_network(own));
        }
    }
    for text in &permission.added_node_networks {
        nodes.push(parse_network(text).context("invalid node network")?);
    }
    let api_clients = permission.api_clients.iter().map(|text| parse_network(text));
    let mut networks = Networks {
        nodes,
        pods,
        api_clients: api_clients
            .collect::<Result<_, _>>()
            .context("invalid API client")?,
        peers: peers::known(settings),
    };
    networks.admit_peers();
    Ok(networks)
}

/// Whether ufw or firewalld filters packets now.
pub fn is_on() -> anyhow::Result<bool> {
    Ok(tables()?.iter().any(|table| table.manager().is_some()))
}

fn interface_of(address: IpAddr) -> Option<(String, IpNet)> {
    system::addresses()
        .into_iter()
        .find(|(_, own)| own.addr() == address)
}

fn tables() -> anyhow::Result<Vec<Table>> {
    let list = |what: &[&str]| {
        let listing = run(&[&["nft", "--json", "--terse", "list"], what].concat())?;
        anyhow::Ok(nftables::parse(
            &serde_json::from_str(&listing).context("parse the output of nft")?,
        ))
    };
    let mut tables = Vec::new();
    for found in list(&["chains"])? {
        if let Tool::Nft { family, table } = &found.tool {
            tables.extend(list(&["table", family, table])?);
        }
    }
    for (family, ip) in [(Family::Ip, "ip"), (Family::Ip6, "ip6")] {
        // Listing a table that does not exist may create it.
        let legacy = std::fs::read_to_string(format!("/proc/self/net/{ip}_tables_names")).unwrap_or_default();
        for (backend, exists) in [
            ("nft", nft::has_table(family, "filter")?),
            ("legacy", legacy.contains("filter")),
        ] {
            let program = format!("{ip}tables-{backend}");
            // iptables cannot list a table that nft has written.
            if exists && let Ok(listing) = run(&[program.as_str(), "-w", "5", "-S"]) {
                tables.push(iptables::parse(&program, &listing));
            }
        }
    }
    Ok(tables)
}

/// A node's openings, and what blocks them.
pub struct Survey {
    pub networks: Networks,
    pub openings: Vec<Opening>,
    pub blocks: Vec<Block>,
}

pub struct Block {
    pub opening: Opening,
    /// ufw or firewalld.
    pub manager: Option<&'static str>,
    /// The node or client that is blocked, unless all are.
    pub source: Option<IpNet>,
    tool: Tool,
    chain: String,
}

impl Block {
    fn all(tables: &[Table], opening: Opening, packet: &Packet<'_>, source: Option<IpNet>) -> Vec<Self> {
        let mut blocks = Vec::new();
        for table in tables {
            blocks.extend(table.blockers(packet).into_iter().map(|chain| Self {
                opening,
                manager: table.manager(),
                source,
                tool: table.tool.clone(),
                chain: chain.to_owned(),
            }));
        }
        blocks
    }
}

/// The known senders of an opening's traffic.
fn sources(opening: Opening, networks: &Networks) -> impl Iterator<Item = IpNet> {
    let all = match opening.traffic {
        Traffic::Input(Clients::Nodes, ..) => networks.peers.iter().copied().map(IpNet::from).collect(),
        Traffic::Input(Clients::ApiClients, ..) => networks.api_clients.clone(),
        _ => Vec::new(),
    };
    all.into_iter()
}

impl Survey {
    pub fn take(settings: &Settings, addons: &[Optional], permission: &Permission) -> anyhow::Result<Self> {
        let (uplink, _) = interface_of(settings.node.address).unwrap_or_default();
        let tables = tables().context("cannot read the firewall's rules")?;
        let networks = networks(settings, permission)?;
        let openings = openings::narrow(openings::of(settings, addons)?, &networks);
        Ok(Self::new(settings, openings, networks, &tables, &uplink))
    }

    pub fn new(
        settings: &Settings,
        openings: Vec<Opening>,
        networks: Networks,
        tables: &[Table],
        uplink: &str,
    ) -> Self {
        let mut blocks = Vec::new();
        for &opening in &openings {
            for packet in networks
                .pods
                .iter()
                .filter_map(|pods| packet(settings, opening, *pods, uplink))
            {
                let general = Block::all(tables, opening, &packet, None);
                // A rule for some sources lets that packet pass, so the real ones are tried too.
                for source in sources(opening, &networks).filter(|_| general.is_empty()) {
                    if source.addr().is_ipv6() == packet.is_ipv6 {
                        let real = Packet {
                            source: Source::Within(source),
                            ..packet
                        };
                        blocks.extend(Block::all(tables, opening, &real, Some(source)));
                    }
                }
                blocks.extend(general);
            }
        }
        Self {
            networks,
            openings,
            blocks,
        }
    }

    pub fn is_blocked(&self, opening: &Opening) -> bool {
        self.blocks.iter().any(|block| block.opening == *opening)
    }

    /// `no`, `yes`, or for whom.
    pub fn verdict(&self, opening: &Opening) -> String {
        let blocks = self.blocks.iter().filter(|block| block.opening == *opening);
        let sources = BTreeSet::from_iter(blocks.map(|block| block.source));
        match (sources.first(), sources.len()) {
            (None, _) => "no".to_owned(),
            (Some(None), _) => "yes".to_owned(),
            (Some(Some(first)), 1) => format!("for {first}"),
            (Some(Some(first)), count) => format!("for {first} and {} more", count - 1),
        }
    }

    /// Whether something is blocked that is needed at least this much.
    pub fn lacks(&self, need: Need) -> bool {
        self.blocks.iter().any(|block| block.opening.need <= need)
    }

    /// For a firewall that has kubeadm's rules: whatever still blocks is an administrator's rule.
    pub fn after_opening(mut self) -> Self {
        self.blocks.iter_mut().for_each(|block| block.manager = None);
        self
    }

    /// What is blocked, and the remedy.
    pub fn describe(&self, request: &str) -> String {
        let blocked = self
            .openings
            .iter()
            .filter(|one| one.need <= Need::Feature && self.is_blocked(one));
        let rows: String = blocked
            .map(|one| format!("\n\t\t{} ({})", one.traffic, one.purpose))
            .collect();
        format!("this machine's firewall blocks:{rows}{}", self.remedy(request))
    }

    /// `request` says how to have kubeadm open ufw or firewalld.
    pub fn remedy(&self, request: &str) -> String {
        let managers = BTreeSet::from_iter(self.blocks.iter().filter_map(|block| block.manager));
        let mut text: String = managers
            .iter()
            .map(|name| format!("\n\tTo open {name}, {request}."))
            .collect();
        let mut by_chain = BTreeMap::<_, Vec<_>>::new();
        for block in self.blocks.iter().filter(|block| block.manager.is_none()) {
            by_chain
                .entry((&block.tool, &block.chain))
                .or_default()
                .push(block.opening);
        }
        if !by_chain.is_empty() {
            text += "\n\tRun these commands, and add their rules to those that are loaded at boot:";
        }
        for ((tool, chain), mut openings) in by_chain {
            openings.dedup();
            let rules = firewall::rules(&openings, &self.networks);
            let commands = rules
                .iter()
                .filter_map(|rule| firewall::insertion(tool, chain, rule));
            text.extend(commands.map(|words| format!("\n\t\t{}", firewall::command_line(&words))));
        }
        text
    }
}

/// A packet that needs the opening, in the family of `pods`. Components listen in that of the node's address.
fn packet<'a>(settings: &Settings, opening: Opening, pods: IpNet, uplink: &'a str) -> Option<Packet<'a>> {
    let (address, is_ipv6) = (settings.node.address, pods.addr().is_ipv6());
    let to_pods = Packet {
        hook: Hook::Forward,
        is_ipv6,
        protocol: "tcp",
        port: DISCARD_PORT,
        source: Source::Outside(pods),
        destination: Some(pods),
        input: Some(uplink),
        output: Some("cni0"),
        is_translated: false,
    };
    let from_pods = Packet {
        source: Source::Within(pods),
        input: to_pods.output,
        ..to_pods
    };
    match opening.traffic {
        // Another pod network has its own interfaces and ranges, and may add its own rules.
        Traffic::FromPods | Traffic::ToPods | Traffic::Input(Clients::Pods, ..)
            if settings.cluster.keelson.network.disabled =>
        {
            None
        }
        Traffic::FromPods => Some(from_pods),
        Traffic::ToPods => Some(to_pods),
        Traffic::Input(clients, protocol, ports) => (address.is_ipv6() == is_ipv6).then_some(Packet {
            hook: Hook::Input,
            protocol,
            port: ports.0,
            destination: Some(address.into()),
            output: None,
            // Pods reach DNS and the API through Services.
            is_translated: opening.need == Need::Always,
            ..if clients == Clients::Pods {
                from_pods
            } else {
                to_pods
            }
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(rules: &str) -> Survey {
        let settings = crate::testing::sample();
        let permission = Permission {
            node_networks: vec!["192.0.2.0/24".to_owned()],
            ..Permission::default()
        };
        let listing = format!("-P INPUT DROP\n-P FORWARD ACCEPT\n{rules}\n-A FORWARD -j REJECT");
        Survey::new(
            &settings,
            openings::of(&settings, &crate::model::addons::optional::ALL).unwrap(),
            networks(&settings, &permission).unwrap(),
            &[iptables::parse("iptables", &listing)],
            "eth0",
        )
    }

    #[test]
    fn printed_commands_open_everything() {
        let closed = survey("");
        assert_eq!(closed.blocks.len(), closed.openings.len());
        assert!(
            survey(&closed.remedy("").replace("\t\tiptables -I", "-A"))
                .blocks
                .is_empty()
        );
    }

    #[test]
    fn single_node_needs_only_its_pods_admitted() {
        let survey = survey("-A INPUT -s 10.244.0.0/16 -j ACCEPT\n-A FORWARD -i cni0 -j ACCEPT");
        assert!(!survey.lacks(Need::Always) && survey.lacks(Need::WithPeers));
    }

    #[test]
    fn ufw_is_offered_until_it_has_been_opened() {
        let survey = survey("-N ufw-user-input");
        assert_eq!(survey.remedy("ask"), "\n\tTo open ufw, ask.");
        assert!(survey.after_opening().remedy("ask").contains("iptables -I INPUT"));
    }

    fn system_node() -> Settings {
        Settings {
            layout: Default::default(),
            ..crate::testing::sample()
        }
    }

    fn with_peers(named: &str, peers: [&str; 2]) -> Networks {
        Networks {
            nodes: vec![named.parse().unwrap()],
            pods: vec!["10.244.0.0/16".parse().unwrap()],
            api_clients: vec!["198.51.100.0/24".parse().unwrap()],
            peers: peers.map(|peer| peer.parse().unwrap()).into(),
        }
    }

    #[test]
    fn names_the_node_that_the_rules_omit() {
        let settings = system_node();
        let networks = with_peers("192.0.2.1/32", ["192.0.2.1", "192.0.2.2"]);
        let table = iptables::parse("iptables", "-P INPUT DROP\n-A INPUT -s 192.0.2.1/32 -j ACCEPT");
        let all = openings::of(&settings, &[]).unwrap();
        let survey = Survey::new(&settings, all, networks, &[table], "eth0");
        let store = survey.openings.iter().find(|one| one.purpose == "store").unwrap();
        assert_eq!(survey.verdict(store), "for 192.0.2.2/32");
        assert!(survey.lacks(Need::WithPeers));
    }

    #[test]
    fn api_admits_its_clients_and_every_node_but_nobody_else() {
        let mut networks = with_peers("192.0.2.1/32", ["192.0.2.1", "192.0.2.2"]);
        networks.admit_peers();
        let all = openings::narrow(openings::of(&system_node(), &[]).unwrap(), &networks);
        let source = |rule: firewall::Rule| match rule {
            firewall::Rule::Input(source, "tcp", ports) if ports.iter().any(|range| range.0 == 6443) => {
                Some(source.map(|source| source.to_string()).unwrap_or_default())
            }
            _ => None,
        };
        assert_eq!(
            Vec::from_iter(firewall::rules(&all, &networks).into_iter().filter_map(source)),
            ["198.51.100.0/24", "192.0.2.2/32", "192.0.2.1/32", "10.244.0.0/16"]
        );
    }

    #[test]
    fn reads_strict_forward_ports() {
        assert!(is_strict("DefaultZone=public\nStrictForwardPorts = Yes\n"));
        assert!(!is_strict("# StrictForwardPorts=yes\nStrictForwardPorts=no\n"));
    }
}
