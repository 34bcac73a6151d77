//! The controller's decisions, as pure functions from the routing table to writes and events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress as Address};
use keelson_client::Key;
use keelson_controller::{Action, Note, Plan, Verb};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::COMPONENT;
use crate::certificate::{self, CertificateError, SOURCE_ANNOTATION};
use crate::routing::{Table, ownership};

fn own_metadata(name: String) -> ObjectMeta {
    ObjectMeta {
        namespace: Some(COMPONENT.to_owned()),
        name: Some(name),
        ..ObjectMeta::default()
    }
}

/// Records the owner of each host and reports the table's warnings.
pub fn plan_hosts(table: &Table, record: Option<&ConfigMap>) -> Plan {
    let owners = table
        .owners
        .iter()
        .map(|(host, owner)| (ownership::record_key(host), owner.clone()));
    let data = Some(BTreeMap::from_iter(owners)).filter(|data| !data.is_empty());
    let mut plan = Plan::nothing();
    plan.report.notes.clone_from(&table.warnings);
    if data.as_ref() != record.and_then(|record| record.data.as_ref()) {
        plan.actions.push(match record {
            Some(record) => Action::update(&ConfigMap {
                data,
                ..record.clone()
            }),
            None => Action::create(&ConfigMap {
                metadata: own_metadata(ownership::RECORD.to_owned()),
                data,
                ..ConfigMap::default()
            }),
        });
    }
    plan
}

pub fn plan_backends(table: &Table) -> Plan {
    let mut plan = Plan::nothing();
    for route in table.routes() {
        if let Some(backend) = &route.backend
            && let Err(error) = backend.endpoints()
        {
            let message = format!("Service {} {error}", backend.service.name);
            plan.note(Note::warning(
                route.ingress.as_ref(),
                "BackendUnavailable",
                message,
            ));
        }
    }
    plan
}

pub fn secrets_in_use(table: &Table) -> impl Iterator<Item = &Key> {
    table
        .certificate_uses
        .iter()
        .map(|used| &used.secret)
        .chain(&table.settings.default_certificate)
}

/// Copies the Secrets in use for the proxies. A Secret that becomes unusable keeps its last working copy.
pub fn plan_certificates(
    table: &Table,
    settings: &ConfigMap,
    secret: impl Fn(&Key) -> Option<Arc<Secret>>,
    copies: &[Arc<Secret>],
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    let mut unused: BTreeMap<_, _> = copies
        .iter()
        .filter_map(|copy| Some((certificate::source_of(copy)?, copy.as_ref())))
        .collect();
    let mut loaded = BTreeMap::new();
    for key in secrets_in_use(table) {
        loaded.entry(key).or_insert_with(|| {
            let source = secret(key).ok_or(CertificateError::Missing)?;
            let copy = unused.remove(key);
            certificate::load(&source).inspect(|_| plan.actions.extend(write_copy(&source, copy)))
        });
    }
    plan.actions.extend(unused.into_values().map(Action::delete));
    let problem = |key: &Key, host: &str| {
        let checked = loaded[key]
            .as_ref()
            .map_err(Clone::clone)
            .and_then(|key| certificate::check(key, host, now));
        checked.err().map(|error| format!("Secret {} {error}", key.name))
    };
    for used in &table.certificate_uses {
        if let Some(message) = problem(&used.secret, &used.host) {
            plan.note(Note::warning(
                used.ingress.as_ref(),
                "InvalidCertificate",
                message,
            ));
        }
    }
    if let Some(message) = table
        .settings
        .default_certificate
        .as_ref()
        .and_then(|key| problem(key, ""))
    {
        plan.note(Note::warning(settings, "InvalidCertificate", message));
    }
    plan
}

fn write_copy(source: &Secret, copy: Option<&Secret>) -> Option<Action> {
    let data = source.data.clone();
    if let Some(copy) = copy {
        return (copy.data != data).then(|| Action::update(&Secret { data, ..copy.clone() }));
    }
    let key = Key::of(source).to_string();
    let mut copy = Secret {
        metadata: own_metadata(format!("tls-{:.32x}", Sha256::digest(&key))),
        type_: Some("kubernetes.io/tls".to_owned()),
        data,
        ..Secret::default()
    };
    copy.annotations_mut().insert(SOURCE_ANNOTATION.to_owned(), key);
    Some(Action::create(&copy))
}

