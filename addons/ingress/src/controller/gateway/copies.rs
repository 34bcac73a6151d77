//! Checks the certificates and CAs that Gateways use, and plans their copies for the proxies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use keelson_controller::Action;
use kube::ResourceExt;

use crate::certificate::CertificateError;
use crate::controller::pacing::Round;
use crate::controller::plans::own_metadata;
use crate::credentials::{self, CredentialsError, Data};
use crate::gateway::material::{MaterialId, ORIGIN_ANNOTATION};
use crate::gateway::model::Model;
use crate::gateway::objects::{Cluster, Kind};
use crate::gateway::policy::Policies;
use crate::gateway::problem::Problem;
use crate::limits::namespace::{CERTIFICATE_BYTES, CERTIFICATES};
use crate::routing::quota;
use crate::routing::settings::Settings;

/// The result for each reference, with the version of the data. A usable one is listed once it has a copy.
#[derive(Default, PartialEq)]
pub struct Checked(BTreeMap<MaterialId, (u128, Result<(), CredentialsError>)>);

/// The state of a list of references.
pub struct Findings {
    pub first_problem: Option<Problem>,
    pub are_all_invalid: bool,
}

impl Checked {
    /// `None` until all are checked. An unusable object is reported with `reason`.
    pub fn findings(
        &self,
        references: &[Result<Key, Problem>],
        id: fn(Key) -> MaterialId,
        reason: &'static str,
    ) -> Option<Findings> {
        let mut problems = Vec::new();
        for reference in references {
            match reference.clone().map(id) {
                Ok(id) => problems.extend(
                    self.0
                        .get(&id)?
                        .1
                        .as_ref()
                        .err()
                        .map(|error| Problem::new(reason, format_args!("{id} {error}"))),
                ),
                Err(problem) => problems.push(problem),
            }
        }
        Some(Findings {
            are_all_invalid: !problems.is_empty() && problems.len() == references.len(),
            first_problem: problems.into_iter().next(),
        })
    }
}

pub fn in_use(model: &Model, cluster: &dyn Cluster) -> BTreeSet<MaterialId> {
    let mut used = BTreeSet::new();
    let mut add = |references: &[Result<Key, Problem>], id: fn(Key) -> MaterialId| {
        used.extend(references.iter().flatten().cloned().map(id))
    };
    for layout in model.gateways.values().map(|gateway| &gateway.layout) {
        add(layout.client_certificate.as_slice(), MaterialId::Certificate);
        for listener in layout.groups.iter().flat_map(|group| &group.listeners) {
            add(&listener.certificates, MaterialId::Certificate);
            add(&listener.authorities, MaterialId::Authority);
        }
    }
    for namespace in BTreeSet::from_iter(
        model
            .tenants
            .values()
            .flat_map(|tenant| &tenant.backend_namespaces),
    ) {
        for policy in Policies::read(cluster.objects(Kind::BackendTlsPolicy, namespace)).all {
            add(&policy.authorities, MaterialId::Authority);
        }
    }
    used
}

/// A damaged certificate keeps its last working copy. A damaged CA loses it, so that withdrawn trust does not stay.
pub fn plan(
    used: BTreeSet<MaterialId>,
    source: impl Fn(&MaterialId) -> Result<Data, CertificateError>,
    copies: &[Arc<Secret>],
    previous: &Checked,
    settings: &Settings,
) -> (Vec<Action>, Checked) {
    let mut unused = BTreeMap::from_iter(
        copies
            .iter()
            .filter_map(|copy| Some((MaterialId::of_copy(copy)?, copy.as_ref()))),
    );
    let (mut actions, mut checked, mut round) = (Vec::new(), Checked::default(), Round::default());
    let mut usage = BTreeMap::<_, (usize, usize)>::new();
    let size = |data: &Data| data.values().map(|value| value.0.len()).sum::<usize>();
    for id in used {
        let (namespace, copy) = (&id.key().namespace, unused.get(&id).copied());
        let copied = copy.and_then(|copy| copy.data.as_ref());
        let admitted = source(&id).and_then(|data| {
            let ((count, bytes), factor) = (
                usage.entry(namespace.clone()).or_default(),
                settings.limit_factor(namespace),
            );
            (*count, *bytes) = (*count + 1, *bytes + size(&data).max(copied.map_or(0, size)));
            quota::check(*count, CERTIFICATES * factor, "certificates and CAs")?;
            quota::check(
                *bytes,
                CERTIFICATE_BYTES * factor,
                "bytes of certificates and CAs",
            )?;
            Ok(data)
        });
        let data = match admitted {
            Ok(data) => data,
            Err(error) => {
                checked.0.insert(id, (0, Err(error.into())));
                continue;
            }
        };
        let version = credentials::data_version(&data);
        // Loading an RSA key takes milliseconds, so it needs a turn as a write does.
        let known = previous
            .0
            .get(&id)
            .filter(|(checked, _)| *checked == version)
            .map(|(_, outcome)| outcome.clone());
        let known = known
            .filter(Result::is_err)
            .or((copied == Some(&data)).then_some(Ok(())));
        let outcome = known.or_else(|| {
            round
                .take_turn(namespace)
                .then(|| id.load(&data).map(|_| actions.push(write_copy(&id, data, copy))))
        });
        if !matches!((&id, &outcome), (MaterialId::Authority(_), Some(Err(_)))) {
            unused.remove(&id);
        }
        checked.0.extend(
            outcome
                .filter(|outcome| outcome.is_err() || copy.is_some())
                .map(|outcome| (id, (version, outcome))),
        );
    }
    let unused = unused
        .into_iter()
        .filter(|(id, _)| round.take_turn(&id.key().namespace));
    actions.extend(unused.map(|(_, copy)| Action::delete(copy)));
    (actions, checked)
}

fn write_copy(id: &MaterialId, data: Data, copy: Option<&Secret>) -> Action {
    let (data, origin) = (Some(data), id.to_string());
    if let Some(copy) = copy {
        return Action::update(&Secret { data, ..copy.clone() });
    }
    let metadata = own_metadata(format!("gateway-{:032x}", credentials::version([&origin])));
    let mut copy = Secret {
        metadata,
        data,
        ..Secret::default()
    };
    copy.annotations_mut()
        .insert(ORIGIN_ANNOTATION.to_owned(), origin);
    Action::create(&copy)
}
