//! Compiles one namespace's Gateways, ListenerSets and routes within its limits, and resolves their backends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::matches::MatchCompiler;
use super::objects::{Cluster, Kind, Object};
use super::policy::Policies;
use super::problem::Problem;
use super::record::{self, HostRecord};
use super::references::Grants;
use super::route::{CompiledRoute, Outline, Services};
use super::service::ExposedPorts;
use super::spec;
use crate::routing::backend::{self, BackendError};
use crate::routing::expression::Expressions;
use crate::routing::quota::{Exceeded, Resource, Usage};

/// A Gateway or ListenerSet.
#[derive(PartialEq)]
pub struct Parent {
    pub kind: Kind,
    pub object: Arc<Object>,
    pub spec: spec::Parent,
    pub listener_count: usize,
    /// With one, `spec` has no listeners.
    pub refusal: Option<Problem>,
}

/// An entry keeps its address until its object changes, which is how `Model` finds the changes.
#[derive(Default)]
pub struct Tenant {
    /// By UID, as are the routes.
    pub parents: HashMap<String, Arc<Parent>>,
    pub routes: HashMap<String, Arc<CompiledRoute>>,
    pub grants: Vec<Arc<Object>>,
    pub labels: BTreeMap<String, String>,
    pub record: HostRecord,
    pub exposed: ExposedPorts,
    pub services: Services,
    /// The namespaces of `services`.
    pub backend_namespaces: BTreeSet<String>,
}

/// Compiles the successive versions of one namespace.
#[derive(Default)]
pub struct TenantCompiler {
    pub tenant: Arc<Tenant>,
    expressions: Expressions,
    /// The routes of `tenant` before any was closed.
    routes: HashMap<String, Arc<CompiledRoute>>,
}

fn count_route(usage: &mut Usage, route: &Outline) -> Result<(), Exceeded> {
    let (parents, hosts) = (route.parents.len().max(1), &route.hostnames);
    let matches = hosts.len().max(1) * route.matches.max(1);
    let host_bytes: usize = hosts.iter().map(|host| host.len() + 1).sum();
    let text_bytes = route
        .object
        .options()
        .map(|(name, value)| name.len() + value.len());
    *usage = usage
        .plus(Resource::RouteMatches, parents * matches)?
        .plus(Resource::RouteBackends, route.backends)?
        .plus(Resource::HostBytes, parents * host_bytes)?
        .plus(Resource::RouteTextBytes, text_bytes.sum())?;
    Ok(())
}

fn oldest_first(cluster: &dyn Cluster, kinds: &[Kind], namespace: &str) -> Vec<(Kind, Arc<Object>)> {
    let of_kind = |&kind| {
        cluster
            .objects(kind, namespace)
            .objects
            .into_iter()
            .map(move |object| (kind, object))
    };
    let mut objects = Vec::from_iter(kinds.iter().flat_map(of_kind));
    objects.sort_by(|(_, a), (_, b)| a.seniority().cmp(&b.seniority()));
    objects
}

impl TenantCompiler {
    /// The backends have no current endpoints until `Tenant::resolve`.
    pub fn compile(&mut self, cluster: &dyn Cluster, namespace: &str, limit_factor: usize) -> Arc<Tenant> {
        let mut tenant = Tenant {
            grants: cluster.objects(Kind::ReferenceGrant, namespace).objects,
            labels: cluster
                .namespace(namespace)
                .and_then(|found| found.metadata.labels.clone())
                .unwrap_or_default(),
            record: record::read_hosts(cluster.record(&record::hosts_name(namespace)).as_deref()),
            exposed: ExposedPorts::read(&cluster.services(namespace)),
            ..Tenant::default()
        };
        let mut usage = Usage::new(limit_factor);
        for (kind, object) in oldest_first(cluster, &[Kind::Gateway, Kind::ListenerSet], namespace) {
            let parent = self.parent(kind, &object, usage);
            usage = usage
                .plus(Resource::Listeners, parent.listener_count)
                .unwrap_or(usage);
            tenant.parents.insert(object.uid().to_owned(), parent);
        }
        let mut known = self.tenant.services.clone();
        for (kind, object) in oldest_first(cluster, &Kind::ROUTES, namespace) {
            let route = self.route(kind, &object, &mut usage, &mut known, limit_factor);
            tenant.services.extend(route.services.iter().cloned());
            tenant.routes.insert(object.uid().to_owned(), route);
        }
        self.routes.clone_from(&tenant.routes);
        if tenant.omits_restriction(cluster, namespace) {
            tenant
                .routes
                .values_mut()
                .for_each(|route| *route = Arc::new(route.closed()));
        }
        tenant.backend_namespaces = tenant
            .services
            .keys()
            .map(|(_, key, ..)| key.namespace.clone())
            .collect();
        self.expressions.forget_unused();
        self.tenant = Arc::new(tenant);
        self.tenant.clone()
    }

