//! Limits what one namespace's objects may cost, so that it cannot slow down or crowd out another.

use std::sync::Arc;

use crate::limits::namespace;

/// What the objects of a namespace take from its quota.
#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Ingresses,
    Paths,
    IngressTextBytes,
    Hosts,
    HostBytes,
    Certificates,
    Listeners,
    RouteMatches,
    RouteBackends,
    RouteTextBytes,
    Endpoints,
}

impl Resource {
    const COUNT: usize = Self::Endpoints as usize + 1;

    /// With its unit.
    fn limit(self, factor: usize) -> (usize, &'static str) {
        match self {
            Self::Ingresses => (namespace::INGRESSES * factor, "Ingresses"),
            Self::Paths => (namespace::PATHS * factor, "paths and TLS hosts"),
            Self::IngressTextBytes => (namespace::TEXT_BYTES * factor, "bytes of paths and annotations"),
            Self::Hosts => (namespace::HOSTS * factor, "hosts"),
            Self::HostBytes => (namespace::HOST_BYTES, "bytes of host names"),
            Self::Certificates => (namespace::CERTIFICATES * factor, "certificates"),
            Self::Listeners => (namespace::LISTENERS * factor, "listeners"),
            Self::RouteMatches => (
                namespace::ROUTE_MATCHES * factor,
                "matches, counted for each hostname and parent",
            ),
            Self::RouteBackends => (namespace::ROUTE_BACKENDS * factor, "backend references"),
            Self::RouteTextBytes => (namespace::TEXT_BYTES * factor, "bytes of annotations"),
            Self::Endpoints => (namespace::ENDPOINTS * factor, "endpoints"),
        }
    }
}

/// What the admitted objects of one namespace have taken. A refused object leaves it unchanged.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    limit_factor: usize,
    amounts: [usize; Resource::COUNT],
}

impl Usage {
    pub(crate) fn new(limit_factor: usize) -> Self {
        Self {
            limit_factor,
            amounts: [0; Resource::COUNT],
        }
    }

    pub(crate) fn plus(mut self, resource: Resource, amount: usize) -> Result<Self, Exceeded> {
        let (limit, unit) = resource.limit(self.limit_factor);
        self.amounts[resource as usize] += amount;
        check(self.amounts[resource as usize], limit, unit).map(|()| self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the namespace would exceed its limit of {limit} {unit}")]
pub struct Exceeded {
    limit: usize,
    unit: &'static str,
}

impl Exceeded {
    pub fn new(limit: usize, unit: &'static str) -> Self {
        Self { limit, unit }
    }
}

/// The objects of one kind that a namespace has in memory, ordered by name.
#[derive(Default)]
pub struct Held<K> {
    pub objects: Vec<Arc<K>>,
    pub overflow: Option<Overflow<K>>,
}

impl<K: kube::Resource> Held<K> {
    pub fn get(&self, name: &str) -> Option<&K> {
        let position = self
            .objects
            .binary_search_by_key(&Some(name), |object| object.meta().name.as_deref());
        Some(&self.objects[position.ok()?])
    }
}

/// Stands for the objects that are not in memory. Its own objects have only an identity.
#[derive(PartialEq)]
pub struct Overflow<K> {
    pub exceeded: Exceeded,
    pub oldest: Arc<K>,
    pub newest: Vec<Arc<K>>,
    pub restricts_access: bool,
}

pub fn check(amount: usize, limit: usize, unit: &'static str) -> Result<(), Exceeded> {
    if amount <= limit {
        Ok(())
    } else {
        Err(Exceeded { limit, unit })
    }
}
