//! The shares of all namespaces, and how watch events and lists change them. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use kube::ResourceExt;
use kube::runtime::watcher::Event;

use super::kinds::Kind;
use super::share::Share;
use crate::limits::REFILL_CHANGES_MAX;
use crate::routing::settings::Settings;

type Shares<K> = BTreeMap<String, Share<K>>;

pub struct Contents<K> {
    pub shares: Shares<K>,
    settings: Arc<Settings>,
    /// Collects a list of all namespaces.
    listing: Option<Shares<K>>,
    refill: Option<Refill<K>>,
}

/// Collects a list of one namespace, beside the watch.
struct Refill<K> {
    namespace: String,
    share: Share<K>,
    /// The names that the watch has delivered since the list began. The list may have older versions of them.
    changed: BTreeSet<String>,
}

fn bytes_max<K: Kind>(settings: &Settings, namespace: &str) -> usize {
    K::NAMESPACE_BYTES_MAX * settings.limit_factor(namespace)
}

fn share_of<'a, K: Kind>(
    shares: &'a mut Shares<K>,
    settings: &Settings,
    namespace: &str,
) -> &'a mut Share<K> {
    let new = || Share::new(bytes_max::<K>(settings, namespace));
    shares.entry(namespace.to_owned()).or_insert_with(new)
}

