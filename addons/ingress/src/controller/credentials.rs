//! Plans the copies of the credentials that annotations refer to, and reports what keeps a login from working.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use keelson_controller::{Action, Plan};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use sha2::{Digest, Sha256};

use super::pacing::Round;
use crate::certificate::CertificateError;
use crate::credentials::{self, Credentials, CredentialsError, Data, REFERENCE_ANNOTATION};
use crate::limits::BCRYPT_COST_MAX;
use crate::limits::namespace::{CERTIFICATE_BYTES, CERTIFICATES};
use crate::program::COMPONENT;
use crate::routing::Table;
use crate::routing::options::secrets::{Purpose, Reference};
use crate::routing::quota::{self, Exceeded};
use crate::routing::warnings::Warnings;

/// What events need to know about usable credentials.
#[derive(Clone, Copy)]
struct Summary {
    unusable_line: Option<usize>,
    has_ca: bool,
}

type Checked = Result<Summary, CredentialsError>;

/// The result of loading each version of the credentials in use.
#[derive(Default)]
pub struct CheckedCredentials(BTreeMap<Reference, (Arc<Secret>, Checked)>);

fn check(purpose: Purpose, data: &Data) -> Checked {
    let (unusable_line, has_ca) = match credentials::load(purpose, data)? {
        Credentials::Passwords(passwords) => (passwords.unusable_line, false),
        Credentials::ClientCa { .. } => (None, true),
        Credentials::Backend { verifying, .. } => (None, verifying.is_some()),
    };
    Ok(Summary {
        unusable_line,
        has_ca,
    })
}

/// A Secret that becomes unusable loses its copy, so that withdrawn access does not stay.
pub fn plan_credentials(
    table: &Table,
    secret: impl Fn(&Key) -> Result<Option<Arc<Secret>>, Exceeded>,
    copies: &[Arc<Secret>],
    cache: &mut CheckedCredentials,
) -> Plan {
    let (mut plan, mut warnings) = (Plan::nothing(), Warnings::default());
    let copies = copies
        .iter()
        .filter_map(|copy| Some((credentials::reference_of(copy)?, copy.as_ref())));
    let mut unused: BTreeMap<_, _> = copies.collect();
    let (mut round, mut previous) = (Round::default(), std::mem::take(&mut cache.0));
    let mut usage: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    let mut checked: BTreeMap<&Reference, Checked> = BTreeMap::new();
    for (admitted, reference) in table.references() {
        let (key, purpose) = (&reference.secret, reference.purpose);
        let outcome = checked.entry(reference).or_insert_with(|| {
            let source = secret(key)
                .map_err(CertificateError::from)?
                .ok_or(CertificateError::Missing)?;
            let data = credentials::extract(purpose, &source);
            let (count, bytes) = usage.entry(&key.namespace).or_default();
            *count += 1;
            *bytes += data.values().map(|value| value.0.len()).sum::<usize>();
            let factor = table.settings.limit_factor(&key.namespace);
            quota::check(*count, CERTIFICATES * factor, "Secrets in annotations")
                .and(quota::check(
                    *bytes,
                    CERTIFICATE_BYTES * factor,
                    "bytes of Secrets in annotations",
                ))
                .map_err(CertificateError::from)?;
            let outcome = match previous.remove(reference) {
                Some((version, outcome)) if Arc::ptr_eq(&version, &source) => outcome,
                _ => check(purpose, &data),
            };
            if outcome.is_ok() {
                let write = write_copy(reference, data, unused.remove(reference));
                plan.actions
                    .extend(write.filter(|_| round.take_turn(&key.namespace)));
            }
            cache.0.insert(reference.clone(), (source, outcome.clone()));
            outcome
        });
        let needs_ca = purpose == Purpose::BackendTls && admitted.options.backend_tls.verify;
        if let Some(problem) = problem(outcome, needs_ca) {
            warnings.add(
                &admitted.ingress,
                "InvalidSecret",
                format_args!("Secret {} {problem}", key.name),
            );
        }
    }
    let unused = unused
        .iter()
        .filter(|(reference, _)| round.take_turn(&reference.secret.namespace));
    plan.actions.extend(unused.map(|(_, copy)| Action::delete(*copy)));
    plan.report.notes = warnings.notes;
    plan
}

fn problem(checked: &Checked, needs_ca: bool) -> Option<String> {
    match checked {
        Err(error) => Some(format!("{error}; requests get 503")),
        Ok(summary) if needs_ca && !summary.has_ca => Some(format!("{}; requests get 503", CredentialsError::Ca)),
        Ok(summary) => summary.unusable_line.map(|line| {
            format!("has an unusable password hash in line {line}; use bcrypt with a cost of at most {BCRYPT_COST_MAX}")
        }),
    }
}

