//! Seeded watch streams: the guarantees hold, all features are exercised, and violations are detected.
//!
//! `KEELSON_SEED` replays one seed.

use std::time::{SystemTime, UNIX_EPOCH};

use keelson_store_sim::streams::{Breach, Summary, run};

const FIXED_SEEDS: std::ops::Range<u64> = 1..60;
const FRESH_SEEDS: u64 = 60;
/// Seeds among which a breach must be noticed.
const BREACH_SEEDS: std::ops::Range<u64> = 1..20;

/// Says how to replay a seed if its run panics.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "replay: KEELSON_SEED={} cargo nextest run -p keelson-store-sim streams::replay",
                self.0
            );
        }
    }
}

fn hold(seed: u64) -> Summary {
    let _replay = Replay(seed);
    match run(seed, None) {
        Ok(summary) => summary,
        Err(error) => panic!("seed {seed}: {error}"),
    }
}

#[test]
fn replay() {
    let seed = std::env::var("KEELSON_SEED").ok();
    let seed = seed.and_then(|seed| seed.parse().ok()).unwrap_or(1);
    assert_eq!(hold(seed), hold(seed), "one seed gives one run");
}

#[test]
fn streams_keep_their_promises() {
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let fresh = clock.as_micros() as u64;
    let summaries: Vec<Summary> = FIXED_SEEDS.chain(fresh..fresh + FRESH_SEEDS).map(hold).collect();
    let sum = |count: fn(&Summary) -> usize| summaries.iter().map(count).sum::<usize>();
    assert!(sum(|summary| summary.delivered) > 10_000);
    assert!(sum(|summary| summary.pieces) > 100);
    assert!(sum(|summary| summary.cancelled) > 100);
    assert!(sum(|summary| summary.progress) > 1_000);
    assert!(sum(|summary| summary.compacted) > 50);
    assert!(summaries.iter().map(|summary| summary.lagged).sum::<u64>() > 1_000);
}

#[test]
fn broken_promises_are_noticed() {
    for (breach, signs) in [
        (Breach::LostPiece, &["delivered as"][..]),
        (Breach::EarlyProgress, &["came before", "was known"][..]),
        (Breach::EarlyResume, &["was known"][..]),
    ] {
        let errors: Vec<String> = BREACH_SEEDS
            .filter_map(|seed| run(seed, Some(breach)).err())
            .collect();
        let noticed = errors
            .iter()
            .any(|error| signs.iter().any(|sign| error.contains(sign)));
        assert!(
            noticed,
            "{breach:?} was not noticed; other complaints: {errors:#?}"
        );
    }
}
