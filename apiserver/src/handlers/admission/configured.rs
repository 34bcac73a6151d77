//! Compiled webhook configurations and policies, rebuilt on first use after a change.

use std::sync::Arc;

use keelson_admission::dynamic::policy::{self, Policy};
use keelson_admission::dynamic::webhook::{self, Webhook};
use keelson_machinery::{GroupResource, ObjectReader};
use parking_lot::Mutex;

const GROUP: &str = "admissionregistration.k8s.io";
const MUTATING_WEBHOOKS: GroupResource = GroupResource::new(GROUP, "mutatingwebhookconfigurations");
const VALIDATING_WEBHOOKS: GroupResource = GroupResource::new(GROUP, "validatingwebhookconfigurations");
const MUTATING_POLICIES: GroupResource = GroupResource::new(GROUP, "mutatingadmissionpolicies");
const MUTATING_BINDINGS: GroupResource = GroupResource::new(GROUP, "mutatingadmissionpolicybindings");
const VALIDATING_POLICIES: GroupResource = GroupResource::new(GROUP, "validatingadmissionpolicies");
const VALIDATING_BINDINGS: GroupResource = GroupResource::new(GROUP, "validatingadmissionpolicybindings");

/// A compiled configuration and the cache generations it was built from.
struct Compiled<T> {
    generations: [u64; 2],
    of: Arc<Vec<T>>,
}

/// Guards one list and the generations it is of; held while it is compiled, so that one request does it for all.
struct Kept<T>(Mutex<Option<Compiled<T>>>);

impl<T> Default for Kept<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Kept<T> {
    fn get(
        &self,
        reader: &dyn ObjectReader,
        resources: [&GroupResource; 2],
        compile: impl FnOnce() -> Vec<T>,
    ) -> Arc<Vec<T>> {
        let generations = resources.map(|resource| reader.generation(resource));
        let mut kept = self.0.lock();
        if let Some(kept) = kept.as_ref().filter(|kept| kept.generations == generations) {
            return kept.of.clone();
        }
        let of = Arc::new(compile());
        *kept = Some(Compiled {
            generations,
            of: of.clone(),
        });
        of
    }
}

/// All webhooks and policies there are.
#[derive(Default)]
pub struct Configured {
    mutating_webhooks: Kept<Webhook>,
    validating_webhooks: Kept<Webhook>,
    mutating_policies: Kept<Policy>,
    validating_policies: Kept<Policy>,
}

impl Configured {
    pub fn mutating_webhooks(&self, reader: &dyn ObjectReader) -> Arc<Vec<Webhook>> {
        let resource = &MUTATING_WEBHOOKS;
        let compile = || webhook::webhooks(&reader.list(resource, None));
        self.mutating_webhooks.get(reader, [resource, resource], compile)
    }

    pub fn validating_webhooks(&self, reader: &dyn ObjectReader) -> Arc<Vec<Webhook>> {
        let resource = &VALIDATING_WEBHOOKS;
        let compile = || webhook::webhooks(&reader.list(resource, None));
        self.validating_webhooks
            .get(reader, [resource, resource], compile)
    }

    pub fn mutating_policies(&self, reader: &dyn ObjectReader) -> Arc<Vec<Policy>> {
        let (policies, bindings) = (&MUTATING_POLICIES, &MUTATING_BINDINGS);
        let compile = || policy::policies(&reader.list(policies, None), &reader.list(bindings, None));
        self.mutating_policies.get(reader, [policies, bindings], compile)
    }

    pub fn validating_policies(&self, reader: &dyn ObjectReader) -> Arc<Vec<Policy>> {
        let (policies, bindings) = (&VALIDATING_POLICIES, &VALIDATING_BINDINGS);
        let compile = || policy::policies(&reader.list(policies, None), &reader.list(bindings, None));
        self.validating_policies
            .get(reader, [policies, bindings], compile)
    }
}
