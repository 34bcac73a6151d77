//! Which events are written, counted or dropped: upstream's EventCorrelator. Pure; time is given.
//!
//! Three stages, with client-go's figures: (1) more than ten events alike but for their message, within ten
//! minutes, become one "(combined from similar events)"; (2) an event equal to an earlier one raises that one's
//! count; (3) each source may send 25 events of each type about an object at once, and then one in five minutes.
//!
//! Example: `Scheduled` for pod a is created; `BackOff` with the same message again becomes a patch of count 2.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use crate::limits::EVENT_KEYS_MAX;

const AGGREGATE_AFTER: usize = 10;
const AGGREGATE_WITHIN_S: i64 = 600;
const SPAM_BURST: f64 = 25.0;
const SPAM_REFILL_PER_S: f64 = 1.0 / 300.0;

/// A keyed hash of an event's fields, whose text would take kilobytes for each event.
type Key = u64;

/// What to do with an event.
#[derive(Debug, PartialEq)]
pub enum Verdict {
    /// Its source tells too much of this object.
    Drop,
    /// Write it.
    Create(Box<Event>),
    /// An equal one was written: patch that one.
    Patch {
        /// Name of the event written before.
        name: String,
        /// Strategic merge patch of count, lastTimestamp and message.
        patch: Value,
        /// What to create, with the raised count, when the earlier one is gone.
        instead: Box<Event>,
    },
}

/// Memory of events lately seen; bounded, the longest unused forgotten first.
#[derive(Default)]
pub struct Correlator {
    alike: Recent<Alike>,
    equal: Recent<Counted>,
    told: Recent<Bucket>,
}

#[derive(Default)]
struct Alike {
    messages: Vec<Key>,
    last: Timestamp,
}

#[derive(Clone, Default)]
struct Counted {
    count: i32,
    first: Option<Time>,
    name: Name,
}

/// An event's name. Most are the object's name and a time, and take no allocation: thousands of small ones that outlive
/// their neighbours would keep whole pages from being returned to the kernel.
#[derive(Clone, PartialEq)]
enum Name {
    Suffix(u64),
    Other(Box<str>),
}

impl Default for Name {
    fn default() -> Self {
        Self::Suffix(0)
    }
}

impl Name {
    fn new(name: &str, event: &Event) -> Self {
        let suffix = name.rsplit_once('.').map(|(_, hex)| u64::from_str_radix(hex, 16));
        match suffix {
            Some(Ok(suffix)) if Self::Suffix(suffix).text(event) == name => Self::Suffix(suffix),
            _ => Self::Other(name.into()),
        }
    }

    fn of(event: &Event) -> Self {
        Self::new(event.metadata.name.as_deref().unwrap_or_default(), event)
    }

    /// `event` is any event of the same object.
    fn text(&self, event: &Event) -> String {
        let object = event.involved_object.name.as_deref().unwrap_or_default();
        match self {
            Self::Suffix(suffix) => format!("{object}.{suffix:x}"),
            Self::Other(name) => name.to_string(),
        }
    }
}

struct Bucket {
    tokens: f64,
    last: Timestamp,
}

impl Correlator {
    /// Decides on an event, and remembers it.
    pub fn decide(&mut self, mut event: Event, now: Timestamp) -> Verdict {
        // Those that are forgotten would behave like new ones.
        self.alike.forget_oldest_while(|alike| alike.has_expired(now));
        self.told
            .forget_oldest_while(|bucket| bucket.tokens_at(now) >= SPAM_BURST);
        let alike_key = key_without_message(&event);
        if self.aggregate(alike_key, &event, now) {
            event.message = Some(format!(
                "(combined from similar events): {}",
                event.message.unwrap_or_default()
            ));
        } else {
            let message = event.message.as_deref().unwrap_or_default();
            return self.count(key_of((alike_key, message)), event, now);
        }
        self.count(alike_key, event, now)
    }

    /// Records the name the server knows an event by, after a create.
    pub fn written(&mut self, event: &Event, name: &str) {
        let alike = key_without_message(event);
        let message = event.message.as_deref().unwrap_or_default();
        for key in [key_of((alike, message)), alike] {
            if let Some(counted) = self.equal.get(key)
                && counted.name == Name::of(event)
            {
                counted.name = Name::new(name, event);
                return;
            }
        }
    }

