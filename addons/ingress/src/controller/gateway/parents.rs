//! Plans the status of Gateways and ListenerSets.

use serde_json::{Value, json};

use super::conditions::{ACCEPTED, Condition, PROGRAMMED, RESOLVED_REFS, Status, items};
use super::exposure::Exposure;
use super::records::Denied;
use super::uses::Checked;
use crate::gateway::layout::{Group, Layout, Listener, PortId, is_insecure};
use crate::gateway::objects::GROUP;
use crate::gateway::problem::Problem;
use crate::gateway::record::PortRecord;
use crate::gateway::spec;
use crate::gateway::tenant::Parent;
use crate::routing::options::secrets::Purpose;

/// What the status of a Gateway and of its ListenerSets depends on.
///
/// The methods return `None` while a reference is unchecked or a port is undecided.
pub struct Parents<'a> {
    pub layout: &'a Layout,
    pub ports: &'a PortRecord,
    pub denied: &'a Denied,
    pub checked: &'a Checked,
    /// By position in the layout: the listeners of each accepted route.
    pub attached: std::collections::HashMap<usize, Vec<u64>>,
}

struct ListenerState {
    not_accepted: Option<Problem>,
    unresolved: Option<Problem>,
    not_programmed: Option<Problem>,
}

fn is_conflict(problem: &Problem) -> bool {
    problem.reason.ends_with("Conflict")
}

/// Names the listeners that have a problem.
fn invalid_listeners(group: &Group, problems: impl Iterator<Item = bool>) -> Option<Problem> {
    let names = Vec::from_iter(
        group
            .listeners()
            .zip(problems)
            .filter(|(_, is_invalid)| *is_invalid)
            .map(|((spec, _), _)| &*spec.name),
    );
    (!names.is_empty()).then(|| {
        Problem::new(
            "ListenersNotValid",
            format_args!("Invalid listeners: {}", names.join(", ")),
        )
    })
}

