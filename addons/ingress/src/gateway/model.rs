//! All Gateways of our classes with their routes.
//!
//! A changed route is bound again, and only its hosts are rebuilt. A change of listeners rebuilds their Gateway.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use keelson_client::Key;

use super::attachment::attach;
use super::hosts::Hosts;
use super::layout::{Layout, NamespaceRule, no_parameters};
use super::objects::{Cluster, GROUP, Kind};
use super::problem::Problem;
use super::record::{self, PortRecord};
use super::route::CompiledRoute;
use super::spec::{self, Reference};
use super::tenant::{Parent, Tenant};
use crate::routing::configuration::CONTROLLER;
use crate::routing::frontend::{Frontend, Frontends};
use crate::routing::settings::Settings;

#[derive(Default)]
pub struct Model {
    pub settings: Arc<Settings>,
    /// Ours, each with its refusal.
    pub classes: BTreeMap<String, Option<Problem>>,
    pub ports: PortRecord,
    pub tenants: BTreeMap<String, Arc<Tenant>>,
    pub gateways: BTreeMap<Key, Gateway>,
    /// Gateways of any class, and ListenerSets.
    parents: HashMap<(Kind, Key), Arc<Parent>>,
}

pub struct Gateway {
    pub layout: Layout,
    pub hosts: Hosts,
}

#[derive(Default)]
pub struct Outcome {
    /// The namespaces in which a status or record may be outdated.
    pub affected: BTreeSet<String>,
    /// `frontends` has changed, and any status may have.
    pub has_new_frontends: bool,
}

/// A namespace with its old and its new state.
type Change = (String, Arc<Tenant>, Arc<Tenant>);

/// The entries of `a` that `b` does not have.
fn difference<'a, T>(
    a: &'a HashMap<String, Arc<T>>,
    b: &'a HashMap<String, Arc<T>>,
) -> impl Iterator<Item = &'a Arc<T>> {
    let is_shared = |uid, entry| b.get(uid).is_some_and(|other| Arc::ptr_eq(entry, other));
    a.iter()
        .filter(move |(uid, entry)| !is_shared(*uid, *entry))
        .map(|(_, entry)| entry)
}

/// The Gateway that a parent is or belongs to.
pub fn gateway_of(parent: &Parent) -> Option<Key> {
    let reference = &parent.spec.parent_ref;
    match parent.kind {
        Kind::Gateway => Some(parent.object.key()),
        _ => (reference.group == GROUP && reference.kind == Kind::Gateway.name())
            .then(|| reference.key(parent.object.namespace())),
    }
}

impl Model {
    /// `tenants` are the namespaces that have changed.
    pub fn update(
        &mut self,
        tenants: BTreeMap<String, Arc<Tenant>>,
        cluster: &dyn Cluster,
        settings: &Arc<Settings>,
    ) -> Outcome {
        let mut outcome = Outcome {
            affected: tenants.keys().cloned().collect(),
            has_new_frontends: false,
        };
        let changes = Vec::from_iter(tenants.into_iter().map(|(namespace, new)| {
            let old = self.tenants.remove(&namespace).unwrap_or_default();
            self.tenants
                .extend((!new.is_empty()).then(|| (namespace.clone(), new.clone())));
            (namespace, old, new)
        }));
        let (classes, ports) = (
            our_classes(cluster),
            record::read_ports(cluster.record(record::PORTS).as_deref()),
        );
        let is_reconfigured = classes != self.classes || !Arc::ptr_eq(settings, &self.settings);
        outcome.has_new_frontends =
            ports != self.ports || changes.iter().any(|(_, old, new)| old.exposed != new.exposed);
        (self.classes, self.ports, self.settings) = (classes, ports, settings.clone());

        let mut rebuilt = self.update_parents(&changes, is_reconfigured);
        rebuilt.retain(|key| self.update_layout(key, cluster, is_reconfigured));
        outcome.has_new_frontends |= !rebuilt.is_empty();
        for (namespace, old, new) in &changes {
            self.update_routes(
                namespace,
                old,
                new,
                |key| !rebuilt.contains(key),
                &mut outcome.affected,
            );
        }
        if !rebuilt.is_empty() {
            for (namespace, tenant) in self.tenants.clone() {
                self.update_routes(
                    &namespace,
                    &Tenant::default(),
                    &tenant,
                    |key| rebuilt.contains(key),
                    &mut outcome.affected,
                );
            }
        }
        for gateway in self.gateways.values_mut() {
            let mut affected = BTreeSet::new();
            gateway.hosts.publish(settings, &mut affected);
            if !affected.is_empty() {
                affected.extend(
                    gateway
                        .layout
                        .groups
                        .iter()
                        .map(|group| group.parent.object.namespace().to_owned()),
                );
            }
            outcome.affected.append(&mut affected);
        }
        outcome
    }