fn write_copy(reference: &Reference, data: Data, copy: Option<&Secret>) -> Option<Action> {
    let data = Some(data);
    if let Some(copy) = copy {
        return (copy.data != data).then(|| Action::update(&Secret { data, ..copy.clone() }));
    }
    let description = credentials::describe(reference);
    let metadata = ObjectMeta {
        namespace: Some(COMPONENT.to_owned()),
        name: Some(format!("credentials-{:.32x}", Sha256::digest(&description))),
        ..ObjectMeta::default()
    };
    let mut copy = Secret {
        metadata,
        data,
        ..Secret::default()
    };
    copy.annotations_mut()
        .insert(REFERENCE_ANNOTATION.to_owned(), description);
    Some(Action::create(&copy))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use keelson_controller::Verb;

    use super::*;
    use crate::routing::tests::{ingress, table, tls_secret, with_annotations};

    const BASIC: &[(&str, &str)] = &[("auth-type", "basic"), ("auth-secret", "tls")];

    fn plan(annotations: &[(&str, &str)], source: Option<Secret>, copies: &[Arc<Secret>]) -> Plan {
        let table = table(&[with_annotations(
            ingress("one/web", "a.test", &["/"]),
            annotations,
        )]);
        let source = source.map(|mut secret| {
            credentials::trim(&mut secret);
            Arc::new(secret)
        });
        plan_credentials(
            &table,
            |_| Ok(source.clone()),
            copies,
            &mut CheckedCredentials::default(),
        )
    }

    fn with_entry(mut secret: Secret, key: &str, value: impl Into<Vec<u8>>) -> Secret {
        secret
            .data
            .get_or_insert_default()
            .insert(key.to_owned(), ByteString(value.into()));
        secret
    }

    fn created(plan: Plan) -> Arc<Secret> {
        Arc::new(serde_json::from_value(plan.actions.into_iter().next().unwrap().body).unwrap())
    }

    #[test]
    fn copies_only_what_the_reference_needs() {
        let secret = tls_secret("ca.test");
        let ca = secret.data.as_ref().unwrap()["tls.crt"].0.clone();
        let secret = with_entry(with_entry(secret, "ca.crt", ca), "auth", "u:{PLAIN}p");
        let secret = with_entry(
            with_entry(secret, "token", "private"),
            "ann",
            "{PLAIN}p\nroot:{PLAIN}x",
        );
        let data = |annotations: &[_]| {
            created(plan(annotations, Some(secret.clone()), &[]))
                .data
                .clone()
                .unwrap()
        };
        assert_eq!(Vec::from_iter(data(BASIC).keys()), ["auth"]);
        assert_eq!(
            Vec::from_iter(data(&[("auth-tls-secret", "one/tls")]).keys()),
            ["ca.crt"]
        );
        assert_eq!(
            Vec::from_iter(data(&[("proxy-ssl-secret", "tls")]).keys()),
            ["ca.crt", "tls.crt", "tls.key"]
        );
        let map = data(&[BASIC, &[("auth-secret-type", "auth-map")]].concat());
        assert_eq!(map["auth"].0, b"ann:{PLAIN}p\n");
        assert!(
            plan(&[("auth-tls-secret", "other/tls")], Some(secret), &[])
                .actions
                .is_empty()
        );
    }

    #[test]
    fn copy_follows_its_source_and_goes_when_that_is_unusable() {
        let file = |text: &str| Some(with_entry(Secret::default(), "auth", text));
        let copies = [created(plan(BASIC, file("u:{PLAIN}p"), &[]))];
        for (source, verbs, message) in [
            (file("u:{PLAIN}p"), &[][..], ""),
            (
                file("u:{PLAIN}q\nv:clear"),
                &[Verb::Update],
                "Secret tls has an unusable password hash in line 2",
            ),
            (
                file(&"u:{PLAIN}p\n".repeat(30_000)),
                &[Verb::Delete],
                "Secret tls needs the key auth",
            ),
            (
                None,
                &[Verb::Delete],
                "Secret tls does not exist; requests get 503",
            ),
        ] {
            let plan = plan(BASIC, source, &copies);
            assert_eq!(
                Vec::from_iter(plan.actions.iter().map(|action| action.verb)),
                verbs
            );
            let messages = String::from_iter(plan.report.notes.into_iter().map(|note| note.message));
            assert!(
                messages.starts_with(message) && messages.is_empty() == message.is_empty(),
                "{messages}"
            );
        }
    }

    #[test]
    fn oversized_revocation_list_is_not_ignored() {
        let ca = tls_secret("ca.test").data.unwrap()["tls.crt"].0.clone();
        let secret = with_entry(
            with_entry(Secret::default(), "ca.crt", ca),
            "ca.crl",
            vec![b'\n'; 300_000],
        );
        let plan = plan(&[("auth-tls-secret", "tls")], Some(secret), &[]);
        assert!(plan.actions.is_empty() && plan.report.notes[0].message.contains("revocation list"));
    }
}
