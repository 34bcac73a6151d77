//! Decides which listeners of a parent a route reaches, and under which host patterns.

use std::collections::BTreeMap;

use super::layout::{Group, Labels, Layout, NamespaceRule};
use super::objects::Kind;
use super::problem::Problem;
use super::route::CompiledRoute;
use super::spec::Reference;
use crate::routing::frontend::{Listeners, is_exact};
use crate::routing::settings::Settings;

/// How the ownership of a host concerns a route.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// The route names no host, or the listener leaves no choice of host or namespace.
    None,
    /// The route takes a free host, and is served in any case.
    Exempt,
    /// The route is served only if its namespace owns the host or is a guest.
    Required,
}

pub struct Attachment {
    pub pattern: String,
    pub listeners: Listeners,
    pub claim: Claim,
}

/// `parent` refers to the Gateway of `layout`, or to a ListenerSet that names that Gateway. The result is never empty.
pub fn attach(
    route: &CompiledRoute,
    parent: &Reference,
    labels: &Labels,
    layout: &Layout,
    settings: &Settings,
) -> Result<Vec<Attachment>, Problem> {
    if let Some(refusal) = &route.refusal {
        return Err(refusal.clone());
    }
    let (outline, namespace) = (&route.outline, route.outline.object.namespace());
    let position = match parent.kind == Kind::Gateway.name() {
        true => Some(0),
        false => layout.sets.get(&parent.key(namespace)).copied(),
    };
    let position = position.ok_or_else(|| {
        Problem::new(
            "NoMatchingParent",
            "The ListenerSet is not attached to its Gateway",
        )
    })?;
    let group = &layout.groups[position];
    let mut listeners = Vec::from_iter(group.listeners().filter(|(spec, _)| {
        parent.section_name.as_ref().is_none_or(|name| *name == spec.name)
            && parent.port.is_none_or(|port| port == spec.port)
    }));
    require(
        &listeners,
        "NoMatchingParent",
        "No listener has this name and port",
    )?;
    listeners.retain(|(_, listener)| {
        listener.kinds.contains(&outline.kind) && listener.namespaces.admits(namespace, labels)
    });
    require(
        &listeners,
        "NotAllowedByListeners",
        "No listener allows this kind of route from this namespace",
    )?;

    let mut masks = BTreeMap::<_, u64>::new();
    let unnamed = outline.hostnames.is_empty().then_some("");
    for (spec, listener) in listeners {
        let is_contested = unnamed.is_none()
            && !is_exact(&spec.hostname)
            && !matches!(listener.namespaces, NamespaceRule::Only(_));
        let names = outline.hostnames.iter().map(String::as_str).chain(unnamed);
        for pattern in names.filter_map(|name| intersection(name, &spec.hostname)) {
            let claim = if is_contested {
                claim(namespace, pattern, group, layout)
            } else {
                Claim::None
            };
            *masks.entry((pattern, claim)).or_default() |= listener.id.mask;
        }
    }
    let mut attachments = Vec::from_iter(masks.into_iter().map(|((pattern, claim), mask)| Attachment {
        pattern: pattern.to_owned(),
        listeners: Listeners {
            parent: position,
            mask,
        },
        claim,
    }));
    require(
        &attachments,
        "NoMatchingListenerHostname",
        "No listener matches the route's hostnames",
    )?;
    // Other patterns cover several domains, so each request is checked.
    attachments.retain(|one| {
        unnamed.is_some() && !is_exact(&one.pattern) || settings.reservations.permits(&one.pattern, namespace)
    });
    require(
        &attachments,
        "HostConflict",
        "The hostnames are reserved for other namespaces",
    )?;
    Ok(attachments)
}

/// An administrator's wildcard, such as that of a redirect to HTTPS, must not take the names below it from the tenants.
fn claim(namespace: &str, pattern: &str, group: &Group, layout: &Layout) -> Claim {
    match namespace == group.parent.object.namespace() || layout.exempt.admits(namespace) {
        true if is_exact(pattern) => Claim::Exempt,
        true => Claim::None,
        false => Claim::Required,
    }
}

fn require<T>(items: &[T], reason: &'static str, message: &str) -> Result<(), Problem> {
    items
        .first()
        .map(drop)
        .ok_or_else(|| Problem::new(reason, message))
}

/// The narrower of two patterns, if the other covers it.
fn intersection<'a>(a: &'a str, b: &'a str) -> Option<&'a str> {
    let covers = |wide: &str, narrow: &str| {
        wide.is_empty()
            || wide == narrow
            || wide
                .strip_prefix('*')
                .is_some_and(|suffix| narrow.ends_with(suffix))
    };
    if covers(a, b) {
        Some(b)
    } else {
        covers(b, a).then_some(a)
    }
}
