//! Command-line flags.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser, ValueEnum};
use ipnet::IpNet;
use keelson_base::settings::{COMMON, Flag, Gate, Table, Unused, switch, valued};
use keelson_base::zpages;
use keelson_machinery::time::parse_std_duration;
use keelson_serving::leader::LeaderFlags;

pub const COMPONENT: &str = "cloud-controller-manager";

/// Initializes Nodes, maintains pod routes, and gives LoadBalancer Services addresses that it announces by ARP and NDP.
#[derive(Parser, Debug)]
#[command(name = COMPONENT, version = keelson_base::version::FULL)]
pub struct Flags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Address of the API server; overrides the kubeconfig's.
    #[arg(long)]
    pub master: Option<String>,
    /// Name of the node that this instance runs on. Required by the announcer.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: Option<String>,
    /// Controllers to run: '*' for all, NAME to add one, -NAME to leave one out. The names are cloud-node-controller,
    /// node-route-controller, service-lb-controller and announcer.
    #[arg(long, value_delimiter = ',', default_value = "*", allow_hyphen_values = true, value_parser = selection)]
    controllers: Vec<Selection>,
    /// Add routes to the nodes' pod CIDRs on this host. Meant for a router in front of the cluster.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false, requires_if("true", "cluster_cidr"))]
    configure_cloud_routes: bool,
    /// CIDR of all pods; comma-separated for dual stack. Routes outside it are left alone.
    #[arg(long, value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// How often to repair routes that changed outside the cluster.
    #[arg(long, default_value = "10s", value_parser = parse_std_duration)]
    pub route_reconciliation_period: Duration,
    /// Ports on which LoadBalancer Services without an address pool are served at the nodes' addresses: 'none', 'all',
    /// or ports and ranges, as in 80,8000-8999. Ports that a host uses are never taken.
    #[arg(long, default_value = "none", value_parser = port_ranges)]
    pub(crate) node_address_ports: PortRanges,
    /// Port for health and metrics over HTTPS. 0 disables it.
    #[arg(long, default_value_t = 10258)]
    pub secure_port: u16,
    #[command(flatten)]
    pub leader: LeaderFlags,
    #[command(flatten)]
    pub serving: keelson_serving::Flags,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
    #[command(flatten)]
    pub unused: Unused<Unimplemented>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Controller {
    #[value(name = "cloud-node-controller", alias = "cloud-node")]
    Node,
    #[value(name = "node-route-controller", alias = "route")]
    Route,
    #[value(name = "service-lb-controller", alias = "service")]
    Service,
    Announcer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Selection {
    All,
    With(Controller),
    Without(Controller),
}

fn selection(text: &str) -> anyhow::Result<Selection> {
    let named = |name| Controller::from_str(name, false).map_err(|_| anyhow::anyhow!("no such controller"));
    Ok(match text.strip_prefix('-') {
        Some(name) => Selection::Without(named(name)?),
        None if text == "*" => Selection::All,
        None => Selection::With(named(text)?),
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortRanges(pub Vec<RangeInclusive<u16>>);

fn port_ranges(text: &str) -> anyhow::Result<PortRanges> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last) = (
            first.trim().parse::<u16>().ok()?,
            last.trim().parse::<u16>().ok()?,
        );
        (1..=last).contains(&first).then_some(first..=last)
    };
    let ranges = match text {
        "none" => Some(Vec::new()),
        "all" => Some(Vec::from_iter(range("1-65535"))),
        list => list.split(',').map(range).collect(),
    };
    ranges
        .map(PortRanges)
        .ok_or_else(|| anyhow::anyhow!("expected none, all, or ports and ranges, as in 80,8000-8999"))
}

impl Flags {
    pub(crate) fn runs(&self, controller: Controller) -> bool {
        let has = |selection| self.controllers.contains(&selection);
        let selected =
            has(Selection::With(controller)) || has(Selection::All) && !has(Selection::Without(controller));
        selected && (controller != Controller::Route || self.configure_cloud_routes)
    }
}

/// The flags of upstream's cloud controller managers that have no effect here.
#[derive(Clone, Debug)]
pub struct Unimplemented;

impl Table for Unimplemented {
    const FLAGS: &'static [&'static [Flag]] = &[COMMON, keelson_serving::UNUSED, OWN];
    const GATES: &'static [Gate] = &[zpages::FLAGZ, zpages::STATUSZ];
}

const NO_CLOUD: &str = "the bare-metal provider has no cloud API";
const CIDRS: &str = "kube-controller-manager allocates pod CIDRs";
const ONE_WORKER: &str = "each controller has one worker";
const WATCHES: &str = "Nodes are updated when they change";
const MIGRATION: &str = "leader migration is not implemented";

const OWN: &[Flag] = &[
    valued("cloud-provider", "the only provider is baremetal")
        .harmless(&["", "baremetal"])
        .refused(),
    valued(
        "cloud-config",
        "pools are read from ConfigMap kube-system/keelson-load-balancer",
    ),
    valued("cluster-name", NO_CLOUD),
    switch("allow-untagged-cloud", NO_CLOUD),
    valued("external-cloud-volume-plugin", NO_CLOUD),
    valued("node-monitor-period", NO_CLOUD),
    switch("allocate-node-cidrs", CIDRS),
    valued("cidr-allocator-type", CIDRS),
    valued("concurrent-node-syncs", ONE_WORKER).harmless(&["1"]),
    valued("concurrent-service-syncs", ONE_WORKER).harmless(&["1"]),
    valued("controller-start-interval", "all controllers start at once"),
    valued("min-resync-period", WATCHES),
    valued("node-status-update-frequency", WATCHES),
    valued("node-sync-period", WATCHES),
    switch("enable-leader-migration", MIGRATION),
    valued("leader-migration-config", MIGRATION),
    switch(
        "use-service-account-credentials",
        "all controllers use --kubeconfig",
    )
    .harmless(&["false"]),
];

#[cfg(test)]
mod tests {
    use super::Controller::*;
    use super::*;

    #[test]
    fn reads_port_ranges() {
        let read = |text: &str| port_ranges(text).ok().map(|ranges| format!("{:?}", ranges.0));
        assert_eq!(read("none").unwrap(), "[]");
        assert_eq!(read("all").unwrap(), "[1..=65535]");
        assert_eq!(read("80, 8000-8999").unwrap(), "[80..=80, 8000..=8999]");
        for refused in ["", "0", "90-80", "80,all", "65536"] {
            assert_eq!(read(refused), None, "{refused}");
        }
    }

    #[test]
    fn selects_controllers() {
        let running = |line: &str| {
            let flags = Flags::try_parse_from(format!("test {line}").split_whitespace()).ok()?;
            Some([Node, Route, Service, Announcer].map(|controller| flags.runs(controller)))
        };
        assert_eq!(running(""), Some([true, false, true, true]));
        assert_eq!(
            running("--controllers=*,-service"),
            Some([true, false, false, true])
        );
        assert_eq!(
            running("--controllers=route --configure-cloud-routes --cluster-cidr=10.0.0.0/8"),
            Some([false, true, false, false])
        );
        for refused in [
            "--controllers=x",
            "--cloud-provider=aws",
            "--configure-cloud-routes",
        ] {
            assert_eq!(running(refused), None, "{refused}");
        }
    }
}
