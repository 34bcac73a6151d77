//! The cache under the loads it is bounded for: many readers, slow watchers, long histories, many pods.

use super::*;
use crate::cache::text::Interner;
use crate::limits::{
    WINDOW_AGE_MAX, WINDOW_BYTES_MAX, WINDOW_DURATION, WINDOW_EVENTS_IDLE, WINDOW_EVENTS_MAX,
    WINDOW_EVENTS_MIN,
};
use crate::storage::Etcd;
use crate::storage::codec;

/// A cache behind which there is no store: only what is applied is in it.
fn cache() -> Arc<ResourceCache> {
    Arc::new(ResourceCache::new(
        true,
        Progress::start(Etcd::nowhere(), "/progress"),
    ))
}

fn entry(key: &str, node: &str, revision: i64, padding: usize) -> Entry {
    let text = format!(
        r#"{{"metadata":{{"name":"x"}},"data":"{}"}}"#,
        "x".repeat(padding)
    );
    let served = codec::with_revision(text.as_bytes(), revision).unwrap();
    let stretches = Interner::default();
    Entry::new(
        key,
        revision,
        served,
        &[(NODE, node.to_owned())],
        false,
        &stretches,
    )
}

fn put(cache: &ResourceCache, key: &str, node: &str, revision: i64) {
    put_large(cache, key, node, revision, 0);
}

fn put_large(cache: &ResourceCache, key: &str, node: &str, revision: i64, padding: usize) {
    cache.apply(vec![Change {
        key: key.to_owned(),
        revision,
        entry: Some(entry(key, node, revision, padding)),
    }]);
}

fn remove(cache: &ResourceCache, key: &str, revision: i64) {
    cache.apply(vec![Change {
        key: key.to_owned(),
        revision,
        entry: None,
    }]);
}

fn keys(entries: &[Arc<Entry>]) -> Vec<&str> {
    entries.iter().map(|entry| &*entry.key).collect()
}

#[tokio::test]
async fn readers_of_one_state_share_one_list_and_the_objects_bytes() {
    let cache = cache();
    for number in 0..100 {
        put(&cache, &format!("ns/{number:03}"), "", number + 1);
    }
    let everything = Selection::all(None);
    let first = cache.list(&everything, &Page::default());
    let readers: Vec<Listing> = (0..32)
        .map(|_| cache.list(&everything, &Page::default()))
        .collect();
    let watcher = cache.watch(None, &everything).unwrap();
    for reader in &readers {
        assert!(Arc::ptr_eq(&first.entries, &reader.entries), "no list of its own");
    }
    assert!(
        Arc::ptr_eq(&first.entries, &watcher.initial),
        "initial events neither"
    );
    put(&cache, "ns/new", "", 200);
    let later = cache.list(&everything, &Page::default());
    assert_eq!((first.entries.len(), later.entries.len()), (100, 101));
    let (old, new) = (&first.entries[0], &later.entries[0]);
    assert_eq!(
        old.json().as_ptr(),
        new.json().as_ptr(),
        "objects are shared between states"
    );
    // Nothing but its readers holds a list.
    let held = Arc::downgrade(&later.entries);
    drop(later);
    assert!(held.upgrade().is_none());
}

#[tokio::test]
async fn a_watcher_that_does_not_keep_up_is_ended_and_holds_nobody_up() {
    let cache = cache();
    let everything = Selection::all(None);
    let mut slow = cache.watch(Some(0), &everything).unwrap();
    let mut quick = cache.watch(Some(0), &everything).unwrap();
    let sent = i64::try_from(WATCHER_EVENTS_MAX).unwrap() + 1;
    for revision in 1..=sent {
        put(&cache, "ns/x", "", revision);
        assert_eq!(quick.events.try_recv().unwrap().revision, revision);
    }
    assert_eq!(cache.watchers(), 1, "the slow one is gone");
    for revision in 1..sent {
        assert_eq!(
            slow.events.recv().await.unwrap().revision,
            revision,
            "its queue is still told"
        );
    }
    assert!(slow.events.recv().await.is_none(), "then it ends");
    put(&cache, "ns/x", "", sent + 1);
    assert_eq!(quick.events.try_recv().unwrap().revision, sent + 1);
}

