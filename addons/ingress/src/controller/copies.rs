//! Checks the Secrets and ConfigMaps in use, and plans their copies for the proxies.
//!
//! A damaged certificate keeps its last working copy. Anything else loses it, so that withdrawn access does not stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_controller::{Action, Plan};
use kube::ResourceExt;

use super::pacing::Round;
use crate::certificate::CertificateError;
use crate::credentials::{self, Credentials, CredentialsError, Data, copy};
use crate::limits::EVENT_ROUND;
use crate::limits::namespace::{CERTIFICATE_BYTES, CERTIFICATES};
use crate::routing::options::secrets::{Purpose, Reference};
use crate::routing::quota::{self, Exceeded};
use crate::routing::settings::Settings;

pub struct Original {
    version: Option<String>,
    data: Data,
}

impl Original {
    pub fn of_secret(secret: &Secret) -> Self {
        Self {
            version: secret.resource_version(),
            data: secret.data.clone().unwrap_or_default(),
        }
    }

    pub fn of_config_map(map: &ConfigMap) -> Self {
        let entries = map.data.clone().into_iter().flatten();
        Self {
            version: map.resource_version(),
            data: entries
                .map(|(key, text)| (key, ByteString(text.into())))
                .collect(),
        }
    }
}

/// `None` while it is not known yet.
pub type Found = Option<Result<Original, CertificateError>>;

#[derive(Clone)]
pub struct Outcome {
    version: Option<String>,
    pub loaded: Result<Arc<Credentials>, CredentialsError>,
    pub has_copy: bool,
}

/// Loading an RSA key takes milliseconds, so it is done once for each version.
pub type Outcomes = BTreeMap<Reference, Outcome>;

pub struct Inputs<'a> {
    /// Earlier ones come first within the limits.
    pub used: &'a [Reference],
    /// Otherwise a copy may be in use without being listed.
    pub is_complete: bool,
    pub copies: &'a [Arc<Secret>],
    pub settings: &'a Settings,
}

/// By namespace and limit: the number of copies and their bytes.
#[derive(Default)]
struct Usage<'a>(BTreeMap<(&'a str, &'static str), (usize, usize)>);

impl<'a> Usage<'a> {
    fn add(&mut self, reference: &'a Reference, size: usize, settings: &Settings) -> Result<(), Exceeded> {
        let (unit, bytes_unit) = match reference.purpose {
            // Their number is limited when Ingresses are admitted.
            Purpose::Certificate => (None, "bytes of certificates"),
            Purpose::GatewayCertificate | Purpose::GatewayCa => {
                (Some("certificates and CAs"), "bytes of certificates and CAs")
            }
            _ => (Some("Secrets in annotations"), "bytes of Secrets in annotations"),
        };
        let namespace = &reference.secret.namespace;
        let (count, bytes) = self.0.entry((namespace, bytes_unit)).or_default();
        (*count, *bytes) = (*count + 1, *bytes + size);
        let factor = settings.limit_factor(namespace);
        unit.map_or(Ok(()), |unit| quota::check(*count, CERTIFICATES * factor, unit))?;
        quota::check(*bytes, CERTIFICATE_BYTES * factor, bytes_unit)
    }
}

/// Replaces `outcomes`. A reference has none while it waits for its namespace's turn.
pub fn plan(inputs: &Inputs, find: impl Fn(&Reference) -> Found, outcomes: &mut Outcomes) -> Plan {
    let copies = inputs
        .copies
        .iter()
        .filter_map(|one| Some((copy::reference_of(one)?, one.as_ref())));
    let (mut unused, mut previous) = (BTreeMap::from_iter(copies), std::mem::take(outcomes));
    let (mut plan, mut round, mut usage) = (Plan::nothing(), Round::default(), Usage::default());
    let (mut seen, mut obsolete) = (BTreeSet::new(), Vec::new());
    let size = |data: &Data| data.values().map(|value| value.0.len()).sum::<usize>();
    for reference in inputs.used.iter().filter(|reference| seen.insert(*reference)) {
        let (purpose, copy) = (reference.purpose, unused.remove(reference));
        let (copied, has_copy) = (copy.and_then(|copy| copy.data.as_ref()), copy.is_some());
        let Some(found) = find(reference) else {
            plan.again_after(EVENT_ROUND);
            continue;
        };
        let admitted = found.and_then(|Original { version, data }| {
            let data = credentials::extract(purpose, data);
            usage.add(
                reference,
                size(&data).max(copied.map_or(0, size)),
                inputs.settings,
            )?;
            Ok((version, data))
        });
        let is_certificate = matches!(purpose, Purpose::Certificate | Purpose::GatewayCertificate);
        let keeps_copy = is_certificate && admitted.is_ok();
        let (version, loaded) = match admitted {
            Err(error) => (None, Err(error.into())),
            Ok((version, data)) => {
                let known = previous
                    .remove(reference)
                    .filter(|known| known.version == version)
                    .map(|known| known.loaded);
                let is_settled = copied == Some(&data) || matches!(known, Some(Err(_)));
                if !is_settled && !round.take_turn(&reference.secret.namespace) {
                    plan.again_after(EVENT_ROUND);
                    continue;
                }
                let loaded = known.unwrap_or_else(|| credentials::load(purpose, &data).map(Arc::new));
                plan.actions
                    .extend((!is_settled && loaded.is_ok()).then(|| write(reference, data, copy)));
                (version, loaded)
            }
        };
        if loaded.is_err() && !keeps_copy {
            obsolete.extend(copy.map(|copy| (reference.clone(), copy)));
        }
        outcomes.insert(
            reference.clone(),
            Outcome {
                version,
                loaded,
                has_copy,
            },
        );
    }
    obsolete.extend(unused.into_iter().filter(|_| inputs.is_complete));
    obsolete.retain(|(reference, _)| round.take_turn(&reference.secret.namespace));
    plan.actions
        .extend(obsolete.into_iter().map(|(_, copy)| Action::delete(copy)));
    plan
}

fn write(reference: &Reference, data: Data, copy: Option<&Secret>) -> Action {
    match copy {
        Some(copy) => Action::update(&Secret {
            data: Some(data),
            ..copy.clone()
        }),
        None => Action::create(&copy::render(reference, data)),
    }
}
