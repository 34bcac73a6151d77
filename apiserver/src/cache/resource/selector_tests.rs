//! Lists and watches by label: the indexes agree with the plain selector, and their work follows the answer.

use std::collections::BTreeMap;

use keelson_machinery::Value;
use keelson_machinery::labels::Selector;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::json;

use super::*;
use crate::cache::entry::{EventType, Unreadable};
use crate::cache::text::Interner;
use crate::storage::{Etcd, codec};

const NAMESPACES: [&str; 3] = ["n", "n-1", "n1"];
const KEYS: [&str; 4] = ["a", "a.b/c", "ab", "z"];
const VALUES: [&str; 5] = ["", "1", "2", "10", "x"];

fn cache() -> Arc<ResourceCache> {
    Arc::new(ResourceCache::new(
        true,
        Progress::start(Etcd::nowhere(), "/progress"),
    ))
}

fn entry(key: &str, revision: i64, labels: &Value, interner: &Interner) -> Entry {
    let text = json!({"metadata": {"labels": labels}}).to_string();
    let served = codec::with_revision(text.as_bytes(), revision).unwrap();
    Entry::new(key, revision, served, &[(NODE, String::new())], false, interner)
}

fn apply(cache: &ResourceCache, key: &str, revision: i64, entry: Option<Entry>) {
    let key = key.to_owned();
    cache.apply(vec![Change { key, revision, entry }]);
}

fn selection(namespace: Option<&str>, selector: &str) -> Selection {
    Selection {
        labels: Some(Selector::parse(selector).unwrap()),
        ..Selection::all(namespace.map(str::to_owned))
    }
}

fn random_labels(rng: &mut StdRng) -> Value {
    let pairs = KEYS.map(|key| rng.random_bool(0.6).then(|| (key, *VALUES.choose(rng).unwrap())));
    pairs.into_iter().flatten().collect()
}

fn random_selection(rng: &mut StdRng) -> Selection {
    let requirements = (0..rng.random_range(1..4)).map(|_| {
        let key = KEYS.choose(rng).unwrap();
        let (value, other) = (VALUES.choose(rng).unwrap(), VALUES[1..].choose(rng).unwrap());
        match rng.random_range(0..9) {
            0 => format!("{key}={value}"),
            1 => format!("{key}=={value}"),
            2 => format!("{key}!={value}"),
            3 => format!("{key} in ({other},{value})"),
            4 => format!("{key} notin ({other},{value})"),
            5 => (*key).to_owned(),
            6 => format!("!{key}"),
            7 => format!("{key}>1"),
            _ => format!("{key}<10"),
        }
    });
    let text = requirements.collect::<Vec<_>>().join(",");
    selection(NAMESPACES.get(rng.random_range(0..6)).copied(), &text)
}

/// The reference: the selector applied to the labels as they were written.
fn selects(selection: &Selection, key: &str, labels: Option<&Value>) -> bool {
    let namespace = key.split_once('/').unwrap().0;
    selection
        .namespace
        .as_ref()
        .is_none_or(|wanted| wanted == namespace)
        && labels.is_some_and(|labels| selection.labels.as_ref().unwrap().matches(labels))
}

fn expected(selection: &Selection, model: &BTreeMap<String, Value>) -> Vec<String> {
    let selected = model
        .iter()
        .filter(|(key, labels)| selects(selection, key, Some(labels)));
    selected.map(|(key, _)| key.clone()).collect()
}

fn keys(entries: &[Arc<Entry>]) -> Vec<String> {
    entries.iter().map(|entry| entry.key.to_string()).collect()
}

fn all_pages(cache: &ResourceCache, revision: i64, selection: &Selection, limit: usize) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    loop {
        let after = found.last().cloned().unwrap_or_default();
        let listing = cache
            .list_at(revision, selection, &Page { after, limit })
            .unwrap();
        found.extend(keys(&listing.entries));
        if !listing.more {
            return found;
        }
    }
}

fn assert_notified(
    watches: &mut [(Selection, Subscription)],
    key: &str,
    old: Option<&Value>,
    new: Option<&Value>,
) {
    for (selection, watch) in watches {
        let wanted = match (selects(selection, key, old), selects(selection, key, new)) {
            (false, false) => None,
            (false, true) => Some(EventType::Added),
            (true, true) => Some(EventType::Modified),
            (true, false) => Some(EventType::Deleted),
        };
        let received = watch
            .events
            .try_recv()
            .ok()
            .and_then(|event| selection.event(&event));
        assert_eq!(received, wanted, "{selection:?}: {key} from {old:?} to {new:?}");
        assert!(watch.events.try_recv().is_err(), "{selection:?}: sent twice");
    }
}