/// Where clients reach the proxy: the load balancer addresses of its Service, or else the nodes.
pub fn addresses(service: Option<&Service>, slices: &[Arc<EndpointSlice>]) -> Vec<Address> {
    let balancer =
        service.and_then(|service| service.status.as_ref()?.load_balancer.as_ref()?.ingress.clone());
    let mut found: BTreeSet<_> = balancer
        .into_iter()
        .flatten()
        .map(|one| (one.ip, one.hostname))
        .collect();
    if found.is_empty() {
        let nodes = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        found.extend(nodes.map(|node| (node.addresses.first().cloned(), None)));
    }
    found
        .into_iter()
        .map(|(ip, hostname)| Address {
            ip,
            hostname,
            ports: None,
        })
        .collect()
}

/// Sets the addresses of our Ingresses. The status of any other is left to its controller.
pub fn plan_status(table: &Table, ingresses: &[Arc<Ingress>], addresses: &[Address]) -> Plan {
    if addresses.is_empty() {
        // The only proxy is restarting. Clearing the status would make tools delete DNS records.
        return Plan::nothing();
    }
    let ours: BTreeSet<_> = table
        .ingresses
        .iter()
        .map(|ingress| &ingress.metadata.uid)
        .collect();
    let outdated = ingresses.iter().map(Arc::as_ref).filter(|ingress| {
        let current = ingress
            .status
            .as_ref()
            .and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref());
        ours.contains(&ingress.metadata.uid) && current != Some(addresses)
    });
    let patch = json!({"status": {"loadBalancer": {"ingress": addresses}}});
    Plan::of(
        outdated
            .map(|ingress| Action::patch(Verb::MergePatch, ingress, patch.clone()).to_subresource("status"))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::tests::{ingress, table, tls_secret, with_tls};

    /// The verbs and event messages planned for one Ingress with host `a.test` and Secret `tls`.
    fn plan(source: Option<Secret>, copies: &[Arc<Secret>], now: &str) -> (Vec<Verb>, String) {
        let table = table(&[with_tls(ingress("one/web", "a.test", &["/"]), "a.test")]);
        let secret = |_: &Key| source.clone().map(Arc::new);
        let plan = plan_certificates(
            &table,
            &ConfigMap::default(),
            secret,
            copies,
            now.parse().unwrap(),
        );
        (
            plan.actions.iter().map(|action| action.verb).collect(),
            plan.report.notes.into_iter().map(|note| note.message).collect(),
        )
    }

    const NOW: &str = "2026-01-01T00:00:00Z";

    #[test]
    fn copy_follows_its_source_and_survives_a_broken_update() {
        let good = tls_secret("a.test");
        let copies = [Arc::new(
            serde_json::from_value(write_copy(&good, None).unwrap().body).unwrap(),
        )];
        assert_eq!(
            plan(Some(good.clone()), &[], NOW),
            (vec![Verb::Create], String::new())
        );
        assert_eq!(plan(Some(good.clone()), &copies, NOW), (vec![], String::new()));
        assert_eq!(
            plan(Some(tls_secret("*.test")), &copies, NOW),
            (vec![Verb::Update], String::new())
        );
        assert_eq!(
            plan(None, &copies, NOW),
            (vec![Verb::Delete], "Secret tls does not exist".into())
        );
        let other = tls_secret("a.test").data.unwrap();
        for (field, value, error) in [
            ("tls.key", "tls.key", CertificateError::Mismatch),
            ("tls.key", "tls.crt", CertificateError::Key),
            ("tls.crt", "tls.key", CertificateError::Certificate),
        ] {
            let mut broken = good.clone();
            broken
                .data
                .as_mut()
                .unwrap()
                .insert(field.into(), other[value].clone());
            assert_eq!(
                plan(Some(broken), &copies, NOW),
                (vec![], format!("Secret tls {error}"))
            );
        }
    }

    #[test]
    fn expired_or_misnamed_certificates_are_served_with_a_warning() {
        for (host, now, text) in [
            ("b.test", NOW, "not valid for a.test"),
            ("a.test", "5000-01-01T00:00:00Z", "only valid from"),
        ] {
            let (verbs, message) = plan(Some(tls_secret(host)), &[], now);
            assert_eq!(verbs, [Verb::Create]);
            assert!(message.contains(text), "{message}");
        }
    }
}
