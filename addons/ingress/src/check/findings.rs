//! Derives the findings from the objects of a cluster. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::api::networking::v1::Ingress;
use keelson_controller::Note;
use kube::ResourceExt;

use super::old_settings;
use crate::ingress::Table;
use crate::ingress::authenticators::AuthenticatorError;
use crate::ingress::compile::Compiler;
use crate::ingress::tenant::TenantCompiler;
use crate::limits::EVENT_MESSAGE_BYTES_MAX;
use crate::routing::backend::BackendError;
use crate::routing::configuration::Configuration;
use crate::routing::quota::Held;

/// The reasons that leave every rule working.
const HARMLESS: [&str; 5] = [
    "AnnotationIgnored",
    "DefaultsDiffer",
    "HostClaimed",
    "PathWidened",
    "SettingIgnored",
];

#[derive(Default)]
pub(super) struct Cluster {
    pub ingresses: Vec<Ingress>,
    pub services: Vec<Service>,
    /// Keelson's, as they will be after the move.
    pub settings: ConfigMap,
    /// Those of ingress-nginx.
    pub old_settings: Vec<ConfigMap>,
    /// What could not be read, and why.
    pub gaps: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Finding {
    pub line: String,
    /// A site may break or open.
    pub is_serious: bool,
}

/// The events about annotations that `ingress` would get on its own, each as one line.
pub(crate) fn annotation_warnings(mut ingress: Ingress, configuration: &Arc<Configuration>) -> Vec<String> {
    // Paths do not affect them, and their expressions can take long to compile.
    let rules = ingress
        .spec
        .iter_mut()
        .flat_map(|spec| spec.rules.iter_mut().flatten());
    rules.for_each(|rule| rule.http = None);
    let mut notes = Vec::from_iter(compile(vec![ingress], configuration).warnings());
    notes.sort_by_cached_key(line);
    notes.retain(|note| matches!(note.reason, "AnnotationIgnored" | "AccessBlocked"));
    let warning = |Note { object, message, .. }| {
        let message = &message[..message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX)];
        // kubectl prints equal warnings only once, and does not say which object they are about.
        printable(&format!("Ingress {}: {message}", object.name.unwrap_or_default()))
    };
    notes.into_iter().map(warning).collect()
}

/// The events that the Ingresses would get, apart from those about Secrets and endpoints, and the differences
/// from ingress-nginx.
pub(super) fn findings(cluster: Cluster) -> BTreeSet<Finding> {
    let configuration = Arc::new(Configuration::for_every_class(&cluster.settings));
    let table = compile(cluster.ingresses, &configuration);
    let incomplete = table
        .admitted()
        .filter(|one| one.options.is_incomplete)
        .map(|one| &one.ingress.metadata);
    let incomplete = BTreeSet::from_iter(incomplete.map(|metadata| (&metadata.namespace, &metadata.name)));
    let notes = table
        .warnings()
        .chain(table.narrower_rules())
        .chain(unusable_services(&table, &by_namespace(cluster.services)))
        .chain(
            cluster
                .old_settings
                .iter()
                .flat_map(|map| old_settings::compare(map, &table.settings)),
        );
    let found = notes.map(|note| Finding {
        is_serious: !HARMLESS.contains(&note.reason)
            || note.reason == "AnnotationIgnored"
                && incomplete.contains(&(&note.object.namespace, &note.object.name)),
        line: line(&note),
    });
    let gaps = cluster.gaps.iter().map(|gap| Finding {
        line: printable(&format!("NotChecked: {gap}")),
        is_serious: true,
    });
    found.chain(gaps).collect()
}

fn by_namespace<K: ResourceExt + Default>(mut objects: Vec<K>) -> BTreeMap<String, Held<K>> {
    objects.sort_by_cached_key(K::name_any);
    let mut held = BTreeMap::<_, Held<K>>::new();
    for object in objects {
        held.entry(object.namespace().unwrap_or_default())
            .or_default()
            .objects
            .push(Arc::new(object));
    }
    held
}

fn compile(ingresses: Vec<Ingress>, configuration: &Arc<Configuration>) -> Table {
    let tenants = by_namespace(ingresses).into_iter().map(|(namespace, held)| {
        let mut compiler = TenantCompiler::default();
        compiler.compile(held, configuration);
        (namespace, compiler.tenant)
    });
    Compiler::default().compile(configuration, tenants.collect(), Vec::new())
}

/// A missing Service or endpoint does not count, because it fails under any controller.
fn unusable_services(table: &Table, services: &BTreeMap<String, Held<Service>>) -> Vec<Note> {
    for (own, tenant) in table.tenants.iter() {
        let targets = tenant.authenticator_namespaces().into_iter();
        let shared = targets
            .filter_map(|target| Some(tenant.admit_authenticators(own, target, services.get(target)?)));
        for backend in shared.flatten().chain(tenant.backends.values()) {
            backend.update(
                services
                    .get(&backend.service.namespace)
                    .and_then(|held| held.get(&backend.service.name)),
                &[],
            );
        }
    }
    let backends = table.backend_uses().filter_map(|(ingress, backend)| {
        let error = backend
            .endpoints()
            .err()
            .filter(|error| *error == BackendError::ExternalName)?;
        Some((ingress, format!("Service {} {error}", backend.service.name)))
    });
    let authenticators = table
        .authenticator_errors()
        .filter_map(|(ingress, error)| match &error {
            AuthenticatorError::Unavailable(cause) if *cause != BackendError::ExternalName => None,
            _ => Some((ingress, error.message())),
        });
    backends
        .chain(authenticators)
        .map(|(ingress, message)| Note::warning(ingress, "BackendUnavailable", message))
        .collect()
}

fn line(note: &Note) -> String {
    let [namespace, name] =
        [&note.object.namespace, &note.object.name].map(|part| part.as_deref().unwrap_or_default());
    printable(&format!("{namespace}/{name}: {}: {}", note.reason, note.message))
}

/// Paths and messages hold tenants' text, which must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
