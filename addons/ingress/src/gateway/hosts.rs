//! The routes of one Gateway by host pattern, and the namespace that owns each host there.
//!
//! Changes mark hosts, and `publish` builds only those again.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use jiff::Timestamp;

use super::attachment::{Attachment, Claim};
use super::objects::{Kind, Object};
use super::problem::Problem;
use super::route::CompiledRoute;
use crate::limits::gateway::SHARING_ROUTES_MAX;
use crate::routing::election::{self, Awaited, Election, Mention, NOBODY, claim_time};
use crate::routing::frontend::{Listeners, VirtualHost, VirtualHosts};
use crate::routing::ownership::{Conflict, HostOwner, Owners, SHARE_ANNOTATION};
use crate::routing::settings::Settings;

#[derive(Default)]
pub struct Hosts {
    pub published: VirtualHosts,
    hosts: HashMap<String, Host>,
    /// By the UID of a route.
    patterns: HashMap<String, Vec<String>>,
    owners: Owners,
    /// Claimed, but without an owner.
    waiting: BTreeSet<String>,
    /// Those of `waiting` whose claims cannot be ordered.
    undecided: BTreeSet<String>,
    /// By the pattern of refused claims.
    awaited: HashMap<String, Vec<Awaited>>,
    changed: BTreeSet<String>,
}

#[derive(Default)]
struct Host {
    /// In the order of `rank`.
    bindings: Vec<Binding>,
    /// The namespaces whose records list the host.
    recorded: Vec<String>,
}

struct Binding {
    route: Arc<CompiledRoute>,
    listeners: Listeners,
    claim: Claim,
    refusal: Option<Refusal>,
}

#[derive(Clone, Copy, PartialEq)]
enum Refusal {
    Owned,
    Undecided,
    OtherKind,
}

fn rank(route: &CompiledRoute) -> impl Ord {
    (route.outline.object.seniority(), route.outline.kind)
}

impl Binding {
    fn object(&self) -> &Object {
        &self.route.outline.object
    }
}

impl Host {
    fn positions_of(&self, route: &CompiledRoute) -> std::ops::Range<usize> {
        let start = self
            .bindings
            .partition_point(|other| rank(&other.route) < rank(route));
        start
            ..self
                .bindings
                .partition_point(|other| rank(&other.route) <= rank(route))
    }

    fn claims(&self) -> impl Iterator<Item = &Binding> + Clone {
        self.bindings
            .iter()
            .filter(|binding| binding.claim != Claim::None)
    }

    /// Decides on each binding. Adds to `affected` the namespaces for which that changes.
    fn build(&mut self, owner: Option<HostOwner>, affected: &mut BTreeSet<String>) -> VirtualHost {
        let (mut rules, mut taken) = (Vec::new(), HashMap::<_, u64>::new());
        for binding in &mut self.bindings {
            let (outline, listeners) = (&binding.route.outline, binding.listeners);
            let namespace = outline.object.namespace();
            let (is_grpc, is_named) = (outline.kind == Kind::GrpcRoute, !outline.hostnames.is_empty());
            let mut refusal = None;
            if binding.claim == Claim::Required
                && !owner.as_ref().is_some_and(|owner| owner.admits(namespace))
            {
                refusal = Some(match &owner {
                    Some(owner) if owner.namespace == NOBODY => Refusal::Undecided,
                    _ => Refusal::Owned,
                });
            } else if is_named
                && taken
                    .get(&(!is_grpc, listeners.parent))
                    .is_some_and(|mask| mask & listeners.mask != 0)
            {
                refusal = Some(Refusal::OtherKind);
                // Its requests must not reach a route without its protections.
                let protected = binding.route.rules.iter().filter(|(_, rule)| rule.is_protected());
                rules.extend(protected.map(|(precedence, rule)| (precedence, listeners, rule.closed())));
            } else {
                if is_named {
                    *taken.entry((is_grpc, listeners.parent)).or_default() |= listeners.mask;
                }
                rules.extend(
                    binding
                        .route
                        .rules
                        .iter()
                        .map(|(precedence, rule)| (precedence, listeners, rule.clone())),
                );
            }
            if std::mem::replace(&mut binding.refusal, refusal) != refusal {
                affected.insert(namespace.to_owned());
            }
        }
        // The sort is stable, so a tie goes to the older route and then to the earlier rule.
        rules.sort_by_key(|(precedence, ..)| Reverse(**precedence));
        VirtualHost {
            routes: rules
                .into_iter()
                .map(|(_, listeners, rule)| (listeners, rule))
                .collect(),
            owner,
        }
    }
}

