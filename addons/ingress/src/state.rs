//! The current model. The watches write it, and the proxy and the controller read it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use keelson_client::Key;
use parking_lot::RwLock;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use crate::credentials::Credentials;
use crate::ingress::Table;
use crate::routing::challenges::Answer;
use crate::routing::frontend::Frontends;
use crate::routing::options::secrets::Reference;

#[derive(Default)]
pub struct State {
    table: RwLock<Arc<Table>>,
    pub frontends: watch::Sender<Frontends>,
    /// Our own pending ACME challenges, by token.
    pub challenges: RwLock<HashMap<String, Answer>>,
    credentials: RwLock<HashMap<Reference, Arc<Credentials>>>,
}

impl State {
    pub fn table(&self) -> Arc<Table> {
        self.table.read().clone()
    }

    pub fn set_table(&self, table: Table) {
        // The old table is freed after the lock is released.
        let _previous = std::mem::replace(&mut *self.table.write(), Arc::new(table));
    }

    pub fn credentials(&self, reference: &Reference) -> Option<Arc<Credentials>> {
        self.credentials.read().get(reference).cloned()
    }

    pub fn set_credentials(&self, reference: Reference, credentials: Option<Credentials>) {
        let _previous = match credentials {
            Some(credentials) => self.credentials.write().insert(reference, Arc::new(credentials)),
            None => self.credentials.write().remove(&reference),
        };
    }

    /// By the key of the original Secret.
    pub fn certificates(&self) -> BTreeMap<Key, Arc<CertifiedKey>> {
        let all = self.credentials.read();
        all.iter()
            .filter_map(|(reference, one)| Some((reference.secret.clone(), one.certificate()?.0)))
            .collect()
    }
}
