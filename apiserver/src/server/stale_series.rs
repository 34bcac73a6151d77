//! Removes the metric series of deleted CRDs, APIServices, webhooks and policy bindings.

use std::collections::HashSet;

use keelson_admission::dynamic::STATIC_SUFFIX;
use keelson_machinery::{GroupResource, ObjectReader};
use keelson_schema::resources;

use crate::handlers::Api;

const REGISTRATION: &str = "admissionregistration.k8s.io";
const BINDINGS: [GroupResource; 2] = [
    GroupResource::new(REGISTRATION, "validatingadmissionpolicybindings"),
    GroupResource::new(REGISTRATION, "mutatingadmissionpolicybindings"),
];

/// Runs before each scrape, so it also removes what a request that was still running has added since the deletion.
pub(super) fn remove(api: &Api) {
    let (custom, remotes) = (
        api.registry.custom_resources(),
        api.aggregator.remotes(&*api.reader),
    );
    let defined = custom.0.values().flat_map(|defined| defined.hubs());
    let infos = resources::all().iter().chain(defined.map(|hub| hub.kind.info()));
    let local: HashSet<(&str, &str)> = infos.map(|info| (&*info.group, &*info.resource)).collect();
    let aggregated: HashSet<&str> = remotes.iter().map(|remote| remote.group.as_str()).collect();
    api.metrics.retain_resources(&|group, resource| {
        local.contains(&(group, resource)) || aggregated.contains(group)
    });

    let (mutating, validating) = (
        api.configured.mutating_webhooks(&*api.reader),
        api.configured.validating_webhooks(&*api.reader),
    );
    let webhooks = mutating.iter().chain(validating.iter());
    let webhooks: HashSet<&str> = webhooks.map(|webhook| webhook.name.as_str()).collect();
    api.metrics.hooks.retain_webhooks(|name| webhooks.contains(name));
    let is_bound = |name: &str| {
        BINDINGS
            .iter()
            .any(|resource| api.reader.get(resource, None, name).is_some())
    };
    // Bindings from files are not stored.
    api.metrics
        .hooks
        .retain_bindings(|name| name.ends_with(STATIC_SUFFIX) || is_bound(name));
}
