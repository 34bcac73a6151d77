//! Limits the requests that wait for one webhook to half of the write limit, so that a hanging webhook cannot block
//! unrelated writes. Requests over the limit receive 429.
//!
//! A [`Source`] gets another place only while it holds fewer than are free, so it leaves about half of them to the others.

use std::collections::HashMap;

use keelson_auth::user::{API_SERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, UserInfo};
use keelson_machinery::Status;
use parking_lot::Mutex;

/// One place in this many is reserved for nodes and the control plane.
const RESERVED_ONE_IN: usize = 10;

/// The requests that share a part of a webhook's places.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Source {
    /// Sent by a node or the control plane.
    is_system: bool,
    /// The object's namespace. For a cluster-scoped object, the service account's namespace or else the user's name.
    name: String,
}

impl Source {
    pub(super) fn of(user: &UserInfo, namespace: &str) -> Self {
        let home = user.service_account().map(|(namespace, _)| namespace);
        let is_component = [API_SERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER].contains(&&*user.name);
        let name = match namespace {
            "" => home.unwrap_or(&user.name),
            namespace => namespace,
        };
        Self {
            is_system: is_component || user.is_node() || home == Some("kube-system"),
            name: name.to_owned(),
        }
    }
}

/// How many wait for each webhook.
#[derive(Debug)]
pub struct Waiting {
    /// 0: no limit.
    most: usize,
    /// The webhooks with calls in flight. The lock is held only for map access.
    by_webhook: Mutex<HashMap<String, HashMap<Source, usize>>>,
}

/// One that waits, for as long as this lives.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    waiting: &'a Waiting,
    webhook: &'a str,
    source: Source,
}

impl Waiting {
    /// `writes`: places that writes have; 0: any number.
    pub fn new(writes: usize) -> Self {
        Self {
            most: writes.div_ceil(2),
            by_webhook: Mutex::default(),
        }
    }

    /// Joins those that wait for a webhook, which is known by its key.
    ///
    /// # Errors
    /// 429 where there are too many.
    pub(super) fn join<'a>(&'a self, webhook: &'a str, source: Source) -> Result<Waiter<'a>, Status> {
        let mut by_webhook = self.by_webhook.lock();
        let sources = by_webhook.entry(webhook.to_owned()).or_default();
        let count: usize = sources.values().sum();
        let held = sources.get(&source).copied().unwrap_or(0);
        let reserved = if source.is_system {
            0
        } else {
            self.most / RESERVED_ONE_IN
        };
        if self.most > 0 && count + held + reserved >= self.most {
            let message = format!(
                "{count} requests are already waiting for webhook {webhook}, {held} of them for {:?}, and its {} \
                 places are shared; please try again later",
                source.name, self.most
            );
            return Err(Status::too_many_requests(message, 1));
        }
        sources.insert(source.clone(), held + 1);
        Ok(Waiter {
            waiting: self,
            webhook,
            source,
        })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut by_webhook = self.waiting.by_webhook.lock();
        let Some(sources) = by_webhook.get_mut(self.webhook) else {
            return;
        };
        match sources.get_mut(&self.source) {
            Some(held) if *held > 1 => *held -= 1,
            _ => _ = sources.remove(&self.source),
        }
        if sources.is_empty() {
            by_webhook.remove(self.webhook);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(namespace: &str) -> Source {
        Source::of(&UserInfo::new("ann", &[]), namespace)
    }

    fn fill<'a>(waiting: &'a Waiting, source: &Source) -> Vec<Waiter<'a>> {
        std::iter::from_fn(|| waiting.join("dead", source.clone()).ok()).collect()
    }

    #[test]
    fn each_namespace_takes_half_of_the_free_places_and_leaves_the_reserve() {
        let waiting = Waiting::new(200);
        let tenants = Vec::from_iter((0..8).map(|number| fill(&waiting, &tenant(&number.to_string()))));
        assert_eq!(
            Vec::from_iter(tenants.iter().map(Vec::len)),
            [45, 23, 11, 6, 3, 1, 1, 0]
        );
        let refused = waiting.join("dead", tenant("new")).unwrap_err();
        assert_eq!(
            (refused.code, refused.details["retryAfterSeconds"].as_u64()),
            (429, Some(1))
        );
        assert!(waiting.join("other", tenant("0")).is_ok());
        for user in [
            UserInfo::new("system:node:a", &["system:nodes"]),
            UserInfo::new(KUBE_SCHEDULER, &[]),
            UserInfo::new("system:serviceaccount:kube-system:job-controller", &[]),
        ] {
            assert_eq!(fill(&waiting, &Source::of(&user, "0")).len(), 5, "{}", user.name);
        }
        drop(tenants);
        assert!(waiting.by_webhook.lock().is_empty());
    }

    #[test]
    fn cluster_scoped_writes_count_for_the_namespace_of_the_service_account() {
        let account = UserInfo::new("system:serviceaccount:a:b", &[]);
        assert_eq!(Source::of(&account, ""), tenant("a"));
    }

    #[test]
    fn zero_is_no_limit() {
        let unlimited = Waiting::new(0);
        let waiters: Vec<_> = (0..1_000).map(|_| unlimited.join("dead", tenant("a"))).collect();
        assert!(waiters.iter().all(Result::is_ok));
    }
}
