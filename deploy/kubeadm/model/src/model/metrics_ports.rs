//! `openMetricsPorts`, a shorthand in configuration files. It is stored as the components' ordinary settings, which
//! joining nodes and earlier releases already understand.

use serde_json::json;

use crate::model::cluster::Cluster;
use crate::model::configuration::{Arg, take};

const PROXY_FIELD: &str = "metricsBindAddress";
const PROXY_ADDRESS: &str = "0.0.0.0:10249";

/// Opens the ports to other hosts, or returns them to loopback.
pub(crate) fn expand(own: Option<bool>, default: Option<bool>, cluster: &mut Cluster) {
    match (own, default) {
        // An address that is open already is kept.
        (Some(open), _) => change(cluster, open, |address| open && exposed(address).is_some()),
        // A machine's default opens only the ports for which the settings name no address.
        (None, Some(true)) => change(cluster, true, |address| !address.is_empty()),
        (None, _) => {}
    }
}

fn change(cluster: &mut Cluster, open: bool, is_kept: impl Fn(&str) -> bool) {
    let has_store = cluster.is_stacked();
    let config = &mut cluster.config;
    let flags = [
        (
            &mut config.controller_manager.extra_args,
            "bind-address",
            "0.0.0.0",
            open,
        ),
        (&mut config.scheduler.extra_args, "bind-address", "0.0.0.0", open),
        (
            &mut config.etcd.local.extra_args,
            "listen-metrics-urls",
            "http://0.0.0.0:2381",
            open && has_store,
        ),
        // Upstream's kube-proxy ignores the flag beside a configuration file.
        (
            &mut cluster.keelson.proxy.extra_args,
            "metrics-bind-address",
            PROXY_ADDRESS,
            open && cluster.proxy.is_none(),
        ),
    ];
    for (args, name, value, is_wanted) in flags {
        args.retain(|arg| arg.name != name || is_kept(&arg.value));
        if is_wanted && args.iter().all(|arg| arg.name != name) {
            args.push(Arg::new(name, value));
        }
    }
    if let Some(file) = cluster.proxy.as_mut().filter(|file| file.is_object()) {
        if !open {
            take(file, &format!("/{PROXY_FIELD}"));
        } else if !file[PROXY_FIELD].as_str().is_some_and(is_kept) {
            file[PROXY_FIELD] = json!(PROXY_ADDRESS);
        }
    }
}

/// The first of a list of addresses or URLs that is not on loopback, without its scheme.
pub(crate) fn exposed(list: &str) -> Option<&str> {
    let is_local = |address: &str| {
        ["127.", "[::1]", "localhost"]
            .iter()
            .any(|start| address.starts_with(start))
            || matches!(address, "" | "::1")
    };
    let mut addresses = list.split(',').filter_map(|one| one.rsplit("//").next());
    addresses.find(|address| !is_local(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::{Configuration, parse};
    use crate::model::firewall::Traffic;
    use crate::model::settings::Settings;
    use crate::render::{openings, units};

    fn file(value: &str) -> anyhow::Result<Configuration> {
        parse(&format!(
            "{{apiVersion: kubeadm.keelson.io/v1alpha1, kind: KeelsonConfiguration, openMetricsPorts: {value}}}"
        ))
    }

    fn open_ports(settings: &Settings) -> Vec<u16> {
        let all = openings::of(settings, &[]).unwrap();
        let is_open = |port: &u16| {
            all.iter()
                .any(|one| matches!(one.traffic, Traffic::Input(_, "tcp", ports) if ports.0 == *port))
        };
        [2381, 9153, 10249, 10257, 10259]
            .into_iter()
            .filter(is_open)
            .collect()
    }

    #[test]
    fn one_setting_opens_and_closes_the_ports_and_the_firewall() {
        for proxy in [None, Some(json!({"metricsBindAddress": "127.0.0.1:10249"}))] {
            let mut settings = crate::testing::sample();
            settings.cluster.proxy = proxy;
            assert_eq!(open_ports(&settings), [9153]);
            settings.cluster = settings.cluster.with(&file("true").unwrap()).unwrap();
            assert_eq!(open_ports(&settings), [2381, 9153, 10249, 10257, 10259]);
            let again = settings.cluster.with(&file("true").unwrap()).unwrap();
            assert_eq!(json!(again), json!(settings.cluster));
            settings.cluster = settings.cluster.with(&file("false").unwrap()).unwrap();
            assert_eq!(open_ports(&settings), [9153]);
        }
    }

    #[test]
    fn ipv6_node_opens_the_ports_on_ipv6() {
        let mut settings = crate::testing::sample();
        settings.node.address = "fd00::7".parse().unwrap();
        settings.cluster.update(&file("true").unwrap());
        let text: String = units::of(&settings).unwrap().iter().map(units::render).collect();
        for flag in [
            "--listen-metrics-urls=http://[::]:2381",
            "--metrics-bind-address=[::]:10249",
        ] {
            assert!(text.contains(flag), "{flag}");
        }
    }
}
