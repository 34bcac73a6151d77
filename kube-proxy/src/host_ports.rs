//! Finds the ports that the host uses: its listeners, its pods' host ports, and those that its firewall closes.
//!
//! A port stays the host's for a while after its user is gone, so that no Service takes it during a restart. The ports
//! that a Service waits for are also kept in a file, because kube-proxy may start before their users after a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use keelson_rules::node_balancer::Port;
use serde_json::Value;
use tokio::time::Instant;

use crate::limits::HOST_PORT_GRACE;

/// In the directory of the kubeconfig.
const FILE: &str = "kube-proxy-host-ports";
/// In the same directory. kubeadm records there which of its firewall rules the operator has deleted or denied.
const FIREWALL_FILE: &str = "keelson-firewall.json";
/// The runtime keeps the arguments of each pod's CNI call here.
const CNI_RESULTS: &str = "/var/lib/cni/results";
/// Clients' UDP sockets get ports from here on.
const EPHEMERAL_FIRST: u16 = 32768;

/// Why a node does not serve a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Holder {
    #[error("it is reserved for {0}")]
    Reserved(&'static str),
    #[error("a program on the host uses it")]
    Listener,
    #[error("a pod has it as a host port")]
    Pod,
    #[error("another Service uses it")]
    Service,
    #[error("the host's firewall closes it or limits its clients")]
    Firewall,
    #[error("the host's ports cannot be read")]
    Unknown,
}

#[derive(Default)]
pub(crate) struct HostPorts {
    /// With the time at which each was last seen.
    used: BTreeMap<Port, (Holder, Instant)>,
    /// The listeners of the last scan. `None` before the first, and after a failed one.
    listeners: Option<BTreeSet<Port>>,
    /// The pods' host ports, with the time of the directory that they were read from.
    of_pods: (Option<SystemTime>, BTreeSet<Port>),
    ufw_rules: String,
    /// The traffic that `FIREWALL_FILE` lists as closed, such as `80/tcp from anywhere`.
    closed: Vec<String>,
    file: Option<PathBuf>,
    saved: BTreeSet<Port>,
}

impl HostPorts {
    pub(crate) fn load(kubeconfig: Option<&Path>, now: Instant) -> Self {
        let file = kubeconfig.map(|path| path.with_file_name(FILE));
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok());
        let saved = BTreeSet::from_iter(Port::all_in(text.as_deref().unwrap_or_default()));
        Self {
            used: saved
                .iter()
                .map(|port| (*port, (Holder::Listener, now)))
                .collect(),
            file,
            saved,
            ..Self::default()
        }
    }

    /// Keeps those of `wanted` that a program or a pod uses for the next start.
    pub(crate) fn save<'a>(&mut self, wanted: impl Iterator<Item = &'a Port>) -> io::Result<()> {
        let ports = BTreeSet::from_iter(wanted.copied().filter(|port| self.used.contains_key(port)));
        let Some(file) = self.file.as_ref().filter(|_| ports != self.saved) else {
            return Ok(());
        };
        if ports.is_empty() {
            _ = fs::remove_file(file);
        } else {
            let lines = Vec::from_iter(ports.iter().map(Port::to_string));
            keelson_base::durable::replace(file, lines.join("\n"), 0o600)?;
        }
        self.saved = ports;
        Ok(())
    }

    pub(crate) fn holder(&self, port: Port) -> Option<Holder> {
        let reserved = port.reserved_for().map(Holder::Reserved);
        reserved
            .or(self.used.get(&port).map(|(holder, _)| *holder))
            .or(self.listeners.is_none().then_some(Holder::Unknown))
            .or(self.is_firewalled(port).then_some(Holder::Firewall))
    }

    fn is_firewalled(&self, port: Port) -> bool {
        let names_port = |traffic: &str| {
            let (range, protocol) = traffic.split(' ').next()?.split_once('/')?;
            Some(Port::new(port.number, protocol) == Some(port) && covers(range, port))
        };
        self.closed
            .iter()
            .any(|traffic| names_port(traffic) == Some(true))
            || ufw_restricts(&self.ufw_rules, port)
    }

    pub(crate) fn scan(&mut self, now: Instant) -> io::Result<()> {
        let modified = fs::metadata(CNI_RESULTS).and_then(|found| found.modified()).ok();
        // A file that has just been created may still be empty.
        let is_settled = |time: &SystemTime| time.elapsed().is_ok_and(|age| age.as_secs() > 0);
        if modified.is_none() || modified != self.of_pods.0 {
            let settled = modified.filter(is_settled);
            self.of_pods = (settled, read_pod_ports());
        }
        self.ufw_rules = read_ufw_rules();
        self.closed = self.file.as_deref().and_then(read_closed).unwrap_or_default();
        let listeners = read_listeners().inspect_err(|_| self.listeners = None)?;
        self.observe(listeners, now);
        Ok(())
    }

    fn observe(&mut self, listeners: BTreeSet<Port>, now: Instant) {
        // A client's UDP socket looks like a listener, but does not last from one scan to the next.
        let lasts = |port: &&Port| {
            !port.is_udp
                || port.number < EPHEMERAL_FIRST
                || self.listeners.as_ref().is_none_or(|last| last.contains(*port))
        };
        let lasting = Vec::from_iter(listeners.iter().filter(lasts).copied());
        self.used.retain(|_, (_, seen)| now - *seen < HOST_PORT_GRACE);
        self.used
            .extend(lasting.into_iter().map(|port| (port, (Holder::Listener, now))));
        self.used
            .extend(self.of_pods.1.iter().map(|port| (*port, (Holder::Pod, now))));
        self.listeners = Some(listeners);
    }
}

