//! What must stay intact on the node where the test runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use ipnet::IpNet;
use serde_json::Value;

use crate::api::{items, text};
use crate::fields::MARK;

/// A query for `kubernetes.default.svc.cluster.local`.
const DNS_QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x0akubernetes\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
const LINE_BYTES_MAX: usize = 1000;

/// A destination with its gateway and device.
pub type Route = (String, String, String);

pub struct Host {
    units_dir: PathBuf,
    cluster_range: IpNet,
    /// The pod ranges of the real nodes.
    taken: Vec<IpNet>,
    routes: BTreeSet<Route>,
    chains: BTreeSet<String>,
    units: BTreeMap<PathBuf, Vec<u8>>,
    processes: BTreeSet<String>,
}

fn output(command: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    let output = output.with_context(|| format!("run {}", command[0]))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub fn routes() -> anyhow::Result<BTreeSet<Route>> {
    let mut routes = BTreeSet::new();
    for family in ["-4", "-6"] {
        let listed: Value = output(&["ip", "-json", family, "route"])?.parse()?;
        let route = |route: &Value| {
            ["dst", "gateway", "dev"]
                .map(|key| text(&route[key]).to_owned())
                .into()
        };
        routes.extend(
            items(&listed)
                .filter(|route| route["dst"] != "fe80::/64")
                .map(route),
        );
    }
    Ok(routes)
}

pub fn ruleset() -> anyhow::Result<String> {
    output(&["nft", "--stateless", "list", "ruleset"])
}

/// The chains that packets enter, and those of the API's Service. Others follow the cluster's endpoints.
fn fixed_chains(ruleset: &str) -> BTreeSet<String> {
    let chains = ruleset
        .split("\n\tchain ")
        .skip(1)
        .filter_map(|rest| rest.split("\n\t}").next());
    let is_fixed = |chain: &&str| {
        chain.contains(" hook ")
            || chain
                .lines()
                .take(1)
                .any(|name| name.contains("default/kubernetes"))
    };
    chains.filter(is_fixed).map(str::to_owned).collect()
}

fn units(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let paths = std::fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    Ok(paths
        .map(|path| (path.clone(), std::fs::read(path).unwrap_or_default()))
        .collect())
}

/// The number and name of each process that is named like a unit.
fn processes(units: &BTreeMap<PathBuf, Vec<u8>>) -> anyhow::Result<BTreeSet<String>> {
    let process = |entry: std::fs::DirEntry| {
        let command = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
        let name = Path::new(command.split('\0').next()?).file_name()?;
        let is_unit = units.keys().any(|unit| unit.file_stem() == Some(name));
        is_unit.then(|| format!("{} {}", entry.file_name().display(), name.display()))
    };
    Ok(std::fs::read_dir("/proc")?
        .flatten()
        .filter_map(process)
        .collect())
}

impl Host {
    pub fn record(units_dir: &Path, cluster_range: IpNet, taken: Vec<IpNet>) -> anyhow::Result<Self> {
        let units = units(units_dir)?;
        let host = Self {
            units_dir: units_dir.to_owned(),
            cluster_range,
            taken,
            routes: routes()?,
            chains: fixed_chains(&ruleset()?),
            processes: processes(&units)?,
            units,
        };
        ensure!(
            !host.chains.is_empty() && !host.processes.is_empty(),
            "no node runs here"
        );
        Ok(host)
    }

    /// A worker may attract only a part of the cluster's pod range that no real node has.
    pub fn check_routes(&self) -> anyhow::Result<()> {
        for route in routes()?.symmetric_difference(&self.routes) {
            let range = route
                .0
                .parse()
                .or_else(|_| route.0.parse::<IpAddr>().map(IpNet::from));
            let is_free = |range: IpNet| {
                !self
                    .taken
                    .iter()
                    .any(|taken| taken.contains(&range) || range.contains(taken))
            };
            let is_own = range.is_ok_and(|range| self.cluster_range.contains(&range) && is_free(range));
            ensure!(is_own || route.2 == "cni0", "this route came or went: {route:?}");
        }
        Ok(())
    }

    pub fn check(&self, dns: IpAddr) -> anyhow::Result<()> {
        self.check_routes()?;
        let ruleset = ruleset()?;
        ensure!(
            !ruleset.contains(MARK),
            "a worker's text is in the nftables rules:\n{ruleset}"
        );
        let chains = fixed_chains(&ruleset);
        let changed = Vec::from_iter(self.chains.difference(&chains));
        ensure!(changed.is_empty(), "these chains have changed: {changed:?}");
        ensure!(units(&self.units_dir)? == self.units, "the units have changed");
        let running = processes(&self.units)?;
        let ended = Vec::from_iter(self.processes.difference(&running));
        ensure!(ended.is_empty(), "these processes have ended: {ended:?}");
        // Each socket is a new flow, for which an endpoint is chosen anew.
        for _ in 0..16 {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.set_read_timeout(Some(Duration::from_secs(30)))?;
            socket.send_to(DNS_QUERY, (dns, 53))?;
            socket
                .recv(&mut [0; 512])
                .context("this node's DNS server gets no query")?;
        }
        Ok(())
    }
}

/// Runs kubeadm and returns what it prints. It may report a failure, but must not crash or pass on a worker's text.
pub fn kubeadm(command: &[String], arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(&command[0])
        .args(arguments)
        .args(&command[1..])
        .output()
        .context("run kubeadm")?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let check = || {
        ensure!(
            matches!(output.status.code(), Some(0 | 1)),
            "it ended with {}",
            output.status
        );
        let is_hidden = |c: char| c.is_control() && !matches!(c, '\n' | '\t') || c == '\u{202e}';
        ensure!(!printed.contains(is_hidden), "it printed a control character");
        ensure!(
            printed.lines().all(|line| line.len() <= LINE_BYTES_MAX),
            "it printed an overlong line"
        );
        check_lines(&printed)
    };
    check().with_context(|| {
        format!(
            "kubeadm {}: {:.4000}",
            arguments.join(" "),
            printed.escape_debug().to_string()
        )
    })?;
    Ok(printed)
}

/// The bundle has the status and the logs of all components.
pub fn check_diagnosis(command: &[String]) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let bundle = dir.path().join("bundle.tar.gz").display().to_string();
    kubeadm(command, &["diagnose", &bundle])?;
    check_lines(&output(&["tar", "-xzOf", &bundle])?).context("the bundle of kubeadm diagnose")
}

fn check_lines(printed: &str) -> anyhow::Result<()> {
    let is_forged = |line: &&str| {
        line.contains(MARK) && line.contains('\u{1b}')
            || line.starts_with("FORGED ")
            || line.starts_with("ExecStartPre=/FORGED")
    };
    let forged = printed.lines().find(is_forged);
    ensure!(
        forged.is_none(),
        "a worker has forged this line: {:.300}",
        format!("{forged:?}")
    );
    Ok(())
}
