//! Finds the certificates that Ingresses ask for and that we may issue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_client::events::EventType;
use keelson_controller::Note;
use kube::ResourceExt;

use super::limits::HOSTS_MAX;
use super::secret::is_ours;
use crate::routing::quota::Exceeded;
use crate::routing::settings::acme::{CERT_MANAGER_ANNOTATIONS, SETTING};
use crate::routing::warnings::Warnings;
use crate::routing::{CertificateUse, Table};

const SKIPPED: &str = "AcmeSkipped";

#[derive(Clone)]
pub struct Request {
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    /// The oldest Ingress that asks. It gets the events.
    pub ingress: Arc<Ingress>,
    /// The Secret, which is ours, if it exists.
    pub current: Option<Arc<Secret>>,
}

impl Request {
    pub fn version(&self) -> Option<String> {
        self.current.as_ref().and_then(|secret| secret.resource_version())
    }
}

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("the cluster has no valid setting {SETTING}")]
    NoIssuer,
    #[error("an Ingress that uses it has an annotation for cert-manager")]
    CertManager,
    #[error("someone else wrote its certificate. Delete it to get one by ACME")]
    Foreign,
    #[error("it has more than {HOSTS_MAX} hosts")]
    TooManyHosts,
    #[error("{0}")]
    Quota(#[from] Exceeded),
}

/// One request for each Secret, and the reasons for what is left out.
pub fn requests(
    table: &Table,
    secret: impl Fn(&Key) -> Result<Option<Arc<Secret>>, Exceeded>,
) -> (Vec<Request>, Vec<Note>) {
    let admitted = table.tenants.values().flat_map(|tenant| &tenant.admitted);
    let asking = admitted.filter(|one| one.options.acme);
    let asking = BTreeSet::from_iter(asking.map(|one| Key::of(one.ingress.as_ref())));
    if asking.is_empty() {
        return Default::default();
    }
    let mut by_secret: BTreeMap<&Key, Vec<&CertificateUse>> = BTreeMap::new();
    for used in table.certificate_uses() {
        by_secret.entry(&used.secret).or_default().push(used);
    }
    let (mut requests, mut warnings) = (Vec::new(), Warnings::default());
    for (key, mut uses) in by_secret {
        let has_cert_manager = uses.iter().any(|used| is_for_cert_manager(&used.ingress));
        uses.retain(|used| !used.host.is_empty() && asking.contains(&Key::of(used.ingress.as_ref())));
        let Some(first) = uses.first() else { continue };
        let (wildcards, named): (Vec<&CertificateUse>, Vec<_>) =
            uses.iter().copied().partition(|used| used.host.starts_with('*'));
        let hosts = BTreeSet::from_iter(named.iter().map(|used| used.host.clone()));
        let current = match secret(key) {
            _ if table.settings.acme_issuer.is_none() => Err(Obstacle::NoIssuer),
            _ if has_cert_manager => Err(Obstacle::CertManager),
            Ok(Some(secret)) if !is_ours(&secret) => Err(Obstacle::Foreign),
            _ if hosts.len() > HOSTS_MAX => Err(Obstacle::TooManyHosts),
            found => found.map_err(Obstacle::from),
        };
        let current = match current {
            Ok(current) => current,
            Err(obstacle) => {
                let message = format!("Secret {} gets no certificate: {obstacle}", key.name);
                uses.iter()
                    .for_each(|used| warnings.add(&used.ingress, SKIPPED, &message));
                continue;
            }
        };
        for used in wildcards {
            let message = format!(
                "Host {} is left out: HTTP-01 cannot validate a wildcard",
                used.host
            );
            warnings.add(&used.ingress, "AcmeWildcard", message);
        }
        requests.extend((!hosts.is_empty()).then(|| Request {
            secret: key.clone(),
            hosts,
            ingress: first.ingress.clone(),
            current,
        }));
    }
    // Where every Ingress asks by default, a certificate from elsewhere is no mistake.
    if table.settings.defaults.acme && table.settings.acme_issuer.is_some() {
        let skipped = warnings.notes.iter_mut().filter(|note| note.reason == SKIPPED);
        skipped.for_each(|note| note.type_ = EventType::Normal);
    }
    (requests, warnings.notes)
}

fn is_for_cert_manager(ingress: &Ingress) -> bool {
    let annotations = ingress.annotations();
    CERT_MANAGER_ANNOTATIONS
        .iter()
        .any(|key| annotations.get(*key).is_some_and(|value| value != "false"))
}
