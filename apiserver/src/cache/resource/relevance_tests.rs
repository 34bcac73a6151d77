//! Watches that ask only for relevant changes.

use super::*;
use crate::cache::text::Interner;
use crate::limits::FILTERED_LAG_MAX;
use crate::storage::{Etcd, codec};

/// Only a move to another node matters.
const MOVED: Option<Relevance> = Some(|old, new| old.field(NODE) != new.field(NODE));

fn cache() -> Arc<ResourceCache> {
    let progress = Progress::start(Etcd::nowhere(), "/progress");
    Arc::new(ResourceCache::new(true, progress))
}

/// Without a node, the object is deleted.
fn write(cache: &ResourceCache, node: Option<&str>, revision: i64) {
    let entry = node.map(|node| {
        let served = codec::with_revision(br#"{"metadata":{"name":"a"}}"#, revision).unwrap();
        let fields = [(NODE, node.to_owned())];
        Entry::new("ns/a", revision, served, &fields, false, &Interner::default())
    });
    let key = "ns/a".to_owned();
    cache.apply(vec![Change { key, revision, entry }]);
}

fn queued(watch: &mut Subscription) -> Vec<i64> {
    let events = std::iter::from_fn(|| watch.events.try_recv().ok());
    events.map(|event| event.revision).collect()
}

#[tokio::test]
async fn irrelevant_changes_wake_only_the_other_watchers() {
    let (cache, all) = (cache(), Selection::all(None));
    let namespace = Selection::all(Some("ns".to_owned()));
    let mut filtered = cache.watch_relevant(None, &all, MOVED).unwrap();
    let mut selected = cache.watch_relevant(None, &namespace, MOVED).unwrap();
    let mut plain = cache.watch(None, &all).unwrap();
    for (revision, node) in (1..).zip([Some("x"), Some("x"), Some("y"), Some("y"), None]) {
        write(&cache, node, revision);
    }
    assert_eq!(queued(&mut filtered), [1, 3, 5]);
    assert_eq!(queued(&mut selected), [1, 2, 3, 4, 5]);
    assert_eq!(queued(&mut plain), [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn filtered_watcher_learns_of_progress_before_it_falls_far_behind() {
    let (cache, all) = (cache(), Selection::all(None));
    let mut filtered = cache.watch_relevant(None, &all, MOVED).unwrap();
    let plain = cache.watch(None, &all).unwrap();
    let lag = i64::try_from(FILTERED_LAG_MAX).unwrap();
    for revision in [1, lag, lag + 1, lag + 2] {
        write(&cache, Some("x"), revision);
    }
    let [created, later] = [(); 2].map(|()| filtered.events.try_recv().unwrap());
    assert_eq!((created.revision, later.revision), (1, lag + 1));
    assert!(!filtered.is_progress(&created) && filtered.is_progress(&later));
    assert!(!plain.is_progress(&later));
    assert!(filtered.events.is_empty());
}

#[tokio::test]
async fn resumed_watches_share_a_bounded_comparison_of_the_backlog() {
    let (cache, all) = (cache(), Selection::all(None));
    let last = i64::try_from(BACKLOG_COMPARISONS_MAX).unwrap() + 3;
    for revision in 1..last {
        write(&cache, Some("x"), revision);
    }
    write(&cache, Some("y"), last);
    for expected in [vec![last - 1, last], vec![last]] {
        let watch = cache.watch_relevant(Some(1), &all, MOVED).unwrap();
        assert_eq!(
            Vec::from_iter(watch.backlog.iter().map(|event| event.revision)),
            expected
        );
    }
}