impl Parents<'_> {
    fn listener(&self, spec: &spec::Listener, listener: &Listener) -> Option<ListenerState> {
        let certificates = self.checked.findings(
            &listener.certificates,
            Purpose::GatewayCertificate,
            "InvalidCertificateRef",
        )?;
        let authorities = self.checked.findings(
            &listener.authorities,
            Purpose::GatewayCa,
            "InvalidCACertificateRef",
        )?;
        let port = self.layout.record_id(PortId::of(spec));
        let lacks_port =
            self.layout.refusal.is_none() && listener.refusal.is_none() && !self.ports.contains_key(&port);
        if lacks_port && !self.denied.contains(&port) {
            return None;
        }
        let not_accepted = listener
            .refusal
            .clone()
            .or_else(|| {
                authorities
                    .are_all_invalid
                    .then(|| Problem::new("NoValidCACertificate", "No CA for client certificates is usable"))
            })
            .or_else(|| {
                lacks_port.then(|| {
                    Problem::new(
                        "PortUnavailable",
                        "The Gateway's namespace or the cluster has no port left",
                    )
                })
            });
        let cause = not_accepted
            .as_ref()
            .or(certificates
                .first_problem
                .as_ref()
                .filter(|_| certificates.are_all_invalid))
            .or(listener
                .invalid_kind
                .as_ref()
                .filter(|_| listener.kinds.is_empty()))
            .or(self.layout.refusal.as_ref());
        Some(ListenerState {
            not_programmed: cause.map(|cause| {
                Problem::new(
                    if is_conflict(cause) {
                        cause.reason
                    } else {
                        "Invalid"
                    },
                    cause,
                )
            }),
            unresolved: certificates
                .first_problem
                .or(authorities.first_problem)
                .or(listener.invalid_kind.clone()),
            not_accepted,
        })
    }

    fn listeners(&self, group: &Group) -> Option<Vec<ListenerState>> {
        group
            .listeners()
            .map(|(spec, listener)| self.listener(spec, listener))
            .collect()
    }

    fn render_listeners(&self, status: &Status, group: &Group, states: Vec<ListenerState>) -> Value {
        let render = |((spec, listener), state): ((&spec::Listener, &Listener), ListenerState)| {
            let conflict = state.not_accepted.clone().filter(is_conflict);
            let conditions = [
                Condition::unless(ACCEPTED, state.not_accepted)
                    .remark((!spec.tls.options.is_empty()).then_some("tls.options is ignored")),
                Condition::unless(PROGRAMMED, state.not_programmed),
                Condition::unless(RESOLVED_REFS, state.unresolved),
                Condition::new(
                    "Conflicted",
                    conflict.is_some(),
                    conflict.unwrap_or_else(|| Problem::new("NoConflicts", "")),
                ),
            ];
            let old = items(&status.current["listeners"]).find(|old| old["name"] == spec.name);
            let routes = self.attached.get(&listener.id.parent).into_iter().flatten();
            json!({
                "name": spec.name,
                "supportedKinds": Value::from_iter(listener.kinds.iter().map(|kind| json!({"group": GROUP,
                    "kind": kind.name()}))),
                "attachedRoutes": routes.filter(|mask| *mask & listener.id.mask != 0).count(),
                "conditions": status.conditions(old.unwrap_or(&Value::Null), &conditions),
            })
        };
        group.listeners().zip(states).map(render).collect()
    }

    pub fn gateway(&self, status: &Status, exposure: &Exposure) -> Option<Value> {
        let (own, sets) = self.layout.groups.split_first()?;
        let (states, mut accepted_sets) = (self.listeners(own)?, 0);
        for set in sets {
            accepted_sets += usize::from(
                self.listeners(set)?
                    .iter()
                    .any(|state| state.not_programmed.is_none()),
            );
        }
        let mut refused = states.iter().map(|state| state.not_accepted.is_some());
        let accepted = match (&self.layout.refusal, invalid_listeners(own, refused.clone())) {
            (None, Some(invalid)) => Condition::new(
                ACCEPTED,
                accepted_sets > 0 || !refused.all(|is_refused| is_refused),
                invalid,
            ),
            (refusal, _) => Condition::unless(ACCEPTED, refusal.clone()),
        };
        let invalid = (!accepted.is_true).then(|| Problem::new("Invalid", &accepted.message));
        let client = self.checked.findings(
            self.layout.client_certificate.as_slice(),
            Purpose::GatewayCertificate,
            "InvalidClientCertificateRef",
        )?;
        let unresolved = invalid_listeners(own, states.iter().map(|state| state.unresolved.is_some()));
        let unresolved = unresolved.map(|problem| Problem::new("ListenersNotResolved", problem));
        let mut conditions = vec![
            accepted,
            Condition::unless(PROGRAMMED, invalid.or(exposure.problem.clone())),
            Condition::unless(RESOLVED_REFS, client.first_problem.or(unresolved)),
        ];
        let frontend = &own.parent.spec.tls.frontend;
        let ports = frontend
            .per_port
            .iter()
            .map(|port| &port.tls)
            .chain([&frontend.default]);
        if ports.flat_map(|tls| &tls.validation).any(is_insecure) {
            let warning = Problem::new(
                "ConfigurationChanged",
                "Clients without a valid certificate are admitted",
            );
            conditions.push(Condition::new("InsecureFrontendValidationMode", true, warning));
        }
        Some(json!({
            "addresses": exposure.addresses,
            "attachedListenerSets": accepted_sets,
            "conditions": status.conditions(&status.current, &conditions),
            "listeners": self.render_listeners(status, own, states),
        }))
    }

    pub fn listener_set(&self, status: &Status, set: &Parent) -> Option<Value> {
        let (refusal, listeners) = match self.layout.sets.get(&set.object.key()) {
            None => {
                let not_allowed = Problem::new(
                    "NotAllowed",
                    "The Gateway's allowedListeners does not select this namespace",
                );
                (set.refusal.clone().or(Some(not_allowed)), json!([]))
            }
            Some(_) if self.layout.refusal.is_some() => (
                Some(Problem::new("ParentNotAccepted", "The Gateway is not accepted")),
                json!([]),
            ),
            Some(position) => {
                let group = &self.layout.groups[*position];
                let states = self.listeners(group)?;
                let mut problems = states.iter().map(|state| state.not_programmed.is_some());
                let refusal = invalid_listeners(group, problems.clone())
                    .filter(|_| problems.all(|has_problem| has_problem));
                (refusal, self.render_listeners(status, group, states))
            }
        };
        let conditions = [ACCEPTED, PROGRAMMED].map(|type_| Condition::unless(type_, refusal.clone()));
        Some(json!({"conditions": status.conditions(&status.current, &conditions), "listeners": listeners}))
    }
}
