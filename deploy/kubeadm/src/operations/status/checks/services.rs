//! The checks of cluster DNS and of the Service `kubernetes`, from the probe or else from the host.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use ipnet::IpNet;

use crate::host::probe::guard::Guard;
use crate::host::probe::pod::Pod;
use crate::host::probe::traffic::{connect, persist, resolve};
use crate::model::addons;
use crate::model::checks::{Check, DNS, SERVICE};
use crate::model::settings::{Settings, source_towards};
use crate::operations::status::advice;
use crate::render::{dns_pods, objects};

const DNS_PORT: u16 = 53;
const API_PORT: u16 = 443;

pub(super) struct Targets {
    api: IpAddr,
    /// The server that the kubelet gives to pods.
    dns: Option<IpAddr>,
    /// The same, unless the settings name a server outside the cluster, which only an unguarded probe can reach.
    guarded_dns: Option<IpAddr>,
    /// Whether the operator has turned cluster-dns off.
    is_dns_replaced: bool,
    name: String,
    /// The address of this node's cluster-dns, if pods use it.
    own_dns: Option<IpAddr>,
    has_dns_pods: bool,
    has_own_proxy: bool,
}

impl Targets {
    pub(super) fn of(settings: &Settings) -> anyhow::Result<Self> {
        let (kubelet, cluster) = (objects::node_kubelet_configuration(settings)?, &settings.cluster);
        let dns: Option<IpAddr> = kubelet["clusterDNS"][0]
            .as_str()
            .and_then(|text| text.parse().ok());
        let is_dns_replaced = cluster.config.dns.disabled;
        let is_own = !is_dns_replaced && dns == Some(settings.service_address(10)?);
        let is_service = |address: &IpAddr| {
            let mut ranges = cluster.service_cidr().split(',').flat_map(str::parse::<IpNet>);
            ranges.any(|range| range.contains(address))
        };
        // Pods complete short names with the kubelet's domain.
        let domain = kubelet["clusterDomain"].as_str().filter(|text| !text.is_empty());
        let domain = domain.unwrap_or(cluster.dns_domain());
        Ok(Self {
            api: settings.service_address(1)?,
            dns,
            guarded_dns: dns.filter(|address| is_own || is_dns_replaced || is_service(address)),
            is_dns_replaced,
            name: format!("kubernetes.default.svc.{}.", domain.trim_end_matches('.')),
            own_dns: is_own.then_some(settings.node.address),
            has_dns_pods: dns_pods::apply_to(cluster),
            has_own_proxy: !cluster.config.proxy.disabled,
        })
    }

    pub(super) fn guarded(&self) -> Vec<(&'static str, IpAddr)> {
        Some(DNS)
            .zip(self.guarded_dns)
            .into_iter()
            .chain([(SERVICE, self.api)])
            .collect()
    }
}

pub(super) struct Path {
    pub targets: Targets,
    pub pod: Option<Arc<Pod>>,
    pub guard: Arc<Guard>,
}

impl Path {
    /// The outer error means that nothing was measured.
    fn send(
        &self,
        to: SocketAddr,
        attempt: impl Fn(SocketAddr, Duration) -> io::Result<()> + Sync,
    ) -> anyhow::Result<io::Result<()>> {
        let has_route = self.inside(|| source_towards(to.ip()))?.is_some();
        ensure!(
            has_route,
            "{} no route to {}",
            self.pod.as_ref().map_or("the host has", |_| "pods have"),
            to.ip()
        );
        Ok(persist(|timeout| match self.guard.is_intact() {
            true => self.inside(|| attempt(to, timeout))?,
            false => Err(io::Error::other("the nftables rules were flushed")),
        }))
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        match &self.pod {
            Some(pod) => pod.namespace.enter(work),
            None => Ok(work()),
        }
    }

    fn look_up(&self, server: SocketAddr, timeout: Duration) -> io::Result<()> {
        resolve(server, &self.targets.name, self.targets.api.is_ipv6(), timeout)
    }