    /// Returns the Gateways whose layout may have changed.
    fn update_parents(&mut self, changes: &[Change], mut concerns_all: bool) -> BTreeSet<Key> {
        let mut outdated = BTreeSet::new();
        for (_, old, new) in changes {
            for parent in difference(&old.parents, &new.parents) {
                self.parents.remove(&(parent.kind, parent.object.key()));
                outdated.extend(gateway_of(parent));
            }
            for parent in difference(&new.parents, &old.parents) {
                self.parents
                    .insert((parent.kind, parent.object.key()), parent.clone());
                outdated.extend(gateway_of(parent));
            }
            if old.labels != new.labels {
                outdated.extend(new.parents.values().filter_map(|parent| gateway_of(parent)));
            }
            concerns_all |= old.grants != new.grants;
        }
        if concerns_all {
            outdated.extend(self.parents.values().filter_map(|parent| gateway_of(parent)));
        }
        outdated
    }

    /// Returns whether the Gateway is gone or needs all its routes again.
    fn update_layout(&mut self, key: &Key, cluster: &dyn Cluster, is_reconfigured: bool) -> bool {
        let gateway = self.parents.get(&(Kind::Gateway, key.clone()));
        let Some((gateway, class)) =
            gateway.and_then(|one| Some((one, self.classes.get(&one.spec.gateway_class_name)?)))
        else {
            return self.gateways.remove(key).is_some();
        };
        let allowed = NamespaceRule::new(&gateway.spec.allowed_listeners.namespaces, &key.namespace);
        let tenants = self
            .tenants
            .iter()
            .filter(|(namespace, tenant)| allowed.admits(namespace, &tenant.labels));
        let is_attached = |set: &&Arc<Parent>| {
            set.kind == Kind::ListenerSet && set.refusal.is_none() && gateway_of(set).as_ref() == Some(key)
        };
        let mut sets = Vec::from_iter(
            tenants
                .flat_map(|(_, tenant)| tenant.parents.values())
                .filter(is_attached)
                .cloned(),
        );
        sets.sort_by(|a, b| a.object.seniority().cmp(&b.object.seniority()));
        let layout = Layout::new(gateway, class.as_ref(), &sets, cluster, &self.settings);
        if !is_reconfigured && self.gateways.get(key).is_some_and(|old| old.layout == layout) {
            return false;
        }
        let hosts = self
            .gateways
            .remove(key)
            .map(|old| old.hosts.successor())
            .unwrap_or_default();
        self.gateways.insert(key.clone(), Gateway { layout, hosts });
        true
    }

