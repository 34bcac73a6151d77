//! Warnings for values that upstream's kubeadm refuses.
//!
//! They are not errors here, because earlier releases accepted them.

use std::path::Path;

use ipnet::IpNet;

use super::{ClusterConfiguration, Configuration, Discovery, ExternalEtcd};
use crate::model::settings::split_endpoint;

/// Whether something is wrong, and the warning for that case.
type Check = (bool, &'static str);

/// The controller manager of upstream numbers the blocks of a pod range with this many bits.
const NODE_BITS_MAX: u8 = 16;

/// What is doubtful whatever the flags and the cluster's stored settings add.
pub(super) fn of_fields(all: &Configuration) -> Vec<&'static str> {
    let nodes = [&all.init.node_registration, &all.join.node_registration];
    let sockets = nodes
        .iter()
        .map(|node| &node.cri_socket)
        .chain([&all.reset.cri_socket]);
    let directories = [&all.cluster.certificates_dir, &all.reset.certificates_dir];
    let skips_all_and_more = |checks: &[String]| {
        let is_all = |check: &String| check.eq_ignore_ascii_case("all");
        checks.iter().any(is_all) && !checks.iter().all(is_all)
    };
    let mut checks = vec![
        (
            !sockets
                .flatten()
                .all(|socket| socket.trim_start_matches("unix://").starts_with('/')),
            "criSocket should have the form unix:///PATH",
        ),
        (
            directories.into_iter().flatten().any(|path| path.is_relative()),
            "certificatesDir is relative, so it depends on the current directory",
        ),
        (
            nodes
                .iter()
                .any(|node| skips_all_and_more(&node.ignore_preflight_errors)),
            "nodeRegistration.ignorePreflightErrors: other names have no effect beside all",
        ),
    ];
    checks.extend(cluster(&all.cluster));
    checks.extend(all.cluster.etcd.external.iter().flat_map(external_etcd));
    checks.extend(discovery(&all.join.discovery));
    failed(checks)
}

/// What is doubtful unless flags or the cluster's stored settings complete the file.
pub(super) fn of_whole_file(all: &Configuration) -> Vec<&'static str> {
    let mut checks = Vec::from(node_blocks(&all.cluster));
    if all.has("JoinConfiguration") {
        checks.extend(missing_discovery(&all.join.discovery));
    }
    failed(checks)
}

fn failed(checks: Vec<Check>) -> Vec<&'static str> {
    checks
        .into_iter()
        .filter_map(|(holds, warning)| holds.then_some(warning))
        .collect()
}

fn ranges(list: Option<&str>) -> impl Iterator<Item = IpNet> {
    list.unwrap_or_default()
        .split(',')
        .filter_map(|text| text.parse().ok())
}

fn cluster(cluster: &ClusterConfiguration) -> [Check; 5] {
    let (api, store) = (&cluster.api_server, &cluster.etcd.local);
    let names = [&api.cert_sans, &store.server_cert_sans, &store.peer_cert_sans];
    let host_bits = |range: IpNet| range.max_prefix_len() - range.prefix_len();
    let services = || ranges(cluster.networking.service_subnet.as_deref()).map(host_bits);
    let mut pods = ranges(cluster.networking.pod_subnet.as_deref()).map(host_bits);
    let periods = cluster
        .certificate_validity_period
        .zip(cluster.ca_certificate_validity_period);
    [
        (
            names.into_iter().flatten().any(|name| name.starts_with("*.*.")),
            "certSANs: a name with two wildcards matches no host",
        ),
        (
            services().any(|bits| bits < 4),
            "networking.serviceSubnet: a range has fewer than 16 addresses",
        ),
        (
            services().any(|bits| bits > 20),
            "networking.serviceSubnet: upstream's kubeadm would refuse a range larger than /12, or /108 with IPv6",
        ),
        (
            pods.any(|bits| bits < 4),
            "networking.podSubnet: a range has fewer than 16 addresses",
        ),
        (
            periods.is_some_and(|(certificate, authority)| certificate.0 > authority.0),
            "certificateValidityPeriod is longer than caCertificateValidityPeriod",
        ),
    ]
}

fn external_etcd(etcd: &ExternalEtcd) -> [Check; 2] {
    let is_set = |path: &Path| !path.as_os_str().is_empty();
    let (has_authority, has_certificate) = (is_set(&etcd.ca_file), is_set(&etcd.cert_file));
    [
        (
            (has_authority || has_certificate) && etcd.endpoints.iter().any(|url| url.starts_with("http://")),
            "etcd.external: an http:// endpoint is not encrypted, although certificates are given",
        ),
        (
            has_certificate && !has_authority,
            "etcd.external: certFile is set without caFile",
        ),
    ]
}

fn discovery(discovery: &Discovery) -> [Check; 3] {
    let file = discovery.file.kube_config_path.as_deref();
    let endpoint = discovery.bootstrap_token.api_server_endpoint.as_deref();
    [
        (
            matches!(endpoint.map(split_endpoint), Some(Ok((_, None)))),
            "discovery.bootstrapToken.apiServerEndpoint needs a port",
        ),
        (
            file.is_some() && discovery.bootstrap_token != Default::default(),
            "discovery: bootstrapToken does not verify the cluster if file is set",
        ),
        (
            file.is_some_and(|path| !path.exists()),
            "discovery.file.kubeConfigPath names no file on this machine; URLs are not supported",
        ),
    ]
}

