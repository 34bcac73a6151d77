//! The controller's decisions, as pure functions from the routing table to writes and events.
//!
//! A plan has only a few writes for each namespace. Each write changes a watched object, which leads to the next plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress as Address};
use keelson_client::Key;
use keelson_controller::{Action, Note, Plan, Verb};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use rustls::sign::CertifiedKey;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::credentials::{CheckedCredentials, plan_credentials};
use super::pacing::Round;
use crate::certificate::{self, CertificateError, SOURCE_ANNOTATION};
use crate::limits::namespace::CERTIFICATE_BYTES;
use crate::program::COMPONENT;
use crate::routing::hosts::namespace;
use crate::routing::quota::Exceeded;
use crate::routing::warnings::Warnings;
use crate::routing::{Table, quota};

pub fn own_metadata(name: String) -> ObjectMeta {
    ObjectMeta {
        namespace: Some(COMPONENT.to_owned()),
        name: Some(name),
        ..ObjectMeta::default()
    }
}

pub fn plan_backends(table: &Table) -> Plan {
    let mut warnings = Warnings::default();
    for (ingress, backend) in table.backend_uses() {
        if let Err(error) = backend.endpoints() {
            let message = format_args!("Service {} {error}", backend.service.name);
            warnings.add(ingress, "BackendUnavailable", message);
        }
    }
    for (ingress, error) in table.authenticator_errors() {
        warnings.add(ingress, "BackendUnavailable", error.message());
    }
    let mut plan = Plan::nothing();
    plan.report.notes = warnings.notes;
    plan
}

pub fn secrets_in_use(table: &Table) -> impl Iterator<Item = &Key> {
    let certificates = table.tls_secrets().chain(&table.settings.default_certificate);
    certificates.chain(table.references().map(|(_, reference)| &reference.secret))
}

type Loaded = Result<Arc<CertifiedKey>, CertificateError>;

/// The result of loading each Secret in use. Loading an RSA key takes milliseconds, so it is done once per version.
#[derive(Default)]
pub struct LoadedSecrets(BTreeMap<Key, (Arc<Secret>, Loaded)>, CheckedCredentials);

/// Copies the Secrets in use for the proxies. A Secret that becomes unusable keeps its last working copy.
pub fn plan_certificates(
    table: &Table,
    settings: &ConfigMap,
    secret: impl Fn(&Key) -> Result<Option<Arc<Secret>>, Exceeded>,
    copies: &[Arc<Secret>],
    cache: &mut LoadedSecrets,
    now: Timestamp,
) -> Plan {
    let mut plan = plan_credentials(table, &secret, copies, &mut cache.1);
    let mut unused: BTreeMap<_, _> = copies
        .iter()
        .filter_map(|copy| Some((certificate::source_of(copy)?, copy.as_ref())))
        .collect();
    let (mut round, mut previous) = (Round::default(), std::mem::take(&mut cache.0));
    let mut bytes: BTreeMap<&str, usize> = BTreeMap::new();
    let mut loaded: BTreeMap<&Key, Loaded> = BTreeMap::new();
    let (uses, default) = (
        table.certificate_uses(),
        table.settings.default_certificate.as_ref(),
    );
    for key in uses.iter().map(|&used| &used.secret).chain(default) {
        loaded.entry(key).or_insert_with(|| {
            let source = secret(key)?.ok_or(CertificateError::Missing)?;
            let bytes = bytes.entry(&key.namespace).or_default();
            *bytes +=
                certificate::size(&source).max(unused.get(key).map_or(0, |copy| certificate::size(copy)));
            let bytes_max = CERTIFICATE_BYTES * table.settings.limit_factor(&key.namespace);
            quota::check(*bytes, bytes_max, "bytes of certificates")?;
            let copy = unused.remove(key);
            let outcome = match previous.remove(key) {
                Some((version, outcome)) if Arc::ptr_eq(&version, &source) => outcome,
                _ => certificate::load(&source).map(Arc::new),
            };
            let write = outcome.as_ref().ok().and_then(|_| write_copy(&source, copy));
            plan.actions
                .extend(write.filter(|_| round.take_turn(&key.namespace)));
            cache.0.insert(key.clone(), (source, outcome.clone()));
            outcome
        });
    }
    let unused = unused
        .into_iter()
        .filter(|(key, _)| round.take_turn(&key.namespace));
    plan.actions.extend(unused.map(|(_, copy)| Action::delete(copy)));
    let problem = |key: &Key, host: &str| {
        let checked = loaded[key]
            .clone()
            .and_then(|key| certificate::check(&key, host, now));
        checked.err().map(|error| format!("Secret {} {error}", key.name))
    };
    let mut warnings = Warnings::default();
    for used in uses {
        if let Some(message) = problem(&used.secret, &used.host) {
            warnings.add(&used.ingress, "InvalidCertificate", message);
        }
    }
    plan.report.notes.extend(warnings.notes);
    if let Some(message) = default.and_then(|key| problem(key, "")) {
        plan.note(Note::warning(settings, "InvalidCertificate", message));
    }
    plan
}