    fn aggregate(&mut self, key: Key, event: &Event, now: Timestamp) -> bool {
        let alike = self.alike.entry(key);
        if alike.has_expired(now) {
            alike.messages.clear();
        }
        alike.last = now;
        let message = key_of(event.message.as_deref().unwrap_or_default());
        if !alike.messages.contains(&message) {
            alike.messages.push(message);
        }
        if alike.messages.len() < AGGREGATE_AFTER {
            return false;
        }
        // The oldest makes room, as upstream.
        alike.messages.remove(0);
        true
    }

    fn count(&mut self, key: Key, mut event: Event, now: Timestamp) -> Verdict {
        let counted = self.equal.entry(key);
        counted.count += 1;
        event.count = Some(counted.count);
        let earlier = (counted.count > 1).then(|| counted.name.text(&event));
        if earlier.is_some() {
            event.first_timestamp = counted.first.clone();
        } else {
            counted.first = event.first_timestamp.clone();
            counted.name = Name::of(&event);
        }
        if !self.may_tell(&event, now) {
            return Verdict::Drop;
        }
        match earlier {
            None => Verdict::Create(Box::new(event)),
            Some(name) => Verdict::Patch {
                patch: json!({
                    "count": event.count,
                    "lastTimestamp": event.last_timestamp,
                    "message": event.message,
                }),
                name,
                instead: Box::new(event),
            },
        }
    }

    fn may_tell(&mut self, event: &Event, now: Timestamp) -> bool {
        let bucket = self.told.entry(spam_key(event));
        bucket.tokens = bucket.tokens_at(now);
        bucket.last = now;
        let may = bucket.tokens >= 1.0;
        if may {
            bucket.tokens -= 1.0;
        }
        may
    }
}

impl Alike {
    fn has_expired(&self, now: Timestamp) -> bool {
        now.as_second() - self.last.as_second() > AGGREGATE_WITHIN_S
    }
}

impl Bucket {
    fn tokens_at(&self, now: Timestamp) -> f64 {
        let passed = (now.as_millisecond() - self.last.as_millisecond()).max(0) as f64 / 1000.0;
        (self.tokens + passed * SPAM_REFILL_PER_S).min(SPAM_BURST)
    }
}

impl Default for Bucket {
    fn default() -> Self {
        Self {
            tokens: SPAM_BURST,
            last: Timestamp::UNIX_EPOCH,
        }
    }
}

fn key_of(parts: impl Hash) -> Key {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(parts)
}

fn spam_key(event: &Event) -> Key {
    let (source, object) = (event.source.as_ref(), &event.involved_object);
    let parts = [
        source.and_then(|s| s.component.as_deref()),
        source.and_then(|s| s.host.as_deref()),
        object.kind.as_deref(),
        object.namespace.as_deref(),
        object.name.as_deref(),
        object.uid.as_deref(),
        object.api_version.as_deref(),
        event.type_.as_deref(),
    ];
    key_of(parts.map(Option::unwrap_or_default))
}

fn key_without_message(event: &Event) -> Key {
    key_of((
        spam_key(event),
        event.involved_object.field_path.as_deref().unwrap_or_default(),
        event.reason.as_deref().unwrap_or_default(),
        event.reporting_component.as_deref().unwrap_or_default(),
        event.reporting_instance.as_deref().unwrap_or_default(),
    ))
}

/// A map that forgets the least recently used beyond its bound. It is two lists in order of use: a search costs far less than
/// writing the event, and trees took more than twice the memory.
#[derive(Default)]
struct Recent<V> {
    keys: VecDeque<Key>,
    values: VecDeque<V>,
}

impl<V: Default> Recent<V> {
    fn position(&self, key: Key) -> Option<usize> {
        self.keys.iter().rposition(|other| *other == key)
    }

    fn remove(&mut self, position: usize) -> Option<V> {
        self.keys.remove(position);
        self.values.remove(position)
    }

    fn entry(&mut self, key: Key) -> &mut V {
        let value = self.position(key).and_then(|position| self.remove(position));
        if self.keys.len() == EVENT_KEYS_MAX {
            self.remove(0);
        }
        self.keys.push_back(key);
        self.values.push_back_mut(value.unwrap_or_default())
    }

    fn get(&mut self, key: Key) -> Option<&mut V> {
        self.values.get_mut(self.position(key)?)
    }

