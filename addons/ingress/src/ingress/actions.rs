//! Translates a backend and its annotations into the filters and targets that a Gateway's route has too.

use std::sync::Arc;

use http::HeaderName;

use crate::routing::action::{Action, Filters, PathChange, Target};
use crate::routing::backend::Backend;
use crate::routing::options::Options;
use crate::routing::options::canary::Canary;
use crate::routing::path::is_challenge;
use crate::routing::snippet::HeaderChange;

/// A rule without a `path` is not rewritten, and one without a `backend` fails its requests.
pub(super) fn translate(options: &Options, path: Option<&str>, backend: Option<Arc<Backend>>) -> Arc<Action> {
    // As in ingress-nginx, where many manifests have the target `/` on the path `/`.
    let rewrite = options
        .rewrite
        .clone()
        .filter(|rewrite| path.is_some_and(|path| rewrite.text != path && !is_challenge(path.as_bytes())));
    let prefix = options.forwarded_prefix.iter().flat_map(|value| {
        let name = HeaderName::from_static("x-forwarded-prefix");
        [
            HeaderChange::Remove(name.clone()),
            HeaderChange::Add(name, value.clone()),
        ]
    });
    let filters = Filters {
        request_headers: prefix.collect(),
        host: options.upstream_host.clone(),
        path: rewrite.map(PathChange::Captures),
        cors: options.cors.enabled.then(|| options.cors.clone()),
        ..Filters::default()
    };
    let has_effect = !filters.request_headers.is_empty()
        || filters.host.is_some()
        || filters.path.is_some()
        || filters.cors.is_some();
    Arc::new(Action {
        filters: has_effect.then(|| Arc::new(filters)),
        targets: vec![Target {
            weight: 1,
            backend,
            ..Target::default()
        }],
        ..Action::default()
    })
}

pub(super) fn with_canary(primary: &Action, backend: Arc<Backend>, rule: Arc<Canary>) -> Arc<Action> {
    let canary = Target {
        backend: Some(backend),
        canary: Some(rule),
        ..Target::default()
    };
    Arc::new(Action {
        filters: primary.filters.clone(),
        targets: primary.targets.iter().cloned().chain([canary]).collect(),
        ..Action::default()
    })
}
