//! Tries what users need from this node: the pod network, DNS, a Service, the cluster's endpoint and the ingress.

mod entrances;
mod pods;
mod services;

use std::net::IpAddr;
use std::sync::Arc;

use tokio::task::spawn_blocking;

pub(super) use self::entrances::endpoint;
use self::services::Targets;
use crate::host::cri;
use crate::host::probe::Owner;
use crate::host::probe::cni::{Configuration, Fault};
use crate::host::probe::guard::Guard;
use crate::host::probe::pod::{self, Network, Pod};
use crate::io::text::describe;
use crate::model::addons::{NETWORK, optional};
use crate::model::checks::{BRIDGE, CNI, Check, Checks, DNS, ENDPOINT, INGRESS, PODS, SERVICE, State};
use crate::model::settings::Settings;

/// Runs the checks, and holds what they need between rounds.
pub(crate) struct Checker {
    settings: Arc<Settings>,
    owner: Owner,
    /// Whether to stay in the host's network.
    pub host_only: bool,
    pod: Option<Arc<Pod>>,
    guard: Option<Arc<Guard>>,
    /// The CNI configuration that has passed its trial.
    tried: Option<Configuration>,
}

impl Checker {
    pub(crate) fn new(settings: Arc<Settings>, owner: Owner) -> Self {
        Self {
            host_only: settings.cluster.keelson.network.disabled,
            settings,
            owner,
            pod: None,
            guard: None,
            tried: None,
        }
    }

    /// Where other nodes reach this node's probe.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.pod
            .iter()
            .flat_map(|pod| &pod.addresses)
            .map(ipnet::IpNet::addr)
            .collect()
    }

    /// Tries every check that applies to this node.
    pub(crate) async fn round(&mut self) -> Checks {
        let (settings, own) = (self.settings.clone(), self.settings.clone());
        let running = blocking(move || crate::host::services::running(own.manager, &own.layout))
            .await
            .unwrap_or_default();
        let (cni, bridge) = (settle(self.cni().await), settle(self.bridge().await));
        let pod = self.pod.clone().filter(|_| bridge.state == State::Passed);
        let pods = async {
            match (&pod, bridge.state) {
                (Some(pod), _) => {
                    settle(pods::other_nodes(&settings, pod, running.get(NETWORK.unit).copied()).await)
                }
                (None, State::Failed) => Check::not_measured("the bridge check fails"),
                (None, _) => bridge.clone(),
            }
        };
        let (pods, services, endpoint, ingress) = tokio::join!(
            pods,
            self.services(pod.clone()),
            endpoint(&settings),
            entrances::ingress(&settings, running.get(optional::INGRESS.unit).copied())
        );
        let [dns, service] =
            services.unwrap_or_else(|error| [(); 2].map(|()| Check::not_measured(describe(&error))));
        let always = [
            (CNI, cni),
            (BRIDGE, bridge),
            (PODS, pods),
            (DNS, dns),
            (SERVICE, service),
        ];
        let all = always
            .into_iter()
            .chain(Some(ENDPOINT).zip(endpoint))
            .chain(Some(INGRESS).zip(ingress));
        all.map(|(name, check)| (name.to_owned(), check)).collect()
    }

    async fn cni(&mut self) -> anyhow::Result<Check> {
        let dir = self.settings.layout.cni_conf();
        let step = format!("correct or remove the first file in {}", dir.display());
        let info = cri::status_info(&self.settings.node.cri_socket).await?;
        let Some(loaded) = info.get("cniconfig").and_then(|text| Configuration::parse(text)) else {
            // A runtime without a configuration makes the node unready.
            return Ok(Check::not_measured(
                "the container runtime shows no CNI configuration",
            ));
        };
        let mut outcome = loaded.require_plugins();
        if outcome.is_ok() && self.tried.as_ref() != Some(&loaded) {
            let loaded = loaded.clone();
            outcome = blocking(move || loaded.try_out()).await?;
        }
        let Err(fault) = outcome else {
            self.tried = Some(loaded);
            return Ok(Check::passed());
        };
        let install = if matches!(fault, Fault::Missing(..)) {
            "install it, or "
        } else {
            ""
        };
        Ok(Check::failed(format!(
            "no pod can start in the network {:?}: {fault}; {install}{step}",
            loaded.name()
        )))
    }

    /// Attaches the probe if necessary, and tries it from the node.
    async fn bridge(&mut self) -> anyhow::Result<Check> {
        let network = Network::read(&self.settings.layout).filter(|_| !self.host_only);
        self.pod
            .take_if(|pod| Some(&pod.network) != network.as_ref() || !pod.is_intact());
        let Some(network) = network else {
            return Ok(Check::not_measured(
                "keelson-network is not the pod network; dns and service are tried from the host",
            ));
        };
        if !pod::has_bridge() {
            return Ok(pods::broken_bridge("it does not exist"));
        }
        let (present, owner) = (self.pod.clone(), self.owner);
        let pod =
            blocking(move || present.map_or_else(|| Pod::attach(owner, &network).map(Arc::new), Ok)).await?;
        self.pod = Some(pod.clone());
        blocking(move || Ok(pods::bridge(&pod))).await
    }

    /// The checks of DNS and of a Service.
    async fn services(&mut self, pod: Option<Arc<Pod>>) -> anyhow::Result<[Check; 2]> {
        let (targets, owner) = (Targets::of(&self.settings)?, self.owner);
        let (present, guarded) = (
            self.guard.take().filter(|guard| guard.is_intact()),
            targets.guarded(),
        );
        let guard =
            blocking(move || present.map_or_else(|| Guard::new(owner, &guarded).map(Arc::new), Ok)).await?;
        self.guard = Some(guard.clone());
        let path = Arc::new(services::Path { targets, pod, guard });
        let same = path.clone();
        let (dns, service) = tokio::join!(blocking(move || path.dns()), blocking(move || same.service()));
        Ok([dns, service].map(settle))
    }
}

/// An error is a fault of the probe, not of what it tries.
fn settle(outcome: anyhow::Result<Check>) -> Check {
    outcome.unwrap_or_else(|error| Check::not_measured(describe(&error)))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    spawn_blocking(work).await?
}
