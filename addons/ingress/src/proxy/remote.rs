//! Finds authenticators outside the cluster. They must have a certificate that the node trusts.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use rustls::ClientConfig;

use super::materials::{SYSTEM_ROOTS, Tls};
use super::offload::Offload;
use crate::limits::{RESOLVED_HOST_TTL, RESOLVED_HOSTS_MAX};
use crate::routing::backend::{Endpoints, Protocol};

const HTTPS: Protocol = Protocol {
    http2: false,
    tls: true,
};

#[derive(Default)]
pub struct Remotes {
    /// With the node's CAs, which are read at the first use.
    pub config: OnceLock<Option<Arc<ClientConfig>>>,
    resolved: Mutex<HashMap<(String, u16), Resolved>>,
}

type Resolved = (Instant, Arc<Endpoints>);

impl Remotes {
    pub async fn find(
        self: &Arc<Self>,
        offload: &Offload,
        namespace: &str,
        server: (String, u16),
    ) -> Option<(Arc<Endpoints>, Box<Tls>)> {
        let name = server.0.clone().try_into().ok()?;
        let endpoints = match self.recall(&server) {
            Some(endpoints) => endpoints,
            None => {
                let remotes = self.clone();
                offload
                    .run(namespace, move || {
                        remotes.recall(&server).or_else(|| remotes.resolve(server))
                    })
                    .await??
            }
        };
        Some((
            endpoints,
            Tls::new(self.config.get()?.clone()?, (0, true), name, true),
        ))
    }

    fn recall(&self, server: &(String, u16)) -> Option<Arc<Endpoints>> {
        let resolved = self.resolved.lock();
        let (at, endpoints) = resolved.get(server)?;
        (at.elapsed() < RESOLVED_HOST_TTL).then(|| endpoints.clone())
    }

    /// Blocks.
    fn resolve(&self, server: (String, u16)) -> Option<Arc<Endpoints>> {
        self.config.get_or_init(|| {
            keelson_base::tls::client_config_for(SYSTEM_ROOTS.clone(), None)
                .ok()
                .map(Arc::new)
        });
        let addresses = keelson_base::dial::lookup_blocking(&server).ok()?;
        let endpoints = Arc::new(Endpoints::new(addresses, server.1.into(), HTTPS)?);
        let mut resolved = self.resolved.lock();
        if resolved.len() >= RESOLVED_HOSTS_MAX {
            resolved.clear();
        }
        resolved.insert(server, (Instant::now(), endpoints.clone()));
        Some(endpoints)
    }
}