#[tokio::test]
async fn indexes_agree_with_the_plain_selector_over_random_changes() {
    for seed in 0..3 {
        let (rng, cache, interner) = (&mut StdRng::seed_from_u64(seed), cache(), Interner::default());
        let mut model: BTreeMap<String, Value> = BTreeMap::new();
        let (mut watches, mut earlier) = (Vec::new(), (0, model.clone()));
        for revision in 1..=600 {
            let key = format!("{}/{}", NAMESPACES.choose(rng).unwrap(), rng.random_range(0..50));
            let new = match rng.random_range(0..6) {
                0 => None,
                1 => model.get(&key).cloned(),
                _ => Some(random_labels(rng)),
            };
            let changed = new
                .as_ref()
                .map(|labels| entry(&key, revision, labels, &interner));
            apply(&cache, &key, revision, changed);
            assert_notified(&mut watches, &key, model.remove(&key).as_ref(), new.as_ref());
            model.extend(new.map(|labels| (key, labels)));
            if revision % 250 == 0 {
                let entries = model
                    .iter()
                    .map(|(key, labels)| entry(key, revision, labels, &interner));
                cache.replace(entries.collect(), revision);
                watches.clear();
            }
            if revision % 50 == 0 {
                earlier = (revision, model.clone());
            }
            let selection = random_selection(rng);
            let (wanted, watch) = (
                expected(&selection, &model),
                cache.watch(None, &selection).unwrap(),
            );
            assert_eq!(keys(&watch.initial), wanted, "seed {seed}: {selection:?}");
            assert_eq!(
                all_pages(&cache, revision, &selection, rng.random_range(0..9)),
                wanted
            );
            assert_eq!(
                all_pages(&cache, earlier.0, &selection, 7),
                expected(&selection, &earlier.1)
            );
            let is_current = |entry: &Arc<Entry>| Arc::ptr_eq(entry, &cache.get(&entry.key).unwrap());
            assert!(watch.initial.iter().all(is_current));
            watches.push((selection, watch));
            if watches.len() > 40 {
                watches.swap_remove(rng.random_range(0..40));
            }
        }
        watches.clear();
        for key in model.keys() {
            apply(&cache, key, 601, None);
        }
        let state = cache.state.read();
        assert_eq!((state.labeled.len(), state.watchers.triggers()), (0, 0));
    }
}

#[tokio::test]
async fn work_follows_the_answer_at_ten_times_the_pods_and_watches() {
    for releases in [125, 1_250] {
        let (cache, interner) = (cache(), Interner::default());
        let pod = |number: usize, revision| {
            let mut labels =
                json!({"app": "web", "pod": number.to_string(), "release": (number % releases).to_string()});
            if number < 8 {
                labels["canary"] = "".into();
            }
            entry(&format!("n/{number}"), revision, &labels, &interner)
        };
        cache.replace((0..8 * releases).map(|number| pod(number, 1)).collect(), 1);
        for (namespace, selector, examined) in [
            (None, "release=7", 8),
            (Some("n"), "app=web,release=7", 8),
            (Some("n"), "release in (7,9),pod!=7", 16),
            (Some("other"), "app=web", 0),
            (None, "canary", 8),
        ] {
            let state = cache.state.read();
            let candidates = cache.candidates(&state, &selection(namespace, selector), "");
            assert_eq!(candidates.count(), examined, "{selector}");
        }
        let watch = |release| {
            cache.watch(
                Some(1),
                &selection(Some("n"), &format!("app=web,release={release}")),
            )
        };
        let watches: Vec<_> = (0..releases).map(|release| watch(release).unwrap()).collect();
        apply(&cache, "n/7", 2, Some(pod(7, 2)));
        let woken = (0..releases).filter(|release| !watches[*release].events.is_empty());
        // The first watcher is indexed by the label that all share.
        assert_eq!(woken.collect::<Vec<_>>(), [0, 7]);
    }
}

#[tokio::test]
async fn no_index_hides_an_unreadable_object() {
    let (cache, wanted) = (cache(), selection(None, "a=1"));
    let mut watch = cache.watch(None, &wanted).unwrap();
    let why = Unreadable {
        message: String::new(),
        encrypted: None,
    };
    apply(&cache, "n/x", 1, Some(Entry::placeholder("n/x", 1, why)));
    assert!(watch.events.try_recv().unwrap().check().is_err());
    assert_eq!(keys(&cache.list(&wanted, &Page::default()).entries), ["n/x"]);
    cache.recover(entry("n/x", 1, &json!({"a": "1"}), &Interner::default()));
    let listing = cache.list(&wanted, &Page::default());
    assert_eq!(listing.entries[0].labels(), json!({"a": "1"}));
}

#[tokio::test]
async fn a_watcher_of_unbound_pods_gets_their_changes() {
    let cache = cache();
    let unbound = Selection {
        node: Some(String::new()),
        ..Selection::all(None)
    };
    let mut watch = cache.watch(None, &unbound).unwrap();
    apply(
        &cache,
        "n/x",
        1,
        Some(entry("n/x", 1, &json!({}), &Interner::default())),
    );
    assert_eq!(watch.events.try_recv().unwrap().revision, 1);
    assert_eq!(keys(&cache.list(&unbound, &Page::default()).entries), ["n/x"]);
}
