//! The certificates and credentials that Ingresses use, and the events about them.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::Key;
use keelson_controller::Note;

use super::copies::{Outcome, Outcomes};
use crate::certificate;
use crate::credentials::{Credentials, CredentialsError};
use crate::ingress::Table;
use crate::limits::BCRYPT_COST_MAX;
use crate::routing::options::secrets::{Purpose, Reference};
use crate::routing::warnings::Warnings;

/// Those of the oldest Ingress first.
pub fn in_use(table: &Table) -> Vec<Reference> {
    let secrets = table.certificate_uses().into_iter().map(|used| &used.secret);
    let certificates = secrets
        .chain(&table.settings.default_certificate)
        .map(|key| Purpose::Certificate.of(key));
    certificates
        .chain(table.references().map(|(_, reference)| reference.clone()))
        .collect()
}

/// The same objects in no order, which is cheaper.
pub fn originals(table: &Table) -> impl Iterator<Item = &Key> {
    let certificates = table.tls_secrets().chain(&table.settings.default_certificate);
    certificates.chain(table.references().map(|(_, reference)| &reference.secret))
}

pub fn warnings(table: &Table, settings: &ConfigMap, outcomes: &Outcomes, now: Timestamp) -> Vec<Note> {
    let mut warnings = Warnings::default();
    for (admitted, reference) in table.references() {
        let needs_ca = admitted.options.backend_tls.verify;
        if let Some(problem) = outcomes
            .get(reference)
            .and_then(|outcome| problem(outcome, needs_ca))
        {
            let message = format_args!("{} {} {problem}", reference.purpose.kind(), reference.secret.name);
            warnings.add(&admitted.ingress, "InvalidSecret", message);
        }
    }
    let of_certificate = |key: &Key, host: &str| {
        let error = match &outcomes.get(&Purpose::Certificate.of(key))?.loaded {
            Ok(loaded) => certificate::check(&loaded.certificate()?.0, host, now)
                .err()?
                .into(),
            Err(error) => error.clone(),
        };
        Some(format!("Secret {} {error}", key.name))
    };
    for used in table.certificate_uses() {
        if let Some(message) = of_certificate(&used.secret, &used.host) {
            warnings.add(&used.ingress, "InvalidCertificate", message);
        }
    }
    let of_default = table
        .settings
        .default_certificate
        .as_ref()
        .and_then(|key| of_certificate(key, ""));
    warnings
        .notes
        .extend(of_default.map(|message| Note::warning(settings, "InvalidCertificate", message)));
    warnings.notes
}

/// What is wrong with the credentials of an annotation. It continues "Secret NAME ...".
pub fn problem(outcome: &Outcome, needs_ca: bool) -> Option<String> {
    match outcome.loaded.as_deref() {
        Err(error) => Some(format!("{error}; requests get 503")),
        Ok(Credentials::Backend { verifying: None, .. }) if needs_ca => {
            Some(format!("{}; requests get 503", CredentialsError::Ca))
        }
        Ok(Credentials::Passwords(passwords)) => {
            let line = passwords.unusable_line?;
            Some(format!(
                "has an unusable password hash in line {line}; use bcrypt with a cost of at most {BCRYPT_COST_MAX}"
            ))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::ByteString;
    use k8s_openapi::api::core::v1::Secret;
    use keelson_controller::{Plan, Verb};
    use serde_json::json;

    use super::*;
    use crate::certificate::CertificateError;
    use crate::controller::copies::{self, Inputs, Original};
    use crate::credentials;
    use crate::ingress::tests::{ingress, table, tls_secret, with_annotations, with_tls};

    fn plan_for(table: &Table, source: Option<&Secret>, copies: &[Arc<Secret>], now: &str) -> Plan {
        let inputs = Inputs {
            used: &in_use(table),
            is_complete: true,
            copies,
            settings: &table.settings,
        };
        let find = |_: &Reference| Some(source.map(Original::of_secret).ok_or(CertificateError::Missing));
        let mut outcomes = Outcomes::new();
        let mut plan = copies::plan(&inputs, find, &mut outcomes);
        plan.report.notes = warnings(table, &ConfigMap::default(), &outcomes, now.parse().unwrap());
        plan
    }

    #[test]
    fn copies_stay_until_all_uses_are_known() {
        let copies = [Arc::new(credentials::copy::render(
            &Purpose::GatewayCa.of(&Key::new("a", "ca")),
            Default::default(),
        ))];
        for is_complete in [false, true] {
            let inputs = Inputs {
                used: &[],
                is_complete,
                copies: &copies,
                settings: &Default::default(),
            };
            assert_eq!(
                copies::plan(&inputs, |_| None, &mut Outcomes::new())
                    .actions
                    .len(),
                usize::from(is_complete)
            );
        }
    }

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
        plan_for(&table, source.as_deref(), copies, NOW)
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

    /// The verbs and event messages planned for one Ingress with host `a.test` and Secret `tls`.
    fn plan_tls(source: Option<Secret>, copies: &[Arc<Secret>], now: &str) -> (Vec<Verb>, String) {
        let table = table(&[with_tls(ingress("one/web", "a.test", &["/"]), "a.test")]);
        let plan = plan_for(&table, source.as_ref(), copies, now);
        (
            plan.actions.iter().map(|action| action.verb).collect(),
            plan.report.notes.into_iter().map(|note| note.message).collect(),
        )
    }

    const NOW: &str = "2026-01-01T00:00:00Z";

    #[test]
    fn copy_follows_its_source_and_survives_a_broken_update() {
        let good = tls_secret("a.test");
        let copies = [Arc::new(credentials::copy::render(
            &Purpose::Certificate.of(&Key::of(&good)),
            good.data.clone().unwrap(),
        ))];
        assert_eq!(
            plan_tls(Some(good.clone()), &[], NOW),
            (vec![Verb::Create], String::new())
        );
        assert_eq!(
            plan_tls(Some(good.clone()), &copies, NOW),
            (vec![], String::new())
        );
        assert_eq!(
            plan_tls(Some(tls_secret("*.test")), &copies, NOW),
            (vec![Verb::Update], String::new())
        );
        assert_eq!(
            plan_tls(None, &copies, NOW),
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
                plan_tls(Some(broken), &copies, NOW),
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
        assert_eq!(plan_tls(Some(padded(70_000)), &[], NOW), (vec![], too_large));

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
        let plan = plan_for(&table, Some(&secret), &[], NOW);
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
            let (verbs, message) = plan_tls(Some(tls_secret(host)), &[], now);
            assert_eq!(verbs, [Verb::Create]);
            assert!(message.contains(text), "{message}");
        }
    }
}
