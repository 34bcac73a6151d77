//! The table of what each unit needs from the host's firewall.

use self::Port::{Fixed, Flag, IfExposed, OnControlNodes};
use super::units::{self, Unit};
use crate::model::addons::optional::{self, Optional};
use crate::model::addons::{DNS, NETWORK, PROXY};
use crate::model::firewall::Clients::{self, Anyone, Nodes, Pods};
use crate::model::firewall::Need::{self, Always, Feature, Monitoring, WithPeers};
use crate::model::firewall::{Networks, Opening, Ports, Traffic};
use crate::model::settings::Settings;
use crate::model::{images, metrics_ports, orders};

const API_SERVER: &str = "API server";
const TCP: &[&str] = &["tcp"];
const UDP: &[&str] = &["udp"];
const BOTH: &[&str] = &["tcp", "udp"];

type Audience = &'static [(Clients, Need)];
const PUBLIC: Audience = &[(Anyone, Feature)];
const NODES: Audience = &[(Nodes, Feature)];
const SCRAPERS: Audience = &[(Nodes, Monitoring), (Pods, Monitoring)];

#[derive(Clone, Copy)]
enum Port {
    Fixed(u16, u16),
    /// The unit's flag, whose value may be a port, an address or URLs, and the default.
    Flag(&'static str, u16),
    /// As `Flag`, for a listener that is on loopback unless the flag names another address.
    IfExposed(&'static str, u16),
    OnControlNodes(u16),
    Kubelet,
    WireGuard,
}

/// The unit, the purpose, the port, its protocols and its clients.
#[rustfmt::skip]
const LISTENERS: &[(&str, &str, Port, &[&str], Audience)] = &[
    ("kube-apiserver", API_SERVER, Flag("secure-port", 6443), TCP, &[(Anyone, WithPeers), (Pods, Always)]),
    ("kube-store", "store", Flag("advertise-client-urls", 2379), TCP, &[(Nodes, WithPeers)]),
    ("kube-store", "store", Flag("listen-peer-urls", 2380), TCP, &[(Nodes, WithPeers)]),
    ("kube-store", "metrics", IfExposed("listen-metrics-urls", 2381), TCP, SCRAPERS),
    ("kube-controller-manager", "metrics", Flag("secure-port", 10257), TCP, SCRAPERS),
    ("kube-scheduler", "metrics", Flag("secure-port", 10259), TCP, SCRAPERS),
    ("kubelet", "kubelet", Port::Kubelet, TCP, &[(Nodes, WithPeers), (Pods, Monitoring)]),
    (units::AGENT, "image imports", OnControlNodes(images::PORT), TCP, NODES),
    (units::AGENT, "cluster upgrades", OnControlNodes(orders::PORT), TCP, NODES),
    (units::AGENT, "metrics", Fixed(10269, 10269), TCP, SCRAPERS),
    (NETWORK.unit, "VXLAN", Fixed(8472, 8472), UDP, NODES),
    // It authenticates its peers, which may be behind NAT.
    (NETWORK.unit, "WireGuard", Port::WireGuard, UDP, &[(Anyone, WithPeers)]),
    (PROXY.unit, "health", Flag("healthz-bind-address", 10256), TCP, SCRAPERS),
    (PROXY.unit, "metrics", IfExposed("metrics-bind-address", 10249), TCP, SCRAPERS),
    (DNS.unit, "cluster DNS", Flag("port", 53), BOTH, &[(Pods, Always), (Nodes, Feature)]),
    (DNS.unit, "metrics", Flag("metrics-port", 9153), TCP, SCRAPERS),
    (optional::INGRESS.unit, "ingress", Flag("http-port", 80), TCP, PUBLIC),
    (optional::INGRESS.unit, "ingress", Flag("https-port", 443), TCP, PUBLIC),
    (optional::INGRESS.unit, "Gateways", Fixed(61000, 65535), BOTH, PUBLIC),
    (optional::INGRESS.unit, "metrics", Flag("metrics-port", 10254), TCP, SCRAPERS),
    (optional::INGRESS_CONTROLLER, "metrics", Flag("metrics-port", 10270), TCP, SCRAPERS),
    (optional::METRICS.unit, "metrics API", Flag("secure-port", 10262), TCP, &[(Nodes, Feature), (Pods, Monitoring)]),
    (optional::LOCAL_STORAGE.unit, "metrics", Flag("metrics-port", 10263), TCP, SCRAPERS),
    (optional::LOGS.unit, "metrics", Flag("metrics-port", 10264), TCP, SCRAPERS),
    (optional::LOAD_BALANCER.unit, "metrics", Flag("secure-port", 10258), TCP, SCRAPERS),
    (optional::DASHBOARD.unit, "dashboard", Flag("secure-port", 10443), TCP, PUBLIC),
];

/// The openings of a node that runs those of `addons` that its role has.
pub fn of(settings: &Settings, addons: &[Optional]) -> anyhow::Result<Vec<Opening>> {
    let mut all = units::of(settings)?;
    let here = addons
        .iter()
        .filter(|addon| addon.on_workers || settings.node.control_plane);
    all.extend(here.flat_map(|addon| units::optional::units(settings, addon)));
    all.retain(|unit| !flag(unit, "bind-address").is_some_and(|ip| ip.starts_with("127.") || ip == "::1"));
    let mut openings = vec![
        Opening {
            purpose: "pod network",
            need: Always,
            traffic: Traffic::FromPods,
        },
        Opening {
            purpose: "pod network, node ports",
            need: WithPeers,
            traffic: Traffic::ToPods,
        },
    ];
    for &(name, purpose, port, protocols, audience) in LISTENERS {
        let unit = all.iter().find(|unit| unit.name == name);
        let Some(ports) = unit.and_then(|unit| port.of(unit, settings)) else {
            continue;
        };
        for &(clients, need) in audience {
            let traffic = protocols
                .iter()
                .map(|protocol| Traffic::Input(clients, protocol, ports));
            openings.extend(traffic.map(|traffic| Opening {
                purpose,
                need,
                traffic,
            }));
        }
    }
    Ok(openings)
}

/// Gives nodes their own opening to the API server, and limits the public one to the API's clients.
pub fn narrow(mut openings: Vec<Opening>, networks: &Networks) -> Vec<Opening> {
    let public = openings
        .iter()
        .enumerate()
        .find_map(|(index, one)| match one.traffic {
            Traffic::Input(Anyone, protocol, ports) if one.purpose == API_SERVER => {
                Some((index, protocol, ports))
            }
            _ => None,
        });
    if let Some((index, protocol, ports)) = public {
        let from = |clients, need| Opening {
            purpose: API_SERVER,
            need,
            traffic: Traffic::Input(clients, protocol, ports),
        };
        let clients = if networks.api_clients.is_empty() {
            Anyone
        } else {
            Clients::ApiClients
        };
        openings[index] = from(clients, Feature);
        openings.insert(index, from(Nodes, WithPeers));
    }
    openings
}

impl Port {
    /// `None` if the listener is off.
    fn of(self, unit: &Unit, settings: &Settings) -> Option<Ports> {
        let given = |name| flag(unit, name)?.rsplit(':').next()?.parse().ok();
        let port = match self {
            Fixed(first, last) => return Some(Ports(first, last)),
            Flag(name, default) => given(name).unwrap_or(default),
            IfExposed(name, default) => {
                let file = settings
                    .cluster
                    .proxy
                    .as_ref()
                    .filter(|_| unit.name == PROXY.unit);
                let field = file.and_then(|file| file["metricsBindAddress"].as_str());
                let value = field.filter(|text| !text.is_empty()).or(flag(unit, name))?;
                let address = metrics_ports::exposed(value)?;
                let has_port = address.parse::<std::net::IpAddr>().is_err();
                let port = address.rsplit(':').next().filter(|_| has_port);
                port.and_then(|text| text.parse().ok()).unwrap_or(default)
            }
            OnControlNodes(port) => settings.node.control_plane.then_some(port)?,
            Self::Kubelet => {
                let file = super::objects::node_kubelet_configuration(settings).unwrap_or_default();
                given("port")
                    .or(file["port"].to_string().parse().ok())
                    .unwrap_or(10250)
            }
            Self::WireGuard => {
                matches!(flag(unit, "encryption")?, "wireguard" | "permissive").then_some(8473)?
            }
        };
        (port != 0).then_some(Ports(port, port))
    }
}

fn flag<'a>(unit: &'a Unit, name: &str) -> Option<&'a str> {
    let prefix = format!("--{name}=");
    unit.command
        .iter()
        .rev()
        .find_map(|word| word.strip_prefix(&prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::sample;

    fn public_ports(settings: &Settings, addons: &[Optional]) -> Vec<u16> {
        let public = |opening: Opening| match opening.traffic {
            Traffic::Input(Anyone, "tcp", ports) => Some(ports.0),
            _ => None,
        };
        of(settings, addons)
            .unwrap()
            .into_iter()
            .filter_map(public)
            .collect()
    }

    #[test]
    fn public_ports_follow_the_role_the_addons_and_their_flags() {
        let mut settings = Settings {
            layout: Default::default(),
            ..sample()
        };
        settings.node.bind_port = 7443;
        assert_eq!(public_ports(&settings, &[]), [7443]);
        assert_eq!(
            public_ports(&settings, &optional::ALL),
            [7443, 80, 443, 61000, 10443]
        );
        settings.node.control_plane = false;
        let addons = serde_json::json!({"ingress": {"extraArgs": [{"name": "http-port", "value": "8080"}]}});
        settings.cluster.keelson.addons = serde_json::from_value(addons).unwrap();
        assert_eq!(public_ports(&settings, &optional::ALL), [8080, 443, 61000]);
    }

    #[test]
    fn every_reachable_tcp_port_in_the_manual_has_an_opening() {
        let settings = Settings {
            layout: Default::default(),
            ..sample()
        };
        let openings = of(&settings, &optional::ALL).unwrap();
        let manual = include_str!("../../../../../docs/reference/ports.md").lines();
        let rows = Vec::from_iter(manual.filter_map(|row| {
            let port: u16 = row.strip_prefix("| ")?.split_once(" |")?.0.parse().ok()?;
            (row.contains("| all |") || row.contains("| control |")).then_some((port, row))
        }));
        assert!(rows.len() > 20);
        for (port, row) in rows {
            let has =
                |one: &Opening| matches!(one.traffic, Traffic::Input(_, "tcp", ports) if ports.0 == port);
            assert_eq!(openings.iter().any(has), !row.contains("loopback only"), "{row}");
        }
    }
}
