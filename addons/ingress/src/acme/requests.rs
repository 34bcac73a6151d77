//! Finds the certificates that Ingresses and listeners ask for and that we may issue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use keelson_client::Key;
use keelson_client::events::EventType;
use keelson_controller::Note;
use kube::{Resource, ResourceExt};

use super::limits::HOSTS_MAX;
use super::secret::is_ours;
use crate::ingress::Table;
use crate::routing::quota::Exceeded;
use crate::routing::settings::acme::{SETTING, is_for_cert_manager};
use crate::routing::warnings::Warnings;

const SKIPPED: &str = "AcmeSkipped";

/// The use of a Secret for one host.
#[derive(Clone, PartialEq)]
pub struct Wish {
    pub object: ObjectReference,
    pub host: String,
    pub secret: Key,
    /// Whether the object has the option `acme`.
    pub asks: bool,
    pub is_for_cert_manager: bool,
    /// `None` for an Ingress.
    pub entrance: Option<Entrance>,
}

/// Where the host of a listener is validated.
#[derive(Clone, PartialEq)]
pub struct Entrance {
    pub gateway: Key,
    /// Of its HTTP port 80.
    pub node_port: Option<u16>,
}

#[derive(Clone)]
pub struct Request {
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    /// By host.
    pub entrances: BTreeMap<String, Option<Entrance>>,
    /// Another namespace asks for one of the hosts too, at another Gateway or among Ingresses.
    pub is_contested: bool,
    /// The first that asks. It gets the events.
    pub object: ObjectReference,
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
    #[error("an object that uses it has an annotation for cert-manager")]
    CertManager,
    #[error("someone else wrote its certificate. Delete it to get one by ACME")]
    Foreign,
    #[error("it has more than {HOSTS_MAX} hosts")]
    TooManyHosts,
    #[error("the Gateway needs an open HTTP listener on port 80")]
    NoHttpListener,
    #[error("{0}")]
    Quota(#[from] Exceeded),
}

pub fn warning(object: &ObjectReference, reason: &'static str, message: String) -> Note {
    Note {
        object: object.clone(),
        type_: EventType::Warning,
        reason,
        message,
    }
}

impl Wish {
    /// Why the certificate cannot have this host.
    fn omission(&self, table: &Table) -> Option<Note> {
        let (reservations, namespace) = (&table.settings.reservations, &self.secret.namespace);
        let (reason, cause) = match self.host.as_str() {
            host if host.starts_with('*') => ("AcmeWildcard", "HTTP-01 cannot validate a wildcard"),
            _ if self.entrance.is_none() => return None,
            "" => {
                return Some(warning(
                    &self.object,
                    SKIPPED,
                    "A listener without a hostname is left out".to_owned(),
                ));
            }
            _ if self.object.namespace.as_ref() != Some(namespace) => {
                (SKIPPED, "its Secret is in another namespace")
            }
            host if !reservations.permits(host, namespace) => {
                (SKIPPED, "it is reserved for other namespaces")
            }
            _ => return None,
        };
        Some(warning(
            &self.object,
            reason,
            format!("Host {} is left out: {cause}", self.host),
        ))
    }
}

fn of_ingresses(table: &Table) -> Vec<Wish> {
    let asking = table.admitted().filter(|one| one.options.acme);
    let asking = BTreeSet::from_iter(asking.map(|one| Key::of(one.ingress.as_ref())));
    let wishes = table.certificate_uses().into_iter().map(|used| Wish {
        object: used.ingress.object_ref(&()),
        host: used.host.clone(),
        secret: used.secret.clone(),
        asks: !used.host.is_empty() && asking.contains(&Key::of(used.ingress.as_ref())),
        is_for_cert_manager: is_for_cert_manager(&used.ingress.metadata),
        entrance: None,
    });
    wishes.collect()
}

/// One request for each Secret, and the reasons for what is left out.
pub fn requests(
    table: &Table,
    listeners: &[Wish],
    secret: impl Fn(&Key) -> Result<Option<Arc<Secret>>, Exceeded>,
) -> (Vec<Request>, Vec<Note>) {
    if !listeners.iter().any(|wish| wish.asks) && !table.admitted().any(|one| one.options.acme) {
        return Default::default();
    }
    let of_ingresses = of_ingresses(table);
    let (mut by_secret, mut askers) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for wish in of_ingresses.iter().chain(listeners) {
        by_secret.entry(&wish.secret).or_default().push(wish);
        askers
            .entry(&wish.host)
            .or_default()
            .extend(wish.asks.then_some(&wish.secret.namespace));
    }
    let (mut requests, mut warnings) = (Vec::new(), Warnings::default());
    for (key, mut wishes) in by_secret {
        let has_cert_manager = wishes.iter().any(|wish| wish.is_for_cert_manager);
        wishes.retain(|wish| wish.asks);
        let mut named = wishes.iter().filter(|wish| wish.omission(table).is_none());
        // Of the wishes for one host, the first counts.
        let mut entrances = BTreeMap::<String, Option<Entrance>>::new();
        entrances.extend(
            named
                .clone()
                .rev()
                .map(|wish| (wish.host.clone(), wish.entrance.clone())),
        );
        let current = match secret(key) {
            _ if table.settings.acme_issuer.is_none() => Err(Obstacle::NoIssuer),
            _ if has_cert_manager => Err(Obstacle::CertManager),
            Ok(Some(secret)) if !is_ours(&secret) => Err(Obstacle::Foreign),
            _ if entrances.len() > HOSTS_MAX => Err(Obstacle::TooManyHosts),
            _ if entrances.values().flatten().any(|one| one.node_port.is_none()) => {
                Err(Obstacle::NoHttpListener)
            }
            found => found.map_err(Obstacle::from),
        };
        let notes = wishes.iter().filter_map(|wish| match &current {
            Ok(_) => wish.omission(table),
            Err(obstacle) => Some(warning(
                &wish.object,
                SKIPPED,
                format!("Secret {} gets no certificate: {obstacle}", key.name),
            )),
        });
        notes.for_each(|note| warnings.push(note));
        requests.extend(named.next().zip(current.ok()).map(|(first, current)| Request {
            secret: key.clone(),
            hosts: entrances.keys().cloned().collect(),
            is_contested: entrances.keys().any(|host| askers[host].len() > 1),
            entrances,
            object: first.object.clone(),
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
