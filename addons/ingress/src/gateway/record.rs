//! The controller's decisions that all proxies must agree on, as ConfigMaps in the add-on's namespace.
//!
//! `gateway-ports` maps each port on the nodes to `UID/PROTOCOL/PORT` of a Gateway. `gateway-hosts.NAMESPACE` maps the UID of
//! a Gateway to the hosts that the namespace owns there, one on each line. A released host is followed by the time of release.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;

use crate::limits::gateway::NODE_PORTS;

pub const PORTS: &str = "gateway-ports";
pub const HOSTS_PREFIX: &str = "gateway-hosts.";

/// By `UID/PROTOCOL/PORT`.
pub type PortRecord = BTreeMap<String, u16>;
/// By UID and host: the time of release.
pub type HostRecord = BTreeMap<(String, String), Option<Timestamp>>;

fn entries(map: Option<&ConfigMap>) -> impl Iterator<Item = (&String, &String)> {
    map.into_iter().flat_map(|map| map.data.iter().flatten())
}

pub fn hosts_name(namespace: &str) -> String {
    format!("{HOSTS_PREFIX}{namespace}")
}

pub fn read_ports(map: Option<&ConfigMap>) -> PortRecord {
    let ports = entries(map).filter_map(|(port, id)| Some((id.clone(), port.parse().ok()?)));
    ports.filter(|(_, port)| NODE_PORTS.contains(port)).collect()
}

pub fn render_ports(record: PortRecord) -> BTreeMap<String, String> {
    record
        .into_iter()
        .map(|(id, port)| (port.to_string(), id))
        .collect()
}

pub fn read_hosts(map: Option<&ConfigMap>) -> HostRecord {
    let mut record = HostRecord::new();
    for (uid, lines) in entries(map) {
        for mut words in lines.lines().map(str::split_whitespace) {
            let (host, released) = (words.next(), words.next().and_then(|time| time.parse().ok()));
            record.extend(host.map(|host| ((uid.clone(), host.to_owned()), released)));
        }
    }
    record
}

pub fn render_hosts(record: HostRecord) -> BTreeMap<String, String> {
    let mut data = BTreeMap::<_, String>::new();
    for ((uid, host), released) in record {
        let released = released.map(|time| format!(" {time:.0}")).unwrap_or_default();
        data.entry(uid).or_default().extend([&*host, &released, "\n"]);
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_records_of_0_3() {
        let text = include_str!("../../released/0.3.0.json");
        assert_reads(text, "45530840-c67b-4aa0-857c-5451d2f230c2", 61728);
    }

    #[test]
    fn reads_the_records_of_0_4() {
        let text = include_str!("../../released/0.4.0.json");
        assert_reads(text, "a246e52a-fca0-4155-a8f8-2ee8f2789228", 63737);
    }

    #[test]
    fn reads_the_records_of_0_5() {
        let text = include_str!("../../released/0.5.0.json");
        assert_reads(text, "7fa3d830-54ca-4860-af58-49727044b957", 62117);
    }

    fn assert_reads(text: &str, uid: &str, port: u16) {
        let [ports, hosts]: [ConfigMap; 2] = serde_json::from_str(text).unwrap();
        assert_eq!(ports.metadata.name.as_deref(), Some(PORTS));
        assert_eq!(hosts.metadata.name, Some(hosts_name("default")));
        assert_eq!(
            read_ports(Some(&ports)),
            PortRecord::from([(format!("{uid}/TCP/80"), port)])
        );
        let owned = (uid.to_owned(), "shop.example.com".to_owned());
        assert_eq!(read_hosts(Some(&hosts)), HostRecord::from([(owned, None)]));
        // After a rollback, that release reads what this one has written.
        assert_eq!(Some(render_hosts(read_hosts(Some(&hosts)))), hosts.data);
        assert_eq!(Some(render_ports(read_ports(Some(&ports)))), ports.data);
    }
}