    fn parent(&self, kind: Kind, object: &Arc<Object>, usage: Usage) -> Arc<Parent> {
        let refusal = |count| usage.plus(Resource::Listeners, count).err().map(Problem::from);
        if let Some(kept) = self.tenant.parents.get(object.uid())
            && kept.object.is_equivalent(object)
            && kept.refusal == refusal(kept.listener_count)
        {
            return kept.clone();
        }
        let mut spec: spec::Parent = object.spec.parse();
        let (listener_count, refusal) = (spec.listeners.len(), refusal(spec.listeners.len()));
        spec.listeners
            .truncate(if refusal.is_some() { 0 } else { u64::BITS as usize });
        spec.listeners.shrink_to_fit();
        Arc::new(Parent {
            kind,
            object: object.clone(),
            spec,
            listener_count,
            refusal,
        })
    }

    fn route(
        &mut self,
        kind: Kind,
        object: &Arc<Object>,
        usage: &mut Usage,
        services: &mut Services,
        limit_factor: usize,
    ) -> Arc<CompiledRoute> {
        let kept = self
            .routes
            .get(object.uid())
            .filter(|kept| kept.outline.object.is_equivalent(object));
        let read;
        let outline = match kept {
            Some(kept) => &kept.outline,
            None => {
                read = Outline::read(kind, object);
                &read
            }
        };
        let excess = count_route(usage, outline).err().map(Problem::from);
        // Asking for the expressions again counts them against this version's limits.
        let is_unchanged =
            |(text, compiled): &(String, bool)| self.expressions.get(text, limit_factor).is_ok() == *compiled;
        if let Some(kept) = kept
            && kept
                .refusal
                .as_ref()
                .filter(|refusal| refusal.reason == "LimitExceeded")
                == excess.as_ref()
            && kept.expressions.iter().all(is_unchanged)
        {
            return kept.clone();
        }
        let matches = MatchCompiler {
            expressions: &mut self.expressions,
            limit_factor,
            used: Vec::new(),
        };
        Arc::new(match excess {
            Some(_) => CompiledRoute::without_rules(outline.clone(), excess),
            None => CompiledRoute::compile(outline.clone(), matches, services),
        })
    }
}

impl Tenant {
    pub fn is_empty(&self) -> bool {
        self.parents.is_empty() && self.routes.is_empty() && self.grants.is_empty() && self.record.is_empty()
    }

    /// Whether a route that restricts access is beyond the limits. Its requests must not reach the other routes.
    fn omits_restriction(&self, cluster: &dyn Cluster, namespace: &str) -> bool {
        let mut overflows = Kind::ROUTES
            .into_iter()
            .filter_map(|kind| cluster.objects(kind, namespace).overflow);
        let mut refused = self.routes.values().filter(|route| route.refusal.is_some());
        overflows.any(|overflow| overflow.restricts_access)
            || refused.any(|route| route.outline.object.has_restriction())
    }

    /// Updates the permission, the TLS policy and the endpoints of each backend.
    pub fn resolve(&self, cluster: &dyn Cluster, namespace: &str, limit_factor: usize) {
        let (mut grants, mut permitted) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for ((kind, key, ..), service) in &self.services {
            let grants = grants
                .entry(kind)
                .or_insert_with(|| Grants::new(cluster, *kind, namespace));
            match grants.permit("Service", key) {
                true => permitted.entry(&key.namespace).or_default().push(service),
                false => service.fail(BackendError::NotPermitted),
            }
        }
        for (target, ports) in permitted {
            let services = cluster.services(target);
            let policies = Policies::read(cluster.objects(Kind::BackendTlsPolicy, target));
            // The policy comes first, so that no request goes out without it.
            for port in &ports {
                let name = &port.service.name;
                if let Some(found) = services.get(name).and_then(|service| port.port_of(service).ok()) {
                    *port.verification.write() = policies.verification(name, found.name.as_deref());
                }
            }
            backend::update_all(
                ports.into_iter(),
                &services,
                &cluster.slices(target),
                &cluster.proxy_ports(),
                limit_factor,
            );
        }
    }
}