fn missing_discovery(discovery: &Discovery) -> [Check; 3] {
    let (token, has_no_file) = (
        &discovery.bootstrap_token,
        discovery.file.kube_config_path.is_none(),
    );
    [
        (
            has_no_file && token.token.is_none(),
            "discovery has neither bootstrapToken.token nor file, so join needs --token or --discovery-file",
        ),
        (
            has_no_file && token.api_server_endpoint.is_none(),
            "discovery.bootstrapToken has no apiServerEndpoint, so join needs it as an argument",
        ),
        (
            has_no_file && token.ca_cert_hashes.is_empty() && !token.unsafe_skip_ca_verification,
            "discovery.bootstrapToken has no caCertHashes, so join needs --discovery-token-ca-cert-hash",
        ),
    ]
}

/// Compares the pod ranges with the size of the block that each node takes.
fn node_blocks(cluster: &ClusterConfiguration) -> [Check; 2] {
    let flags = &cluster.controller_manager.extra_args;
    let flag = |name: &str| super::flag_value(flags, name);
    let allocates = flag("allocate-node-cidrs") != Some("false");
    let ranges = ranges(cluster.networking.pod_subnet.as_deref().filter(|_| allocates));
    let node_bits: Vec<Option<u8>> = ranges
        .map(|range| {
            let (name, default) = match range {
                IpNet::V4(_) => ("node-cidr-mask-size-ipv4", "24"),
                IpNet::V6(_) => ("node-cidr-mask-size-ipv6", "64"),
            };
            let block = flag(name).or(flag("node-cidr-mask-size")).unwrap_or(default);
            block.parse::<u8>().ok()?.checked_sub(range.prefix_len())
        })
        .collect();
    [
        (
            node_bits.contains(&None),
            "networking.podSubnet has no room for one node's block; see node-cidr-mask-size",
        ),
        (
            node_bits.iter().any(|bits| *bits > Some(NODE_BITS_MAX)),
            "networking.podSubnet has more than 65536 blocks, which upstream refuses; see node-cidr-mask-size",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::{API_VERSION, parse};
    use super::*;

    fn file(kind: &str, fields: &str) -> Configuration {
        parse(&format!(
            "{{apiVersion: {API_VERSION}, kind: {kind}Configuration, {fields}}}"
        ))
        .unwrap()
    }

    #[test]
    fn doubtful_fields_warn_and_their_sound_forms_do_not() {
        let etcd = "etcd: {external: {endpoints: ['X://a'], caFile: /ca}}";
        let client = "etcd: {external: {endpoints: ['https://a'], certFile: /c, keyFile: /k, X}}";
        let periods = "caCertificateValidityPeriod: 2h, certificateValidityPeriod: X";
        for (kind, fields, sound, doubtful) in [
            ("Init", "nodeRegistration: {criSocket: 'X'}", "/a.sock", "tcp://a"),
            (
                "Join",
                "nodeRegistration: {ignorePreflightErrors: [X]}",
                "a, b",
                "a, All",
            ),
            (
                "Join",
                "discovery: {bootstrapToken: {apiServerEndpoint: 'X'}}",
                "a:1",
                "a",
            ),
            ("Reset", "certificatesDir: X", "/pki", "pki"),
            ("Cluster", "networking: {serviceSubnet: 10.0.0.0/X}", "12", "11"),
            (
                "Cluster",
                "networking: {serviceSubnet: '10.0.0.0/16,fd00::/X'}",
                "124",
                "125",
            ),
            ("Cluster", "networking: {podSubnet: 10.0.0.0/X}", "28", "29"),
            ("Cluster", "apiServer: {certSANs: ['*.X.test']}", "a", "*"),
            ("Cluster", periods, "2h", "3h"),
            ("Cluster", etcd, "https", "http"),
            ("Cluster", client, "caFile: /ca", ""),
            (
                "Join",
                "discovery: {file: {kubeConfigPath: 'X'}}",
                "/",
                "https://a",
            ),
            (
                "Join",
                "discovery: {file: {kubeConfigPath: /}, X}",
                "",
                "bootstrapToken: {apiServerEndpoint: 'a:1'}",
            ),
        ] {
            for (value, count) in [(sound, 0), (doubtful, 1)] {
                let found = of_fields(&file(kind, &fields.replace('X', value)));
                assert_eq!(found.len(), count, "{fields} with {value}: {found:?}");
            }
        }
    }

    #[test]
    fn incomplete_files_warn() {
        let token = "token: abcdef.0123456789abcdef, apiServerEndpoint: a, unsafeSkipCAVerification: true";
        let pods = |range: &str, flag: &str| {
            format!("networking: {{podSubnet: '{range}'}}, controllerManager: {{extraArgs: [{flag}]}}")
        };
        for (kind, fields, count) in [
            ("Init", String::new(), 0),
            ("Join", String::new(), 3),
            ("Join", format!("discovery: {{bootstrapToken: {{{token}}}}}"), 0),
            ("Join", "discovery: {file: {kubeConfigPath: /a}}".to_owned(), 0),
            ("Cluster", pods("10.0.0.0/8,fd00::/48", ""), 0),
            ("Cluster", pods("fd00::/47", ""), 1),
            ("Cluster", pods("10.0.0.0/25", ""), 1),
            (
                "Cluster",
                pods("10.0.0.0/25", "{name: node-cidr-mask-size, value: '27'}"),
                0,
            ),
            (
                "Cluster",
                pods("10.0.0.0/25", "{name: allocate-node-cidrs, value: 'false'}"),
                0,
            ),
        ] {
            let found = of_whole_file(&file(kind, &fields));
            assert_eq!(found.len(), count, "{fields}: {found:?}");
        }
    }
}
