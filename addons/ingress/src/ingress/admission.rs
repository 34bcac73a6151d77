//! Counts the Ingresses of a namespace against its limits.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

use crate::routing::hosts::{named_hosts, namespace};
use crate::routing::quota::{Exceeded, Resource, Usage};
use crate::routing::settings::Settings;

#[derive(Default)]
pub struct Admission {
    pub admitted: Vec<Arc<Ingress>>,
    pub refused: Vec<(Arc<Ingress>, Exceeded)>,
}

/// Admits `ingresses` in the given order. A refused one leaves its room to later ones.
pub fn admit(ingresses: &[Arc<Ingress>], settings: &Settings) -> Admission {
    let mut shares = HashMap::new();
    let mut admission = Admission::default();
    for ingress in ingresses {
        let namespace = namespace(ingress);
        let share = shares.entry(namespace).or_insert_with(|| Share {
            usage: Usage::new(settings.limit_factor(namespace)),
            hosts: HashSet::new(),
            secrets: HashSet::new(),
        });
        match share.add(ingress) {
            Ok(()) => admission.admitted.push(ingress.clone()),
            Err(exceeded) => admission.refused.push((ingress.clone(), exceeded)),
        }
    }
    admission
}

/// A namespace's usage, with the names that count only once.
struct Share<'a> {
    usage: Usage,
    hosts: HashSet<&'a str>,
    secrets: HashSet<&'a str>,
}

impl<'a> Share<'a> {
    /// The cheap checks come first, because refused Ingresses are examined again at every change.
    fn add(&mut self, ingress: &'a Ingress) -> Result<(), Exceeded> {
        let mut usage = self
            .usage
            .plus(Resource::Ingresses, 1)?
            .plus(Resource::Paths, path_count(ingress))?
            .plus(Resource::IngressTextBytes, text_bytes(ingress))?;
        let hosts = additions(&self.hosts, named_hosts(ingress), &mut usage, Resource::Hosts)?;
        let entry_bytes = |host: &&str| host.len() + namespace(ingress).len();
        usage = usage.plus(Resource::HostBytes, hosts.iter().map(entry_bytes).sum())?;
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let secrets = tls.filter_map(|tls| tls.secret_name.as_deref());
        let secrets = additions(&self.secrets, secrets, &mut usage, Resource::Certificates)?;

        self.usage = usage;
        self.hosts.extend(hosts);
        self.secrets.extend(secrets);
        Ok(())
    }
}

/// Counts and returns the `names` that `known` lacks.
fn additions<'a>(
    known: &HashSet<&'a str>,
    names: impl Iterator<Item = &'a str>,
    usage: &mut Usage,
    resource: Resource,
) -> Result<HashSet<&'a str>, Exceeded> {
    let mut new = HashSet::new();
    for name in names.filter(|name| !known.contains(name)) {
        *usage = usage.plus(resource, new.insert(name).into())?;
    }
    Ok(new)
}

/// An empty rule or TLS entry counts as one, and a default backend once for each rule.
fn path_count(ingress: &Ingress) -> usize {
    let Some(spec) = &ingress.spec else { return 0 };
    let default = usize::from(spec.default_backend.is_some());
    let rules = spec.rules.iter().flatten();
    let rules = rules.map(|rule| rule.http.as_ref().map_or(0, |http| http.paths.len()) + default);
    let tls = spec.tls.iter().flatten();
    let tls = tls.map(|tls| tls.hosts.as_ref().map_or(0, Vec::len));
    rules.chain(tls).map(|count| count.max(1)).sum()
}

fn text_bytes(ingress: &Ingress) -> usize {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let paths = rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths));
    let annotations = ingress.annotations().iter().flat_map(|(key, value)| [key, value]);
    let texts = paths.filter_map(|rule| rule.path.as_ref()).chain(annotations);
    texts.map(String::len).sum()
}