#[tokio::test]
async fn a_watch_of_a_cache_that_was_given_up_ends_at_once() {
    let cache = cache();
    put(&cache, "ns/x", "", 1);
    cache.end_watches();
    let mut late = cache.watch(None, &Selection::all(None)).unwrap();
    assert_eq!(keys(&late.initial), ["ns/x"]);
    assert_eq!(
        late.events.try_recv().unwrap_err(),
        mpsc::error::TryRecvError::Disconnected
    );
}

#[tokio::test]
async fn the_window_is_bounded_by_events_and_by_bytes() {
    let cache = cache();
    let everything = Selection::all(None);
    let most = i64::try_from(WINDOW_EVENTS_MAX).unwrap();
    for revision in 1..=most + 5 {
        put(&cache, "ns/x", "", revision);
    }
    assert!(cache.watch(Some(5), &everything).is_ok());
    let beyond = cache.watch(Some(4), &everything).unwrap_err();
    assert_eq!(beyond, BeyondWindow { floor: 5 });
    // Large objects leave fewer events, but never fewer than the least.
    let large = WINDOW_BYTES_MAX / WINDOW_EVENTS_MIN;
    let start = most + 5;
    let least = i64::try_from(WINDOW_EVENTS_MIN).unwrap();
    for revision in start + 1..=start + 3 * least {
        put_large(&cache, "ns/x", "", revision, large);
    }
    let oldest = start + 2 * least;
    assert!(cache.watch(Some(oldest), &everything).is_ok());
    assert!(cache.watch(Some(oldest - 1), &everything).is_err());
}

#[tokio::test]
async fn the_window_counts_compressed_objects_at_their_real_size() {
    let (cache, interner) = (cache(), Interner::default());
    let (size, changes) = (100_000, 1_500);
    assert!(size * changes > WINDOW_BYTES_MAX);
    for revision in 1..=i64::try_from(changes).unwrap() {
        let mut pod = entry("ns/x", "", revision, size);
        pod.compress(&interner);
        cache.apply(vec![Change {
            key: "ns/x".to_owned(),
            revision,
            entry: Some(pod),
        }]);
    }
    let watch = cache.watch(Some(0), &Selection::all(None)).unwrap();
    assert_eq!(watch.backlog.len(), changes);
}

#[tokio::test]
async fn resumed_watch_holds_only_the_changes_that_it_selects() {
    let cache = cache();
    for (key, revision) in [("a/x", 1), ("b/x", 2), ("a/y", 3)] {
        put(&cache, key, "", revision);
    }
    let watch = cache
        .watch(Some(0), &Selection::all(Some("a".to_owned())))
        .unwrap();
    assert_eq!(
        Vec::from_iter(watch.backlog.iter().map(|event| event.revision)),
        [1, 3]
    );
}

