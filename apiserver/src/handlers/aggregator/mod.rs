//! API aggregation: group versions that an APIService delegates to another server.
//!
//! [`proxy`] forwards authorized requests with the user's [`identity`]. [`follow`] maintains the [`availability`] condition,
//! [`ask`] fetches discovery and OpenAPI, [`discovery`] merges them, and [`register`] creates the local APIServices.
//! The core group cannot be delegated.

pub mod ask;
pub mod availability;
pub mod client;
pub mod discovery;
pub mod follow;
pub mod identity;

pub mod proxy;
pub mod register;
pub mod remote;

use std::collections::HashMap;
use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader};
use keelson_schema::resources::ResourceInfo;
use parking_lot::RwLock;

use crate::options::AuthnOptions;
use ask::Document;
use client::Clients;
use remote::{Remote, Remotes};

/// Who serves which group and version.
pub const API_SERVICES: GroupResource = crate::registry::peers::API_SERVICES;

/// What one aggregated API server told of its resources.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Told {
    pub resources: Vec<ResourceInfo>,
    /// The resources whose scope it did not state.
    pub(crate) unscoped: Vec<String>,
    /// Where its schemas are, with their hash; `None`: it has no OpenAPI v3.
    pub schemas: Option<String>,
    /// What it says in OpenAPI v2.
    pub document: Option<Document>,
    /// Whether it told so when it was last asked.
    pub is_current: bool,
}

/// By the names of APIServices.
pub type AllTold = HashMap<String, Arc<Told>>;

/// What requests need to know of aggregated API servers.
pub struct Aggregator {
    clients: Clients,
    /// `--enable-aggregator-routing`: endpoints are chosen here, not by the cluster IP.
    by_endpoint: bool,
    /// Names this server in `Via`.
    pseudonym: String,
    /// Those there are, and the generation of the APIServices they are of.
    remotes: RwLock<(u64, Arc<Remotes>)>,
    /// Swapped as a whole: discovery knows by it whether it has to tell something else.
    discovered: RwLock<Arc<AllTold>>,
}

impl Aggregator {
    /// # Errors
    /// A certificate or key that cannot be used.
    pub fn new(options: &AuthnOptions) -> anyhow::Result<Self> {
        Ok(Self {
            clients: Clients::new(options)?,
            by_endpoint: options.enable_aggregator_routing,
            pseudonym: format!("kube-apiserver-{}", uuid::Uuid::new_v4()),
            remotes: RwLock::default(),
            discovered: RwLock::default(),
        })
    }

    /// Those the APIServices name now.
    pub fn remotes(&self, reader: &dyn ObjectReader) -> Arc<Remotes> {
        let generation = reader.generation(&API_SERVICES);
        // Let go of before it is written.
        let kept = self.remotes.read().clone();
        if kept.0 == generation {
            return kept.1;
        }
        let remotes = Arc::new(Remotes::of(&reader.list(&API_SERVICES, None)));
        let mut kept = self.remotes.write();
        // Most changes of APIServices are about none of these.
        if *kept.1 != *remotes {
            kept.1 = remotes;
        }
        kept.0 = generation;
        kept.1.clone()
    }

    /// Who answers for the path, where that is not this server. Who has resources has their schemas.
    pub fn find(&self, reader: &dyn ObjectReader, path: &str) -> Option<Arc<Remote>> {
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let (group, rest) = path.strip_prefix("/apis/")?.split_once('/')?;
        let version = rest.split('/').next().unwrap_or_default();
        self.remotes(reader).find(group, version).cloned()
    }

    /// What they told of their resources.
    pub fn told(&self) -> Arc<AllTold> {
        self.discovered.read().clone()
    }

    /// Changes what is known of one; `None` where it is none any more.
    fn learn(&self, name: &str, change: impl FnOnce(Option<&Told>) -> Option<Told>) {
        let mut all = self.discovered.write();
        let old = all.get(name).map(|discovered| &**discovered);
        let new = change(old);
        if new.as_ref() == old {
            return;
        }
        let mut changed = AllTold::clone(&all);
        match new {
            Some(new) => drop(changed.insert(name.to_owned(), Arc::new(new))),
            None => drop(changed.remove(name)),
        }
        *all = Arc::new(changed);
    }
}