impl Hosts {
    /// Starts over for other listeners. The owners stay, because the record may not have them yet.
    pub fn successor(self) -> Self {
        Self {
            changed: self.owners.hosts(|_| true).collect(),
            owners: self.owners,
            ..Self::default()
        }
    }

    fn change(&mut self, pattern: &str) -> &mut Host {
        self.changed.insert(pattern.to_owned());
        self.hosts.entry(pattern.to_owned()).or_default()
    }

    pub fn bind(&mut self, route: &Arc<CompiledRoute>, attachment: Attachment) {
        let Attachment {
            pattern,
            listeners,
            claim,
        } = attachment;
        let host = self.change(&pattern);
        host.bindings.insert(
            host.positions_of(route).end,
            Binding {
                route: route.clone(),
                listeners,
                claim,
                refusal: None,
            },
        );
        self.patterns
            .entry(route.outline.object.uid().to_owned())
            .or_default()
            .push(pattern);
    }

    pub fn unbind(&mut self, route: &CompiledRoute) {
        for pattern in self
            .patterns
            .remove(route.outline.object.uid())
            .unwrap_or_default()
        {
            let host = self.change(&pattern);
            host.bindings.drain(host.positions_of(route));
        }
    }

    pub fn set_recorded(&mut self, pattern: &str, namespace: &str, is_recorded: bool) {
        let recorded = &mut self.change(pattern).recorded;
        recorded.retain(|other| other != namespace);
        recorded.extend(is_recorded.then(|| namespace.to_owned()));
        recorded.sort();
    }

    /// Gives the proxy the changed hosts. Adds to `affected` the namespaces whose status or record may be outdated.
    pub fn publish(&mut self, settings: &Settings, affected: &mut BTreeSet<String>) {
        let mut built = HashMap::new();
        while !self.changed.is_empty() {
            // An undecided wildcard and the names that contest it are decided together.
            if !self.undecided.is_empty() {
                self.changed.extend(self.waiting.iter().cloned());
            }
            let changed = std::mem::take(&mut self.changed).into_iter();
            let changed = Vec::from_iter(changed.map(|pattern| (self.owners.release(&pattern), pattern)));
            self.elect(&changed, settings);
            let mut concerns_waiting = false;
            for (previous, pattern) in changed {
                let mut host = self.hosts.remove(&pattern).unwrap_or_default();
                let mut owner = self.owners.get(&pattern).cloned();
                if owner != previous {
                    concerns_waiting |= previous.is_some() || !self.undecided.is_empty();
                    affected.extend(owner.iter().chain(&previous).map(|owner| owner.namespace.clone()));
                }
                match owner.is_none() && host.claims().next().is_some() {
                    true => self.waiting.insert(pattern.clone()),
                    false => self.waiting.remove(&pattern),
                };
                if self.undecided.contains(&pattern) {
                    owner = Some(HostOwner {
                        namespace: NOBODY.to_owned(),
                        guests: BTreeSet::new(),
                    });
                }
                let is_used = !host.bindings.is_empty() || !host.recorded.is_empty();
                built.insert(
                    pattern.clone(),
                    is_used.then(|| Arc::new(host.build(owner, affected))),
                );
                self.hosts.extend(is_used.then_some((pattern, host)));
            }
            if concerns_waiting {
                self.changed.clone_from(&self.waiting);
            }
        }
        let mut published = self.published.write();
        for (pattern, host) in built {
            match host {
                Some(host) => published.insert(pattern, host),
                None => published.remove(&pattern),
            };
        }
    }

