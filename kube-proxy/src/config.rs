//! KubeProxyConfiguration (kubeproxy.config.k8s.io/v1alpha1), given with `--config`.
//!
//! The file overrides the flags, except for the node name. Unknown and unimplemented fields cause a warning.

use std::path::Path;

use anyhow::{Context, Result, bail};
use clap::Parser;
use keelson_base::settings::check_fields;
use keelson_machinery::yaml;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::flags::{Flags, MODE_NAMES};
use crate::unimplemented::UNIMPLEMENTED;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    client_connection: ClientConnection,
    #[serde(default)]
    hostname_override: String,
    #[serde(default)]
    mode: String,
    #[serde(default, rename = "clusterCIDR")]
    cluster_cidr: String,
    #[serde(default)]
    bind_address: String,
    healthz_bind_address: Option<String>,
    metrics_bind_address: Option<String>,
    node_port_addresses: Option<Vec<String>>,
    #[serde(default)]
    nftables: Backend,
    #[serde(default)]
    conntrack: Conntrack,
    #[serde(default)]
    iptables: Backend,
    detect_local_mode: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClientConnection {
    kubeconfig: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Backend {
    masquerade_bit: Option<u32>,
    masquerade_all: bool,
    min_sync_period: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Conntrack {
    max_per_core: Option<u32>,
    min: Option<u32>,
    tcp_established_timeout: Option<String>,
    tcp_close_wait_timeout: Option<String>,
    tcp_be_liberal: bool,
    udp_timeout: Option<String>,
    udp_stream_timeout: Option<String>,
}

/// Overrides the flags with the values of `--config`.
pub fn with_file(flags: Flags) -> Result<Flags> {
    let Some(path) = flags.config.clone() else {
        return Ok(flags);
    };
    let load = || {
        let (file, warnings) = parse(&std::fs::read(&path)?)?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        apply(flags, file)
    };
    load().with_context(|| format!("cannot load the configuration {}", path.display()))
}

/// Returns the file and its warnings.
fn parse(text: &[u8]) -> Result<(File, Vec<String>)> {
    let mut given = yaml::document(text)?;
    let mut warnings = unknown_fields(&given, &document(&Flags::parse_from(["kube-proxy"])), "");
    remove_values(&mut given, &[Value::Null, json!("")]);
    let file = yaml::from_value(given.clone())?;
    remove_values(
        &mut given,
        &[json!(false), json!(0), json!("0"), json!("0s"), json!({})],
    );
    warnings.extend(check_fields(&given, UNIMPLEMENTED)?);
    Ok((file, warnings))
}

fn unknown_fields(given: &Value, implemented: &Value, prefix: &str) -> Vec<String> {
    let check = |(key, value): (&String, &Value)| {
        let path = format!("{prefix}{key}");
        match implemented.get(key) {
            Some(section) => unknown_fields(value, section, &format!("{path}.")),
            None if UNIMPLEMENTED.iter().any(|field| field.name() == path) => Vec::new(),
            None => vec![format!(
                "{path} is not a KubeProxyConfiguration field and is ignored"
            )],
        }
    };
    given.as_object().into_iter().flatten().flat_map(check).collect()
}

/// Removes fields with one of the `unset` values. A feature gate that is false is still set.
fn remove_values(value: &mut Value, unset: &[Value]) {
    let Some(fields) = value.as_object_mut() else {
        return;
    };
    fields.retain(|key, value| {
        if key != "featureGates" {
            remove_values(value, unset);
        }
        !unset.contains(value)
    });
}

/// Applies the section of the requested mode. Upstream's default mode is iptables and ours is nftables, so without a
/// mode both sections count.
fn apply_mode(flags: &mut Flags, file: &File) -> Result<()> {
    let sections = match file.mode.as_str() {
        "" => vec![&file.iptables, &file.nftables],
        "nftables" => vec![&file.nftables],
        "iptables" | "ipvs" => vec![&file.iptables],
        mode => bail!("mode: Unsupported value: {mode:?}: supported values: {MODE_NAMES:?}"),
    };
    flags.proxy_mode.clone_from(&file.mode);
    for section in sections {
        set(&mut flags.masquerade_bit, section.masquerade_bit);
        flags.masquerade_all |= section.masquerade_all;
        let period = section.min_sync_period.clone();
        set(&mut flags.min_sync_period, period.filter(|period| period != "0s"));
    }
    if flags.masquerade_bit > 31 {
        bail!("masqueradeBit must be between 0 and 31");
    }
    Ok(())
}

fn apply(mut flags: Flags, file: File) -> Result<Flags> {
    if file.kind != "KubeProxyConfiguration" || file.api_version != "kubeproxy.config.k8s.io/v1alpha1" {
        bail!(
            "no kind {:?} is registered for version {:?}",
            file.kind,
            file.api_version
        );
    }
    apply_mode(&mut flags, &file)?;
    if !file.client_connection.kubeconfig.is_empty() {
        flags.kubeconfig = Some(file.client_connection.kubeconfig.into());
    }
    if flags.hostname_override.is_none() && !file.hostname_override.is_empty() {
        flags.hostname_override = Some(file.hostname_override);
    }
    if !file.cluster_cidr.is_empty() {
        let cidrs = file
            .cluster_cidr
            .split(',')
            .map(|cidr| cidr.trim().parse())
            .collect::<Result<_, _>>();
        flags.cluster_cidr = cidrs.context("clusterCIDR")?;
    }
    if !matches!(file.bind_address.as_str(), "" | "0.0.0.0" | "::") {
        flags.bind_address = Some(file.bind_address.parse().context("bindAddress")?);
    }
    // Load balancers of an IPv6 cluster could not reach the default address.
    if file.bind_address.contains(':') && flags.healthz_bind_address == "0.0.0.0:10256" {
        "[::]:10256".clone_into(&mut flags.healthz_bind_address);
    }
    set(&mut flags.healthz_bind_address, file.healthz_bind_address);
    set(&mut flags.metrics_bind_address, file.metrics_bind_address);
    set(&mut flags.nodeport_addresses, file.node_port_addresses);
    set(&mut flags.detect_local_mode, file.detect_local_mode);
    set(&mut flags.conntrack_max_per_core, file.conntrack.max_per_core);
    set(&mut flags.conntrack_min, file.conntrack.min);
    set(
        &mut flags.conntrack_tcp_timeout_established,
        file.conntrack.tcp_established_timeout,
    );
    set(
        &mut flags.conntrack_tcp_timeout_close_wait,
        file.conntrack.tcp_close_wait_timeout,
    );
    flags.conntrack_tcp_be_liberal |= file.conntrack.tcp_be_liberal;
    set(&mut flags.conntrack_udp_timeout, file.conntrack.udp_timeout);
    set(
        &mut flags.conntrack_udp_timeout_stream,
        file.conntrack.udp_stream_timeout,
    );
    Ok(flags)
}

/// Writes the configuration the flags stand for (`--write-config-to`).
pub fn write(flags: &Flags, path: &Path) -> Result<()> {
    let text = yaml::to_string(&document(flags));
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn document(flags: &Flags) -> Value {
    let cidrs: Vec<String> = flags.cluster_cidr.iter().map(ToString::to_string).collect();
    let backend = json!({
        "masqueradeBit": flags.masquerade_bit,
        "masqueradeAll": flags.masquerade_all,
        "minSyncPeriod": flags.min_sync_period,
    });
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": flags.kubeconfig.clone().unwrap_or_default()},
        "hostnameOverride": flags.hostname_override.clone().unwrap_or_default(),
        "mode": flags.proxy_mode,
        "detectLocalMode": flags.detect_local_mode,
        "clusterCIDR": cidrs.join(","),
        "bindAddress": flags.bind_address.map(|ip| ip.to_string()).unwrap_or_default(),
        "healthzBindAddress": flags.healthz_bind_address,
        "metricsBindAddress": flags.metrics_bind_address,
        "nodePortAddresses": flags.nodeport_addresses,
        "iptables": backend,
        "nftables": backend,
        "conntrack": {
            "maxPerCore": flags.conntrack_max_per_core,
            "min": flags.conntrack_min,
            "tcpEstablishedTimeout": flags.conntrack_tcp_timeout_established,
            "tcpCloseWaitTimeout": flags.conntrack_tcp_timeout_close_wait,
            "tcpBeLiberal": flags.conntrack_tcp_be_liberal,
            "udpTimeout": flags.conntrack_udp_timeout,
            "udpStreamTimeout": flags.conntrack_udp_timeout_stream,
        },
    })
}

fn set<T>(target: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *target = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(rest: &str) -> Result<Flags> {
        let text =
            format!("apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n{rest}");
        apply(Flags::parse_from(["kube-proxy"]), parse(text.as_bytes())?.0)
    }

    #[test]
    fn a_file_replaces_flags() {
        let flags = load(
            "mode: nftables\nclusterCIDR: 10.1.0.0/16,fd00::/48\nnftables: {masqueradeBit: 5}\nconntrack: {min: 7}\n\
             iptables: {syncPeriod: 30s}\nconfigSyncPeriod: 15m0s\nhealthzBindAddress: 127.0.0.1:1\n",
        )
        .unwrap();
        assert_eq!(
            (
                flags.cluster_cidr.len(),
                flags.masquerade_bit,
                flags.conntrack_min
            ),
            (2, 5, 7)
        );
        assert_eq!(flags.healthz_bind_address, "127.0.0.1:1");
    }

    #[test]
    fn other_modes_use_the_iptables_section() {
        for (mode, expected) in [
            ("iptables", true),
            ("ipvs", true),
            ("''", true),
            ("nftables", false),
        ] {
            let flags = load(&format!("mode: {mode}\niptables: {{masqueradeAll: true}}")).unwrap();
            assert_eq!(flags.masquerade_all, expected, "{mode}");
        }
    }

    #[test]
    fn health_address_follows_the_family_of_the_bind_address() {
        for (fields, expected) in [
            ("bindAddress: 0.0.0.0", "0.0.0.0:10256"),
            ("bindAddress: '::'\nhealthzBindAddress: ''", "[::]:10256"),
            (
                "bindAddress: '::'\nhealthzBindAddress: 0.0.0.0:10256",
                "0.0.0.0:10256",
            ),
        ] {
            assert_eq!(load(fields).unwrap().healthz_bind_address, expected);
        }
    }

    #[test]
    fn empty_values_mean_the_default() {
        let flags = load("metricsBindAddress: ''\nconntrack:\nclusterCIDR: null").unwrap();
        assert_eq!(flags.metrics_bind_address, "127.0.0.1:10249");
    }

    #[test]
    fn unknown_and_unimplemented_fields_warn() {
        let text = "{apiVersion: v, kind: k, conntrack: {mim: 0}, ipvs: {strictARP: true}, winkernel: \
            {enableDSR: false},
            featureGates: {A: false}, nftables: {syncPeriod: 5s}, iptables: {syncPeriod: 0s}, typo: 1}";
        let (_, warnings) = parse(text.as_bytes()).unwrap();
        let fields: Vec<_> = warnings
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(
            fields,
            [
                "conntrack.mim",
                "typo",
                "featureGates",
                "ipvs",
                "nftables.syncPeriod"
            ]
        );
    }

    #[test]
    fn written_flags_are_a_configuration() {
        let flags = Flags::parse_from([
            "kube-proxy",
            "--cluster-cidr=10.1.0.0/16",
            "--conntrack-min=7",
            "--masquerade-all",
        ]);
        let written = yaml::to_string(&document(&flags));
        let read = apply(
            Flags::parse_from(["kube-proxy"]),
            parse(written.as_bytes()).unwrap().0,
        );
        assert_eq!(document(&read.unwrap()), document(&flags));
    }

    #[test]
    fn other_modes_and_kinds_are_refused() {
        assert!(load("mode: kernelspace\n").is_err());
        assert!(load("nftables: {masqueradeBit: 32}\n").is_err());
        assert!(load("clusterCIDR: nonsense\n").is_err());
    }
}