    fn forget_oldest_while(&mut self, is_obsolete: impl Fn(&V) -> bool) {
        while self.values.front().is_some_and(&is_obsolete) {
            self.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(message: &str, number: usize) -> Event {
        let mut event = Event {
            message: Some(message.into()),
            reason: Some("BackOff".into()),
            ..Event::default()
        };
        event.metadata.name = Some(format!("e{number}"));
        event.involved_object.name = Some("pod".into());
        event
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn separators_in_fields_do_not_merge_events() {
        let mut correlator = Correlator::default();
        for (instance, message) in [("a\0b", "c"), ("a", "b\0c")] {
            let mut event = event(message, 1);
            event.reporting_instance = Some(instance.into());
            assert!(matches!(correlator.decide(event, at(1)), Verdict::Create(_)));
        }
    }

    #[test]
    fn equal_events_are_counted() {
        let mut correlator = Correlator::default();
        assert!(matches!(
            correlator.decide(event("m", 1), at(1)),
            Verdict::Create(_)
        ));
        let Verdict::Patch { name, patch, .. } = correlator.decide(event("m", 2), at(2)) else {
            panic!("the second is a patch");
        };
        assert_eq!((name.as_str(), &patch["count"]), ("e1", &json!(2)));
    }

    #[test]
    fn patches_the_event_under_any_earlier_name() {
        for (name, is_short) in [
            ("pod.18ab3c", true),
            ("pod.018", false),
            ("pod.AB", false),
            ("other.18", false),
            ("pod.10000000000000000", false),
            ("", false),
        ] {
            let (mut correlator, mut first) = (Correlator::default(), event("m", 1));
            first.metadata.name = Some(name.into());
            assert_eq!(matches!(Name::of(&first), Name::Suffix(_)), is_short, "{name}");
            correlator.decide(first.clone(), at(1));
            for expected in [name, "pod.ff"] {
                let verdict = correlator.decide(event("m", 2), at(2));
                assert!(
                    matches!(&verdict, Verdict::Patch { name, .. } if name == expected),
                    "{verdict:?}"
                );
                correlator.written(&first, "pod.ff");
            }
        }
    }

    #[test]
    fn many_alike_are_combined() {
        let mut correlator = Correlator::default();
        let verdicts: Vec<Verdict> = (0..12)
            .map(|n| correlator.decide(event(&format!("m{n}"), n), at(1)))
            .collect();
        let Verdict::Create(tenth) = &verdicts[9] else {
            panic!("the tenth is created as a combined event");
        };
        assert_eq!(
            tenth.message.as_deref(),
            Some("(combined from similar events): m9")
        );
        assert!(matches!(&verdicts[10], Verdict::Patch { name, .. } if name == "e9"));
    }

    #[test]
    fn a_source_may_not_flood() {
        let mut correlator = Correlator::default();
        let dropped = (0..30)
            .filter(|n| correlator.decide(event("m", *n), at(1)) == Verdict::Drop)
            .count();
        assert_eq!(dropped, 5);
        assert!(correlator.decide(event("m", 31), at(400)) != Verdict::Drop);
    }

    #[test]
    fn normal_events_do_not_suppress_warnings() {
        let mut correlator = Correlator::default();
        let mut send = |type_: &str| {
            let mut event = event("m", 1);
            event.type_ = Some(type_.into());
            correlator.decide(event, at(1))
        };
        assert_eq!((0..26).map(|_| send("Normal")).last(), Some(Verdict::Drop));
        assert!(matches!(send("Warning"), Verdict::Create(_)));
    }

    #[test]
    fn keeps_only_the_counts_of_objects_that_have_gone_quiet() {
        let mut correlator = Correlator::default();
        for number in 0..100 {
            let mut event = event("m", number);
            event.involved_object.name = Some(number.to_string());
            correlator.decide(event, at(1));
        }
        correlator.decide(event("m", 100), at(2 + AGGREGATE_WITHIN_S));
        let Correlator { alike, equal, told } = correlator;
        assert_eq!(
            [alike.values.len(), told.values.len(), equal.values.len()],
            [1, 1, 101]
        );
    }

    #[test]
    fn memory_is_bounded() {
        let mut recent = Recent::default();
        (0..EVENT_KEYS_MAX as Key + 10).for_each(|n| *recent.entry(n) = n);
        assert_eq!(recent.values.len(), EVENT_KEYS_MAX);
        assert!(recent.get(0).is_none() && recent.get(20).is_some());
    }

    #[test]
    fn evicts_the_least_recently_used_entry() {
        let mut recent = Recent::default();
        (0..EVENT_KEYS_MAX as Key).for_each(|n| *recent.entry(n) = n + 1);
        assert_eq!(*recent.entry(0), 1);
        assert_eq!(*recent.entry(Key::MAX), 0);
        let values = [0, 1, 2].map(|key| recent.get(key).copied());
        assert_eq!(values, [Some(1), None, Some(3)]);
    }
}