    /// `changed` has each pattern with its previous owner.
    fn elect(&mut self, changed: &[(Option<HostOwner>, String)], settings: &Settings) {
        let (mut bindings, mut recorded, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for (previous, pattern) in changed {
            let pattern = pattern.as_str();
            self.undecided.remove(pattern);
            self.awaited.remove(pattern);
            let Some(host) = self.hosts.get(pattern) else {
                continue;
            };
            bindings.extend(host.claims().map(|binding| (pattern, binding)));
            recorded.extend(host.recorded.iter().map(|owner| (pattern, owner.as_str())));
            kept.extend(previous.iter().map(|owner| (pattern, owner.namespace.as_str())));
        }
        bindings.sort_by_key(|&(_, binding)| rank(&binding.route));
        let owners = std::mem::take(&mut self.owners);
        let mut election = Election::new(owners, &settings.reservations, SHARING_ROUTES_MAX);
        for (pattern, binding) in bindings {
            let mention = Mention {
                since: claim_time(&binding.object().metadata),
                guests: binding.route.outline.guests.as_ref(),
                is_exempt: binding.claim == Claim::Exempt,
            };
            election.add((pattern, binding.object().namespace()), mention);
        }
        election.settle(recorded, |_| false);
        // Related hosts are not decided again, so a wildcard must not yield to the names that its guests took.
        kept.retain(|claim| election.has(*claim));
        election.settle(kept, |_| false);
        election.decide(|_| false);
        for ((pattern, _), awaited) in election.refused() {
            self.awaited
                .entry(pattern.to_owned())
                .or_default()
                .extend(awaited);
        }
        let undecided = election
            .winners
            .into_iter()
            .filter(|(_, winner)| *winner == NOBODY);
        self.undecided
            .extend(undecided.map(|(pattern, _)| pattern.to_owned()));
        self.owners = election.owners;
    }

    /// The patterns that refused claims wait for, and since when.
    pub(crate) fn awaited(&self) -> HashMap<&str, Timestamp> {
        election::earliest(self.awaited.values().flatten())
    }

    /// Why a bound route is not served under this attachment.
    pub fn refusal(&self, route: &CompiledRoute, attachment: &Attachment) -> Option<Problem> {
        let (host, pattern) = (self.hosts.get(&attachment.pattern)?, &attachment.pattern);
        let own = &host.bindings[host.positions_of(route)];
        Some(
            match own
                .iter()
                .find(|binding| binding.listeners == attachment.listeners)?
                .refusal?
            {
                Refusal::Owned => Problem::new(
                    "HostConflict",
                    format_args!(
                        "Host {pattern} is ignored: another namespace owns or holds it, or a related name. \
                         The owner's route or the Gateway can share it with the annotation {SHARE_ANNOTATION}"
                    ),
                ),
                Refusal::Undecided => Problem::new(
                    "HostConflict",
                    format_args!("Host {pattern} is ignored: {}", Conflict::Undecided),
                ),
                Refusal::OtherKind => Problem::new(
                    "HostnameConflict",
                    format_args!(
                        "Host {pattern} is ignored: an HTTPRoute and a GRPCRoute cannot share it, and the \
                         other is older"
                    ),
                ),
            },
        )
    }

    /// The hosts of a namespace, and whether one of its routes still names each.
    pub fn owned_by<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (String, bool)> + 'a {
        self.owners
            .hosts(move |owner| owner == namespace)
            .map(move |pattern| {
                let is_named = self.hosts[&pattern]
                    .claims()
                    .any(|binding| binding.object().namespace() == namespace);
                (pattern, is_named)
            })
    }

    /// By parent: the listeners of each accepted route.
    pub fn attached(&self) -> HashMap<usize, Vec<u64>> {
        let mut masks = HashMap::<_, u64>::new();
        for binding in self
            .hosts
            .values()
            .flat_map(|host| &host.bindings)
            .filter(|binding| binding.refusal.is_none())
        {
            *masks
                .entry((binding.listeners.parent, Arc::as_ptr(&binding.route)))
                .or_default() |= binding.listeners.mask;
        }
        let mut attached = HashMap::<_, Vec<_>>::new();
        for ((parent, _), mask) in masks {
            attached.entry(parent).or_default().push(mask);
        }
        attached
    }
}
