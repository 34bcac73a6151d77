//! Counts the Ingresses of a namespace against its limits.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

use crate::limits::namespace::{CERTIFICATES, HOST_BYTES, HOSTS, INGRESSES, PATHS, TEXT_BYTES};
use crate::routing::hosts::{named_hosts, namespace};
use crate::routing::quota::{Exceeded, check};
use crate::routing::settings::Settings;

#[derive(Default)]
pub struct Admission {
    pub admitted: Vec<Arc<Ingress>>,
    pub refused: Vec<(Arc<Ingress>, Exceeded)>,
}

/// Admits `ingresses` in the given order. A refused one leaves its room to later ones.
pub fn admit(ingresses: &[Arc<Ingress>], settings: &Settings) -> Admission {
    let mut usage: HashMap<&str, Usage> = HashMap::new();
    let mut admission = Admission::default();
    for ingress in ingresses {
        let namespace = namespace(ingress);
        let usage = usage.entry(namespace).or_default();
        match usage.add(ingress, settings.limit_factor(namespace)) {
            Ok(()) => admission.admitted.push(ingress.clone()),
            Err(exceeded) => admission.refused.push((ingress.clone(), exceeded)),
        }
    }
    admission
}

#[derive(Default)]
struct Usage<'a> {
    ingresses: usize,
    paths: usize,
    text_bytes: usize,
    host_bytes: usize,
    hosts: HashSet<&'a str>,
    secrets: HashSet<&'a str>,
}

impl<'a> Usage<'a> {
    /// The cheap checks come first, because refused Ingresses are examined again at every change.
    fn add(&mut self, ingress: &'a Ingress, factor: usize) -> Result<(), Exceeded> {
        check(self.ingresses + 1, INGRESSES * factor, "Ingresses")?;
        let paths = self.paths + path_count(ingress);
        check(paths, PATHS * factor, "paths and TLS hosts")?;
        let text_bytes = self.text_bytes + text_bytes(ingress);
        check(text_bytes, TEXT_BYTES * factor, "bytes of paths and annotations")?;
        let hosts = additions(&self.hosts, named_hosts(ingress), HOSTS * factor, "hosts")?;
        let entry_bytes = |host: &&str| host.len() + namespace(ingress).len();
        let host_bytes = self.host_bytes + hosts.iter().map(entry_bytes).sum::<usize>();
        check(host_bytes, HOST_BYTES, "bytes of host names")?;
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let secrets = tls.filter_map(|tls| tls.secret_name.as_deref());
        let secrets = additions(&self.secrets, secrets, CERTIFICATES * factor, "certificates")?;

        self.ingresses += 1;
        (self.paths, self.text_bytes, self.host_bytes) = (paths, text_bytes, host_bytes);
        self.hosts.extend(hosts);
        self.secrets.extend(secrets);
        Ok(())
    }
}

/// The `names` that `known` lacks, if both together are within the limit.
fn additions<'a>(
    known: &HashSet<&'a str>,
    names: impl Iterator<Item = &'a str>,
    limit: usize,
    unit: &'static str,
) -> Result<HashSet<&'a str>, Exceeded> {
    let mut new = HashSet::new();
    for name in names.filter(|name| !known.contains(name)) {
        new.insert(name);
        check(known.len() + new.len(), limit, unit)?;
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