    /// Applies a namespace's changed routes and record to the Gateways that `concerns` selects.
    fn update_routes(
        &mut self,
        namespace: &str,
        old: &Tenant,
        new: &Tenant,
        concerns: impl Fn(&Key) -> bool,
        affected: &mut BTreeSet<String>,
    ) {
        let none = HashMap::new();
        for (tenant, other, is_added) in [(old, new, false), (new, old, true)] {
            for route in difference(
                &tenant.routes,
                if old.labels == new.labels {
                    &other.routes
                } else {
                    &none
                },
            ) {
                for parent in &route.outline.parents {
                    let key = self.gateway_key(namespace, parent).filter(&concerns);
                    let Some(gateway) = key.and_then(|key| self.gateways.get_mut(&key)) else {
                        continue;
                    };
                    affected.insert(parent.key(namespace).namespace);
                    affected.extend(
                        route
                            .services
                            .iter()
                            .map(|((_, service, ..), _)| service.namespace.clone()),
                    );
                    if is_added {
                        let attachments =
                            attach(route, parent, &tenant.labels, &gateway.layout, &self.settings);
                        attachments
                            .into_iter()
                            .flatten()
                            .for_each(|attachment| gateway.hosts.bind(route, attachment));
                    } else {
                        gateway.hosts.unbind(route);
                    }
                }
            }
            for (uid, host) in tenant
                .record
                .keys()
                .filter(|entry| !other.record.contains_key(entry))
            {
                let found = self
                    .gateways
                    .iter_mut()
                    .find(|(_, gateway)| gateway.layout.gateway().object.uid() == uid);
                if let Some((_, gateway)) = found.filter(|(key, _)| concerns(key)) {
                    gateway.hosts.set_recorded(host, namespace, is_added);
                }
            }
        }
    }

    /// The Gateway that a route's parent is or belongs to.
    pub fn gateway_key(&self, namespace: &str, parent: &Reference) -> Option<Key> {
        let kind = [Kind::Gateway, Kind::ListenerSet]
            .into_iter()
            .find(|kind| parent.group == GROUP && parent.kind == kind.name())?;
        gateway_of(self.parents.get(&(kind, parent.key(namespace)))?)
    }

    /// Whether the route names a Gateway of our classes.
    pub fn is_ours(&self, route: &CompiledRoute) -> bool {
        let parents = route.outline.parents.iter();
        let mut keys =
            parents.filter_map(|parent| self.gateway_key(route.outline.object.namespace(), parent));
        keys.any(|key| self.gateways.contains_key(&key))
    }

    /// Whether a parent accepts the route, with a problem that concerns only some of its hosts. `None` if it is not ours.
    pub fn acceptance(
        &self,
        route: &CompiledRoute,
        parent: &Reference,
    ) -> Option<Result<Option<Problem>, Problem>> {
        let namespace = route.outline.object.namespace();
        let gateway = self.gateways.get(&self.gateway_key(namespace, parent)?)?;
        let attachments = attach(
            route,
            parent,
            &self.tenants.get(namespace)?.labels,
            &gateway.layout,
            &self.settings,
        );
        Some(attachments.and_then(|attachments| {
            let mut refusals = attachments
                .iter()
                .filter_map(|one| gateway.hosts.refusal(route, one));
            match refusals.next() {
                Some(first) if refusals.count() + 1 == attachments.len() => Err(first),
                first => Ok(first),
            }
        }))
    }

    /// The ports that the record has assigned and the Gateways' Services have.
    pub fn frontends(&self) -> Frontends {
        let mut frontends = Frontends::new();
        for (key, Gateway { layout, hosts }) in &self.gateways {
            let claims = Arc::new(layout.claims());
            for (id, port) in &layout.ports {
                let tenant = self.tenants.get(&key.namespace);
                let is_exposed =
                    tenant.is_some_and(|tenant| tenant.exposed.contains(&key.name, id.protocol, id.number));
                let Some(node_port) = self.ports.get(&layout.record_id(*id)).filter(|_| is_exposed) else {
                    continue;
                };
                let frontend = Frontend {
                    gateway: key.clone(),
                    exempt: layout.exempt.clone(),
                    port: id.number,
                    transport: port.transport,
                    listeners: port.listeners.clone(),
                    claims: claims.clone(),
                    hosts: hosts.published.clone(),
                    client_certificate: layout.client_certificate.clone().and_then(Result::ok),
                };
                frontends.insert(*node_port, Arc::new(frontend));
            }
        }
        frontends
    }
}

pub fn our_classes(cluster: &dyn Cluster) -> BTreeMap<String, Option<Problem>> {
    let classes = cluster.objects(Kind::GatewayClass, "").objects;
    let specs = classes
        .iter()
        .map(|class| (class.name(), class.spec.parse::<spec::Class>()));
    let ours = specs.filter(|(_, spec)| spec.controller_name == CONTROLLER);
    ours.map(|(name, spec)| (name.to_owned(), spec.parameters_ref.map(|_| no_parameters())))
        .collect()
}