fn read_listeners() -> io::Result<BTreeSet<Port>> {
    let mut ports = BTreeSet::new();
    for (name, is_udp) in [("tcp", false), ("tcp6", false), ("udp", true), ("udp6", true)] {
        let file = match File::open(format!("/proc/self/net/{name}")) {
            Err(error) if error.kind() == ErrorKind::NotFound && name.ends_with('6') => continue,
            opened => opened?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            match listener(&line?, is_udp) {
                Some((ip, port)) => ports.extend((!ip.is_loopback()).then_some(port)),
                // The kernel lists TCP listeners before connections, of which there can be very many.
                None if !is_udp => break,
                None => {}
            }
        }
    }
    Ok(ports)
}

/// The local end of a socket in `/proc/net`, unless it is connected.
fn listener(line: &str, is_udp: bool) -> Option<(IpAddr, Port)> {
    let mut fields = line.split_whitespace();
    let ((address, number), state) = (fields.nth(1)?.split_once(':')?, fields.nth(1)?);
    let mut bytes = Vec::<u8>::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(address.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?),
    };
    let number = u16::from_str_radix(number, 16).ok()?;
    let unconnected = if is_udp { "07" } else { "0A" };
    (state == unconnected).then_some((ip.to_canonical(), Port { number, is_udp }))
}

fn read_pod_ports() -> BTreeSet<Port> {
    let files = fs::read_dir(CNI_RESULTS).into_iter().flatten().flatten();
    let calls = files.filter_map(|file| serde_json::from_slice::<Value>(&fs::read(file.path()).ok()?).ok());
    calls.flat_map(|call| pod_ports(&call)).collect()
}

/// containerd capitalizes the keys of a mapping, and CRI-O does not.
fn pod_ports(call: &Value) -> Vec<Port> {
    let port = |mapping: &Value| {
        let field = |names: [&str; 2]| names.into_iter().find_map(|name| mapping.get(name));
        let number = u16::try_from(field(["HostPort", "hostPort"])?.as_u64()?).ok()?;
        Port::new(number, field(["Protocol", "protocol"])?.as_str()?)
    };
    let mappings = call["capabilityArgs"]["portMappings"].as_array();
    mappings.into_iter().flatten().filter_map(port).collect()
}

fn read_closed(beside: &Path) -> Option<Vec<String>> {
    let bytes = fs::read(beside.with_file_name(FIREWALL_FILE)).ok()?;
    let record = serde_json::from_slice::<Value>(&bytes).ok()?;
    serde_json::from_value(record.get("closed")?.clone()).ok()
}

/// `range` is a port, or two with a colon or a dash between them.
fn covers(range: &str, port: Port) -> bool {
    let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
    let bounds = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    bounds.is_some_and(|(first, last)| (first..=last).contains(&port.number))
}

/// Empty unless ufw is on.
fn read_ufw_rules() -> String {
    let read = |name: &str| fs::read_to_string(Path::new("/etc/ufw").join(name)).unwrap_or_default();
    if !read("ufw.conf").lines().any(|line| line.trim() == "ENABLED=yes") {
        return String::new();
    }
    let both = [read("user.rules"), read("user6.rules")];
    let lines = both.iter().flat_map(|text| text.lines());
    Vec::from_iter(lines.filter_map(|line| line.strip_prefix("### tuple ### "))).join("\n")
}

