//! The resolver configuration of a pod, from its policy, its own settings, the cluster's and the node's.

use crate::rules::pod;
use crate::settings::values::ClusterDns;
use k8s_openapi::api::core::v1::{Pod, PodDNSConfigOption};
use keelson_proto::cri::v1::DnsConfig;
use std::collections::HashMap;

/// Most search domains and their total length that the kernel's resolvers take.
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARS: usize = 2048;
/// Some versions of glibc abort on a longer search domain.
const MAX_DOMAIN_CHARS: usize = 253;
const MAX_NAMESERVERS: usize = 3;

/// The resolver configuration of the pod, and a warning when limits cut it.
pub fn of_pod(pod: &Pod, cluster: &ClusterDns) -> (DnsConfig, Option<String>) {
    let spec = pod::spec(pod);
    let policy = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "ClusterFirst" if pod::host_network(pod) => "Default",
        "ClusterFirst" | "ClusterFirstWithHostNet" if cluster.servers.is_empty() => "Default",
        "ClusterFirst" | "ClusterFirstWithHostNet" => "ClusterFirst",
        "None" => "None",
        _ => "Default",
    };
    let mut dns = match policy {
        "ClusterFirst" => cluster_first(pod::namespace(pod), cluster),
        "None" => DnsConfig::default(),
        _ => cluster.host.clone(),
    };
    if let Some(own) = &spec.dns_config {
        append(&mut dns.servers, own.nameservers.iter().flatten());
        append(&mut dns.searches, own.searches.iter().flatten());
        merge_options(&mut dns.options, own.options.as_deref().unwrap_or_default());
    }
    let warning = limit(&mut dns);
    (dns, warning)
}

fn cluster_first(namespace: &str, cluster: &ClusterDns) -> DnsConfig {
    let mut searches = Vec::new();
    if !cluster.domain.is_empty() {
        let domain = &cluster.domain;
        searches = vec![
            format!("{namespace}.svc.{domain}"),
            format!("svc.{domain}"),
            domain.clone(),
        ];
    }
    append(&mut searches, cluster.host.searches.iter());
    DnsConfig {
        servers: cluster.servers.clone(),
        searches,
        options: vec!["ndots:5".into()],
    }
}

fn append<'a>(list: &mut Vec<String>, more: impl Iterator<Item = &'a String>) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

/// Of the options with one name, the pod's last one stays.
fn merge_options(options: &mut Vec<String>, own: &[PodDNSConfigOption]) {
    let names = || {
        own.iter()
            .map(|option| option.name.as_deref().unwrap_or_default())
    };
    let last: HashMap<&str, usize> = names().zip(0..).collect();
    options.retain(|option| !last.contains_key(option.split(':').next().unwrap_or_default()));
    for (index, name) in names().enumerate().filter(|(index, name)| last[name] == *index) {
        options.push(match own[index].value.as_deref() {
            Some(value) if !value.is_empty() => format!("{name}:{value}"),
            _ => name.to_owned(),
        });
    }
}

fn limit(dns: &mut DnsConfig) -> Option<String> {
    let mut warning = None;
    if dns.servers.len() > MAX_NAMESERVERS {
        dns.servers.truncate(MAX_NAMESERVERS);
        warning = Some(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            dns.servers.join(" ")
        ));
    }
    let before = dns.searches.len();
    dns.searches.truncate(MAX_SEARCHES);
    dns.searches.retain(|domain| domain.len() <= MAX_DOMAIN_CHARS);
    while dns.searches.join(" ").len() > MAX_SEARCH_CHARS {
        dns.searches.pop();
    }
    if dns.searches.len() < before {
        warning = Some(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            dns.searches.join(" ")
        ));
    }
    warning
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::resolver::parse_resolv_conf;
    use serde_json::json;

    fn check(spec: serde_json::Value, servers: &[&str], searches: &[&str], options: &[&str]) {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"namespace": "ns"}, "spec": spec})).unwrap();
        let cluster = ClusterDns {
            servers: vec!["10.96.0.10".into()],
            domain: "cluster.local".into(),
            host: parse_resolv_conf("nameserver 1.1.1.1\nsearch lan.\noptions timeout:1\n"),
        };
        let (dns, _) = of_pod(&pod, &cluster);
        assert_eq!(
            (dns.servers, dns.searches, dns.options),
            (
                servers.iter().map(|s| s.to_string()).collect(),
                searches.iter().map(|s| s.to_string()).collect(),
                options.iter().map(|s| s.to_string()).collect()
            )
        );
    }

    #[test]
    fn policies() {
        let cluster = [
            "ns.svc.cluster.local",
            "svc.cluster.local",
            "cluster.local",
            "lan",
        ];
        check(json!({"containers": []}), &["10.96.0.10"], &cluster, &["ndots:5"]);
        check(
            json!({"containers": [], "hostNetwork": true}),
            &["1.1.1.1"],
            &["lan"],
            &["timeout:1"],
        );
        check(
            json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
            &["10.96.0.10"],
            &cluster,
            &["ndots:5"],
        );
        check(
            json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"nameservers": ["9.9.9.9"],
                "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}),
            &["9.9.9.9"],
            &[],
            &["ndots:2", "edns0"],
        );
    }

    #[test]
    fn last_option_of_each_name_stays() {
        let option = |name: &str, value: usize| PodDNSConfigOption {
            name: Some(name.into()),
            value: Some(value.to_string()),
        };
        let mut own = Vec::from_iter((0..2000).map(|index| option(&format!("o{}", index % 1000), index)));
        own.extend([option("a:b", 1), option("ndots", 2), option("a:b", 3)]);
        let mut options = vec!["ndots:5".to_owned(), "rotate".to_owned()];
        merge_options(&mut options, &own);
        assert_eq!(options[..2], ["rotate", "o0:1000"]);
        assert_eq!(options[1000..], ["o999:1999", "ndots:2", "a:b:3"]);
    }

    #[test]
    fn search_list_may_fill_its_limit_but_has_no_overlong_domain() {
        let kept = |lengths: &[usize]| {
            let mut dns = DnsConfig {
                searches: lengths.iter().map(|length| "a".repeat(*length)).collect(),
                ..DnsConfig::default()
            };
            (limit(&mut dns).is_some(), dns.searches.len())
        };
        assert_eq!(kept(&[&[253; 8][..], &[16]].concat()), (false, 9));
        assert_eq!(kept(&[&[253; 8][..], &[17]].concat()), (true, 8));
        assert_eq!(kept(&[254, 3]), (true, 1));
    }
}
