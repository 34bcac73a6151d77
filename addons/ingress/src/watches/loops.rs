//! Keeps the addresses that lead back to the proxy current, across all namespaces.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use super::{Watches, blocking};
use crate::cache::Changes;
use crate::limits::{PAUSE_FACTOR, UPDATE_INTERVAL_MIN};
use crate::program::COMPONENT;
use crate::routing::proxy_ports::{Entrances, ProxyPorts};

struct Index {
    watches: Arc<Watches>,
    nodes: ProxyPorts,
    by_namespace: HashMap<String, Entrances>,
}

/// Returns after the first update, and goes on in the background.
pub(super) async fn follow(watches: Arc<Watches>) {
    let changes = Arc::<Changes>::default();
    watches.services.report_to(&changes);
    watches.slices.report_to(&changes);
    let index = Index {
        watches,
        nodes: ProxyPorts::default(),
        by_namespace: HashMap::new(),
    };
    let mut index = blocking(move || index.update([COMPONENT.to_owned()].into())).await;
    tokio::spawn(async move {
        loop {
            let (changed, began) = (changes.take().await, Instant::now());
            index = blocking(move || index.update(changed)).await;
            tokio::time::sleep(UPDATE_INTERVAL_MIN.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    });
}

impl Index {
    fn update(mut self, mut changed: BTreeSet<String>) -> Self {
        let Watches { services, slices, .. } = &*self.watches;
        let mut is_outdated = changed.contains(COMPONENT);
        if is_outdated {
            self.nodes = ProxyPorts::of_nodes(&slices.namespace(COMPONENT), self.watches.node.as_deref());
            changed.extend(services.namespaces());
        }
        for namespace in changed {
            let new = self
                .nodes
                .entrances(&services.namespace(&namespace), &slices.namespace(&namespace));
            is_outdated |= self.by_namespace.remove(&namespace).unwrap_or_default() != new;
            self.by_namespace
                .extend((!new.is_empty()).then_some((namespace, new)));
        }
        if is_outdated {
            self.publish();
        }
        self
    }

    /// Has the backends resolved again in the namespaces for which the change matters.
    fn publish(&self) {
        let (slices, mut new) = (&self.watches.slices, self.nodes.clone());
        for entrances in self.by_namespace.values() {
            new.add_services(entrances);
        }
        let new = Arc::new(new);
        let old = std::mem::replace(&mut *self.watches.proxy_ports.lock(), new.clone());
        let mut affected = slices.namespaces();
        affected.retain(|namespace| {
            let held = slices.namespace(namespace).objects;
            held.iter()
                .any(|slice| old.ports_in(slice).ne(new.ports_in(slice)))
        });
        slices.report(&affected);
    }
}