    pub(super) fn dns(&self) -> anyhow::Result<Check> {
        let server = self.targets.dns.context("the kubelet has no clusterDNS")?;
        let check = match self.send((server, DNS_PORT).into(), |to, timeout| self.look_up(to, timeout))? {
            Ok(()) => Check::passed(),
            Err(error) => Check::failed(format!(
                "names do not resolve at {server}: {}",
                self.dns_cause(&error)
            )),
        };
        Ok(Check {
            external: self.targets.is_dns_replaced || !self.targets.has_own_proxy,
            ..check
        })
    }

    /// Finds the broken hop by leaving out first the Service and then the pod network.
    fn dns_cause(&self, error: &io::Error) -> String {
        if self.targets.own_dns.is_none() && !self.targets.is_dns_replaced {
            return format!(
                "{error}; that is not the address of cluster-dns, so correct the kubelet's clusterDNS or check that \
                 server"
            );
        }
        if self.guard.has_dropped(DNS) {
            return untranslated("kube-system", "kube-dns");
        }
        let Some(node) = self
            .targets
            .own_dns
            .map(|address| SocketAddr::new(address, DNS_PORT))
        else {
            return format!("{error}; check the pods of the cluster's DNS server");
        };
        let log = advice::log(addons::DNS.unit);
        if error.kind() == ErrorKind::InvalidData {
            return format!(
                "cluster-dns has no address for {} ({error}); {log}",
                self.targets.name
            );
        }
        // Another host may have the node's former address.
        if !crate::model::settings::is_assigned(node.ip()) {
            return format!("{error}; see this node's address row");
        }
        if let Err(error) = persist(|timeout| self.look_up(node, timeout)) {
            return format!("cluster-dns does not answer at {node} ({error}); {log}");
        }
        match self.send(node, |to, timeout| self.look_up(to, timeout)) {
            Ok(Err(_)) => format!(
                "cluster-dns answers the node at {node}, but not pods; allow port 53, UDP and TCP, from the pod range \
                in this node's firewall (see 'kubeadm firewall status')"
            ),
            _ if self.targets.has_dns_pods => format!(
                "{error}; check the DNS pods and the pod network with \
                'kubectl -n kube-system describe pods -l k8s-app=kube-dns'"
            ),
            _ => untranslated("kube-system", "kube-dns"),
        }
    }

    pub(super) fn service(&self) -> anyhow::Result<Check> {
        let address = SocketAddr::new(self.targets.api, API_PORT);
        let check = match self.send(address, |to, timeout| connect(to, timeout).map(drop))? {
            Ok(()) => Check::passed(),
            Err(_) if self.guard.has_dropped(SERVICE) => Check::failed(format!(
                "{address} is unreachable: {}",
                untranslated("default", "kubernetes")
            )),
            Err(error) => Check::failed(format!(
                "the Service kubernetes at {address} does not lead to an API server ({error}); check the API \
                servers, and that this node's firewall forwards the pod range"
            )),
        };
        Ok(Check {
            external: !self.targets.has_own_proxy,
            ..check
        })
    }
}

fn untranslated(namespace: &str, name: &str) -> String {
    format!(
        "kube-proxy has no working endpoint for the Service {name}; check it with \
        'kubectl -n {namespace} describe service {name}', then {}",
        advice::log(addons::PROXY.unit)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asks_for_the_name_that_a_pod_would_ask_for() {
        let mut settings = crate::testing::sample();
        settings.cluster.kubelet = Some(serde_json::json!({"clusterDomain": "k8s.example"}));
        assert_eq!(
            Targets::of(&settings).unwrap().name,
            "kubernetes.default.svc.k8s.example."
        );
    }

    #[test]
    fn unknown_dns_address_is_really_tried_unless_cluster_dns_is_off() {
        let mut settings = crate::testing::sample();
        let is_guarded = |targets: &Targets| targets.guarded().iter().any(|(check, _)| *check == DNS);
        assert!(is_guarded(&Targets::of(&settings).unwrap()));
        settings.cluster.kubelet = Some(serde_json::json!({"clusterDNS": ["192.0.2.53"]}));
        for is_off in [false, true] {
            settings.cluster.config.dns.disabled = is_off;
            let targets = Targets::of(&settings).unwrap();
            assert_eq!((is_guarded(&targets), targets.is_dns_replaced), (is_off, is_off));
        }
    }
}