fn write_copy(source: &Secret, copy: Option<&Secret>) -> Option<Action> {
    let mut data = source.data.clone();
    data.iter_mut()
        .for_each(|data| data.retain(|key, _| certificate::is_own_key(key)));
    if copy.is_some_and(|copy| copy.data == data) {
        return None;
    }
    if let Some(copy) = copy {
        return Some(Action::update(&Secret { data, ..copy.clone() }));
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

/// Sets the addresses of our Ingresses. The status of any other is left to its controller.
pub fn plan_status(table: &Table, ingresses: &[Arc<Ingress>], addresses: &[Address]) -> Plan {
    if addresses.is_empty() {
        // The only proxy is restarting. Clearing the status would make tools delete DNS records.
        return Plan::nothing();
    }
    let ours: BTreeSet<_> = table.admitted().map(|one| &one.ingress.metadata.uid).collect();
    let mut round = Round::default();
    let outdated = ingresses.iter().map(Arc::as_ref).filter(|ingress| {
        let current = ingress
            .status
            .as_ref()
            .and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref());
        ours.contains(&ingress.metadata.uid)
            && current != Some(addresses)
            && round.take_turn(namespace(ingress))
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
        let secret = |_: &Key| Ok(source.clone().map(Arc::new));
        let plan = plan_certificates(
            &table,
            &ConfigMap::default(),
            secret,
            copies,
            &mut LoadedSecrets::default(),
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
    fn certificates_are_limited_and_copied_in_turns() {
        let padded = |bytes: usize| {
            let mut secret = tls_secret("*.test");
            secret
                .data
                .as_mut()
                .unwrap()
                .get_mut("tls.crt")
                .unwrap()
                .0
                .extend(vec![b'\n'; bytes]);
            certificate::trim(&mut secret);
            secret
        };
        let too_large = format!("Secret tls {}", CertificateError::TooLarge);
        assert_eq!(plan(Some(padded(70_000)), &[], NOW), (vec![], too_large));

        let site = |key: String, host: String| {
            let mut site = ingress(&key, &host, &["/"]);
            site["spec"]["tls"] = json!([{"secretName": host}]);
            site
        };
        let many = (0..140).map(|n| site(format!("b/{n}"), format!("{n}.test")));
        let table = table(&Vec::from_iter(
            many.chain([site("a/web".into(), "a.test".into())]),
        ));
        let secret = Arc::new(padded(60_000));
        let (settings, mut cache) = (ConfigMap::default(), LoadedSecrets::default());
        let plan = plan_certificates(
            &table,
            &settings,
            |_| Ok(Some(secret.clone())),
            &[],
            &mut cache,
            NOW.parse().unwrap(),
        );
        assert_eq!(plan.actions.len(), crate::limits::TURNS_PER_ROUND + 1);
        let is_refusal = |note: &Note| {
            note.object.namespace.as_deref() == Some("b") && note.message.ends_with("bytes of certificates")
        };
        assert!(!plan.report.notes.is_empty() && plan.report.notes.iter().all(is_refusal));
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