impl<K: Kind> Contents<K> {
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            shares: Shares::new(),
            settings,
            listing: None,
            refill: None,
        }
    }

    pub fn configure(&mut self, settings: Arc<Settings>) {
        let refill = self.refill.iter_mut();
        let refill = refill.map(|refill| (&refill.namespace, &mut refill.share));
        for (namespace, share) in self
            .shares
            .iter_mut()
            .chain(self.listing.iter_mut().flatten())
            .chain(refill)
        {
            share.resize(bytes_max::<K>(&settings, namespace));
        }
        self.settings = settings;
    }

    /// Applies an event of the watch, and returns the namespaces that changed.
    pub fn apply(&mut self, event: Event<K>) -> Vec<String> {
        match event {
            Event::Init => self.listing = Some(Shares::new()),
            Event::InitApply(object) => {
                let (namespace, object) = (object.namespace().unwrap_or_default(), self.prepare(object));
                share_of(self.listing.get_or_insert_default(), &self.settings, &namespace).apply(object);
            }
            Event::InitDone => {
                // The watch has missed changes, so it cannot correct a refill that is in progress.
                self.refill = None;
                let previous = std::mem::replace(&mut self.shares, self.listing.take().unwrap_or_default());
                return previous.into_keys().chain(self.shares.keys().cloned()).collect();
            }
            Event::Apply(object) => {
                let object = self.prepare(object);
                return self.change(&object, |share| share.apply(object.clone()));
            }
            Event::Delete(object) => return self.change(&object, |share| share.delete(&object)),
        }
        Vec::new()
    }

    fn change(&mut self, object: &K, change: impl Fn(&mut Share<K>) -> bool) -> Vec<String> {
        let namespace = object.namespace().unwrap_or_default();
        if let Some(refill) = self
            .refill
            .as_mut()
            .filter(|refill| refill.namespace == namespace)
        {
            change(&mut refill.share);
            refill.changed.insert(object.name_any());
        }
        self.refill
            .take_if(|refill| refill.changed.len() > REFILL_CHANGES_MAX);
        let share = share_of(&mut self.shares, &self.settings, &namespace);
        let is_changed = change(share) || share.is_outdated;
        if share.is_empty() {
            self.shares.remove(&namespace);
        }
        Vec::from_iter(is_changed.then_some(namespace))
    }

    /// A list shares the unchanged objects with the cache, so that it does not double the memory.
    fn prepare(&self, mut object: K) -> Arc<K> {
        let share = self.shares.get(&object.namespace().unwrap_or_default());
        let held = share.and_then(|share| share.get(&object.name_any()));
        let version = |object: &K| (object.uid(), object.resource_version());
        if let Some(held) = held.filter(|held| version(held) == version(&object)) {
            return held.clone();
        }
        object.trim();
        Arc::new(object)
    }

    /// Begins to refill the next outdated share after that of `previous`, and returns its namespace.
    pub fn begin_refill(&mut self, previous: &str) -> Option<String> {
        let later = self
            .shares
            .range::<str, _>((Bound::Excluded(previous), Bound::Unbounded));
        let (namespace, _) = later.chain(&self.shares).find(|(_, share)| share.is_outdated)?;
        self.refill = Some(Refill {
            namespace: namespace.clone(),
            share: Share::new(bytes_max::<K>(&self.settings, namespace)),
            changed: BTreeSet::new(),
        });
        Some(namespace.clone())
    }

    pub fn refill(&mut self, object: K) {
        let object = self.prepare(object);
        if let Some(refill) = self
            .refill
            .as_mut()
            .filter(|refill| !refill.changed.contains(&object.name_any()))
        {
            refill.share.apply(object);
        }
    }

    /// After an incomplete list the share stays outdated.
    pub fn end_refill(&mut self, is_complete: bool) {
        match self.refill.take().filter(|_| is_complete) {
            Some(refill) if refill.share.is_empty() => _ = self.shares.remove(&refill.namespace),
            Some(refill) => _ = self.shares.insert(refill.namespace, refill.share),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::Ingress;
    use serde_json::{from_value, json};

    use super::*;
    use crate::ingress::tests::{annotated, config_map, ingress};

    /// Ingress `number` is that many seconds old, and three large ones fit a share.
    fn object(namespace: &str, number: i64, is_large: bool) -> Ingress {
        let path = "/".repeat(if is_large {
            Ingress::NAMESPACE_BYTES_MAX * 3 / 10
        } else {
            1
        });
        let mut object = ingress(&format!("{namespace}/{number}"), "", &["/"]);
        object["spec"]["rules"][0]["http"]["paths"][0]["path"] = path.into();
        object["metadata"]["creationTimestamp"] =
            json!(jiff::Timestamp::from_second(number).unwrap().to_string());
        object["metadata"]["resourceVersion"] = is_large.to_string().into();
        from_value(object).unwrap()
    }

    fn filled(order: [i64; 6]) -> Contents<Ingress> {
        let mut contents = Contents::new(Arc::default());
        for number in order {
            contents.apply(Event::Apply(object("b", number, true)));
        }
        contents
    }

    fn names(contents: &Contents<Ingress>, namespace: &str) -> String {
        contents.shares[namespace]
            .objects()
            .map(|one| one.name_any())
            .collect()
    }

    #[test]
    fn holds_the_oldest_objects_that_fit_in_any_order_of_arrival() {
        for order in [[1, 2, 3, 4, 5, 6], [6, 5, 4, 3, 2, 1], [4, 6, 1, 5, 3, 2]] {
            let mut contents = filled(order);
            contents.apply(Event::Apply(object("b", 7, false)));
            contents.apply(Event::Apply(object("a", 8, true)));
            assert_eq!([names(&contents, "b"), names(&contents, "a")], ["123", "8"]);
            let overflow = contents.shares["b"].overflow().unwrap();
            assert_eq!(
                (overflow.oldest.name_any(), &overflow.oldest.spec),
                ("4".into(), &None)
            );
            assert_eq!(contents.begin_refill(""), None);
        }
    }

    #[test]
    fn omitted_objects_take_no_memory_but_their_restriction_is_remembered() {
        let mut contents = filled([1, 2, 3, 4, 5, 6]);
        let restricted = annotated(json!(object("b", 7, false)), "auth-url", "https://login.test");
        contents.apply(Event::Apply(from_value(restricted).unwrap()));
        for number in 8..100 {
            contents.apply(Event::Apply(object("b", number, false)));
        }
        let overflow = contents.shares["b"].overflow().unwrap();
        assert_eq!(overflow.newest.len(), crate::limits::TURNS_PER_ROUND);
        assert!(overflow.restricts_access);
    }

    #[test]
    fn refill_prefers_the_watch_to_the_list() {
        let mut contents = filled([1, 2, 3, 4, 5, 6]);
        contents.apply(Event::Delete(object("b", 1, true)));
        assert_eq!(contents.begin_refill("b").as_deref(), Some("b"));
        contents.end_refill(false);
        assert_eq!(contents.begin_refill("b").as_deref(), Some("b"));
        contents.apply(Event::Delete(object("b", 2, true)));
        contents.apply(Event::Apply(object("b", 3, false)));
        (2..=6).for_each(|number| contents.refill(object("b", number, true)));
        contents.end_refill(true);
        assert_eq!(names(&contents, "b"), "3456");
        assert!(contents.shares["b"].exceeded().is_none() && contents.begin_refill("").is_none());
    }

    #[test]
    fn follows_the_limit_factor() {
        let mut contents = filled([1, 2, 3, 4, 5, 6]);
        let doubled = config_map("settings", json!({"namespace-limit-factors": "b=2"}));
        contents.configure(Arc::new(Settings::read(&doubled, &mut Vec::new())));
        contents.begin_refill("").unwrap();
        (1..=6).for_each(|number| contents.refill(object("b", number, true)));
        contents.end_refill(true);
        assert_eq!(names(&contents, "b"), "123456");
        contents.configure(Arc::default());
        assert_eq!(names(&contents, "b"), "123");
    }
}