#[tokio::test]
async fn the_window_keeps_no_parsed_objects() {
    let cache = cache();
    let served = codec::with_revision(br#"{"metadata":{}}"#, 1).unwrap();
    let fields = [(NODE, String::new())];
    cache.replace(
        vec![Entry::new("ns/x", 1, served, &fields, true, &Interner::default())],
        1,
    );
    let first = cache.get("ns/x").unwrap();
    let parsed = Arc::downgrade(&first.value());
    assert!(parsed.upgrade().is_some());
    put(&cache, "ns/x", "", 2);
    assert!(parsed.upgrade().is_none());
    assert_eq!(first.value()["metadata"]["resourceVersion"], "1");
}

#[tokio::test]
async fn pods_are_found_by_their_node() {
    let cache = cache();
    let on = |node: &str| Selection {
        node: Some(node.to_owned()),
        ..Selection::all(None)
    };
    put(&cache, "a/1", "n1", 1);
    put(&cache, "b/2", "n1", 2);
    put(&cache, "a/3", "", 3);
    put(&cache, "a/4", "n2", 4);
    let listed = |node: &str| cache.list(&on(node), &Page::default()).entries;
    assert_eq!(keys(&listed("n1")), ["a/1", "b/2"]);
    assert_eq!(keys(&cache.on_node("a", "n1")), ["a/1"]);
    // It moves with the object, and goes with it.
    put(&cache, "a/3", "n2", 5);
    remove(&cache, "a/4", 6);
    remove(&cache, "a/1", 7);
    assert_eq!(keys(&listed("n1")), ["b/2"]);
    assert_eq!(keys(&listed("n2")), ["a/3"]);
    remove(&cache, "b/2", 8);
    assert!(listed("n1").is_empty());
    assert_eq!(
        cache.state.read().on_node.len(),
        1,
        "a node without pods is forgotten"
    );
    cache.replace(vec![entry("c/5", "n3", 9, 0)], 9);
    assert_eq!(keys(&listed("n3")), ["c/5"]);
    assert!(listed("n2").is_empty());
}

#[tokio::test]
async fn keeps_a_burst_of_changes_until_it_ages_out() {
    let cache = cache();
    for revision in 1..=i64::try_from(WINDOW_EVENTS_IDLE).unwrap() + 5 {
        put(&cache, "ns/x", "", revision);
    }
    assert!(cache.watch(Some(0), &Selection::all(None)).is_ok());
    cache.trim(Instant::now() + WINDOW_DURATION);
    assert_eq!(cache.watch(Some(0), &Selection::all(None)).unwrap_err().floor, 5);
    cache.trim(Instant::now() + WINDOW_AGE_MAX);
    let floor = cache.watch(Some(0), &Selection::all(None)).unwrap_err().floor;
    assert_eq!(
        usize::try_from(floor),
        Ok(WINDOW_EVENTS_IDLE + 5 - WINDOW_EVENTS_MIN)
    );
}

#[tokio::test]
async fn wakes_only_watchers_of_the_changed_namespace() {
    let cache = cache();
    let mut watch = cache.watch(None, &Selection::all(Some("a".to_owned()))).unwrap();
    put(&cache, "b/x", "", 1);
    put(&cache, "a/x", "", 2);
    put(&cache, "a/x", "n1", 3);
    let received = std::iter::from_fn(|| watch.events.try_recv().ok());
    assert_eq!(received.map(|event| event.revision).collect::<Vec<_>>(), [2, 3]);
}

#[tokio::test]
async fn pages_show_one_revision_while_objects_change() {
    let cache = cache();
    for number in 1..=20 {
        put(&cache, &format!("b/{number:02}"), "", number);
    }
    let selection = Selection::all(Some("b".to_owned()));
    let (mut page, mut seen) = (
        Page {
            after: String::new(),
            limit: 3,
        },
        Vec::new(),
    );
    for round in 1..=7 {
        let revision = 20 + 4 * round;
        remove(&cache, &format!("b/{:02}", 21 - round), revision);
        put(&cache, &format!("b/{:02}", 2 * round), "", revision + 1);
        put(&cache, &format!("b/{:02}x", 3 * round), "", revision + 2);
        put(&cache, "c/other", "", revision + 3);
        let listing = cache.list_at(20, &selection, &page).unwrap();
        seen.extend(listing.entries.iter().map(|entry| entry.revision));
        assert_eq!((listing.remaining, listing.more), (20 - seen.len(), round < 7));
        page.after = listing.entries.last().unwrap().key.to_string();
    }
    assert_eq!(seen, (1..=20).collect::<Vec<_>>());
}

#[tokio::test]
async fn frames_are_freed_once_every_watcher_has_them() {
    use crate::cache::entry::{EventType, FrameKind};
    let cache = cache();
    let mut live = cache.watch(None, &Selection::all(None)).unwrap();
    put(&cache, "ns/a", "", 1);
    let mut resumed = cache.watch(Some(0), &Selection::all(None)).unwrap();
    for event in [live.events.try_recv().unwrap(), resumed.backlog.remove(0)] {
        let frame = event.frame(FrameKind::Json, EventType::Added, || Ok(vec![0; 8].into()));
        drop(event);
        assert!(frame.unwrap().is_unique());
    }
}

#[tokio::test]
async fn writes_since_a_generation_are_known_until_a_relist() {
    let cache = cache();
    put(&cache, "ns/a", "", 1);
    let generation = cache.generation();
    put(&cache, "ns/b", "", 2);
    remove(&cache, "ns/a", 3);
    put(&cache, "ns/c", "", 4);
    assert_eq!(keys(&cache.written_since(generation).unwrap()), ["ns/b", "ns/c"]);
    let generation = cache.generation();
    assert!(cache.written_since(generation).unwrap().is_empty());
    cache.replace(vec![entry("ns/d", "", 5, 0)], 5);
    put(&cache, "ns/e", "", 6);
    assert!(cache.written_since(generation).is_none());
}