/// Whether the rules that name the port deny any client, or allow only some. Translated packets bypass those rules.
fn ufw_restricts(rules: &str, port: Port) -> bool {
    let (mut is_named, mut is_open) = (false, false);
    for rule in rules.lines() {
        let words = Vec::from_iter(
            rule.split_whitespace()
                .filter(|word| !word.starts_with("comment=")),
        );
        let [action, protocol, ports, to, _, from, .., direction] = words[..] else {
            continue;
        };
        let applies = !action.starts_with("route:")
            && direction.starts_with("in")
            && (protocol == "any" || Port::new(port.number, protocol) == Some(port))
            && ports.split(',').any(|range| covers(range, port));
        if applies && (action.starts_with("deny") || action.starts_with("reject")) {
            return true;
        }
        is_named |= applies;
        is_open |= applies && direction == "in" && to.ends_with("/0") && from.ends_with("/0");
    }
    is_named && !is_open
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use serde_json::json;

    use super::*;

    fn port(text: &str) -> Port {
        Port::all_in(text).next().unwrap()
    }

    #[test]
    fn reads_the_local_end_of_listeners() {
        let (tcp, udp) = (
            TcpListener::bind("127.0.0.1:0").unwrap(),
            UdpSocket::bind("127.0.0.1:0").unwrap(),
        );
        for (name, address) in [("tcp", tcp.local_addr()), ("udp", udp.local_addr())] {
            let (address, table) = (
                address.unwrap(),
                fs::read_to_string(format!("/proc/self/net/{name}")),
            );
            let found = Vec::from_iter(
                table
                    .unwrap()
                    .lines()
                    .filter_map(|line| listener(line, name == "udp")),
            );
            assert!(found.contains(&(address.ip(), Port::new(address.port(), name).unwrap())));
        }
        let line = |state: &str| format!("0: {0}:1F90 {0}:0000 {state} 0", "0".repeat(32));
        assert_eq!(
            listener(&line("0A"), false),
            Some(("::".parse().unwrap(), port("8080/TCP")))
        );
        assert_eq!(listener(&line("01"), false), None);
    }

    #[test]
    fn keeps_a_port_while_its_listener_restarts() {
        let (mut host, start, web) = (HostPorts::default(), Instant::now(), port("8080/TCP"));
        assert_eq!(host.holder(web), Some(Holder::Unknown));
        host.observe([web].into(), start);
        host.observe(BTreeSet::new(), start + HOST_PORT_GRACE / 2);
        assert_eq!(host.holder(web), Some(Holder::Listener));
        assert_eq!(host.holder(port("8080/UDP")), None);
        host.observe(BTreeSet::new(), start + HOST_PORT_GRACE);
        assert_eq!(host.holder(web), None);
        assert_eq!(host.holder(port("22/TCP")), Some(Holder::Reserved("SSH")));
    }

    #[test]
    fn ignores_a_short_lived_udp_socket() {
        let (mut host, now, high) = (HostPorts::default(), Instant::now(), port("51820/UDP"));
        host.observe(BTreeSet::new(), now);
        host.observe([high].into(), now);
        assert_eq!(host.holder(high), None);
        host.observe([high].into(), now);
        assert_eq!(host.holder(high), Some(Holder::Listener));
    }

    #[test]
    fn remembers_wanted_ports_across_a_reboot() {
        let (directory, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let kubeconfig = directory.path().join("kube-proxy.conf");
        let [wanted, other, free] = ["5432/TCP", "25/TCP", "80/TCP"].map(port);
        let mut host = HostPorts::load(Some(&kubeconfig), now);
        host.observe([wanted, other].into(), now);
        host.save([wanted, free].iter()).unwrap();
        let mut host = HostPorts::load(Some(&kubeconfig), now);
        host.observe(BTreeSet::new(), now);
        assert_eq!(
            [wanted, other, free].map(|port| host.holder(port)),
            [Some(Holder::Listener), None, None]
        );
    }

    #[test]
    fn keeps_a_port_closed_whose_rule_the_operator_has_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let closed = [
            "80/tcp from anywhere",
            "8000-8009/udp from anywhere",
            "forwarding to 10.244.0.0/16",
        ];
        fs::write(
            directory.path().join(FIREWALL_FILE),
            json!({"closed": closed}).to_string(),
        )
        .unwrap();
        let mut host = HostPorts::load(Some(&directory.path().join("kube-proxy.conf")), Instant::now());
        host.scan(Instant::now()).unwrap();
        host.ufw_rules.clear();
        assert_eq!(
            ["80/TCP", "8005/UDP", "80/UDP", "443/TCP"].map(|text| host.is_firewalled(port(text))),
            [true, true, false, false]
        );
    }

    #[test]
    fn reads_host_ports_of_both_runtimes() {
        let mappings = json!([{"HostPort": 81, "Protocol": "tcp"}, {"hostPort": 82, "protocol": "udp"}]);
        let found = pod_ports(&json!({"capabilityArgs": {"portMappings": mappings}}));
        assert_eq!(found, ["81/TCP", "82/UDP"].map(port));
    }

    #[test]
    fn follows_the_ufw_rules_that_name_a_port() {
        let limited = "allow tcp 8080 0.0.0.0/0 any 10.0.0.0/8 in";
        let open = "allow tcp 8080 0.0.0.0/0 any 0.0.0.0/0 in comment=776562";
        let both = format!("{limited}\n{open}");
        for (rules, expected) in [
            ("deny tcp 8080 0.0.0.0/0 any 0.0.0.0/0 in", true),
            ("reject_log any 80,8000:8100 ::/0 any ::/0 Web - in", true),
            ("allow tcp 8080 0.0.0.0/0 any 0.0.0.0/0 in_wg0", true),
            (limited, true),
            (open, false),
            (both.as_str(), false),
            ("deny udp 8080 0.0.0.0/0 any 0.0.0.0/0 in", false),
            ("deny tcp 8080 0.0.0.0/0 any 0.0.0.0/0 out", false),
            ("deny any any 0.0.0.0/0 any 192.0.2.1 in", false),
        ] {
            assert_eq!(ufw_restricts(rules, port("8080/TCP")), expected, "{rules}");
        }
    }
}
