//! Compaction by `compact_rev_key`: history goes, and of several servers one compacts each interval.

use std::time::{Duration, Instant};

use http::StatusCode;
use serde_json::json;

use crate::cluster::{Server, Store};

const KEY: &str = "compact_rev_key";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const INTERVAL: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(20);
/// How long the store may take to lose a revision, on a busy machine.
const GONE: Duration = Duration::from_secs(60);
/// Compactions that are watched.
const ROUNDS: i64 = 5;

/// The key's version, which counts the compactions, and the revision it tells.
async fn clock(store: &Store) -> (i64, i64) {
    let answer = store.range_at(KEY, 0).await.unwrap();
    let compacted = answer.kvs.first().map(|kv| {
        let text = String::from_utf8(kv.value.to_vec()).unwrap();
        (kv.version, text.parse().unwrap())
    });
    compacted.unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_servers_compacts_each_interval() {
    let store = Store::start().await;
    let flags = [format!("--etcd-compaction-interval={}ms", INTERVAL.as_millis())];
    let one = Server::start_with(&store, "127.0.0.1", &flags).await;
    let two = Server::start_with(&store, "127.0.0.2", &flags).await;
    let client = one.client().await;
    let map = json!({"metadata": {"name": "m"}, "data": {"a": "1"}});
    let (code, made) = client.post(MAPS, &map).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let version = made["metadata"]["resourceVersion"].as_str().unwrap();
    let revision: i64 = version.parse().unwrap();

    // The revision goes, and not before the key told of it.
    let deadline = Instant::now() + GONE;
    loop {
        let gone = store.range_at("/registry/x", revision).await;
        if let Err(status) = gone {
            assert!(status.message().contains("compacted"), "{status}");
            break;
        }
        assert!(
            Instant::now() < deadline,
            "revision {revision} is never compacted"
        );
        tokio::time::sleep(POLL).await;
    }
    let (first, compacted) = clock(&store).await;
    assert!(
        compacted > revision,
        "compacted to {compacted}, which is not past {revision}"
    );

    // Whatever the number of servers, the clock moves once an interval: twice as fast would be half of the history.
    let begin = Instant::now();
    let (mut last, mut last_compacted) = (first, compacted);
    while last < first + ROUNDS {
        assert!(begin.elapsed() < GONE, "nobody compacts any more");
        tokio::time::sleep(POLL).await;
        let (now, compacted) = clock(&store).await;
        assert!(now >= last && compacted >= last_compacted, "the clock went back");
        (last, last_compacted) = (now, compacted);
    }
    let took = begin.elapsed();
    let least = INTERVAL * u32::try_from(last - first - 1).unwrap();
    assert!(took >= least, "{} compactions in {took:?}", last - first);

    // What is stored is untouched, and one server alone goes on.
    assert_eq!(client.get(&format!("{MAPS}/m")).await.1, made);
    two.stop().await;
    let (before, _) = clock(&store).await;
    while clock(&store).await.0 == before {
        assert!(
            begin.elapsed() < GONE * 2,
            "the server that is left does not compact"
        );
        tokio::time::sleep(POLL).await;
    }
    one.stop().await;
}
