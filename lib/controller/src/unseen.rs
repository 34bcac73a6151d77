//! Which of a key's own writes the caches do not show yet. Pure: no clock, no I/O.
//!
//! Versions are compared within one resource only (KEP-5504): a cache that has seen an object of the kind at version
//! V has seen every change up to V. A list that began after the write shows it too, which covers a cache that missed
//! the write's own event.
//!
//! A write whose answer was lost may have been made. The server is asked for the objects that tell (`question`); what
//! it has then is to be seen like a write that was answered (`learn`).

use keelson_client::Progress;
use keelson_client::watcher::name_selector;
use kube::api::ListParams;
use tokio::time::Instant;

use crate::action::{Action, Target, Verb};
use crate::answer::{Answer, Meta};
use crate::limits::UNSEEN_MAX;

/// A write that a cache has to show before its key is planned again.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) target: Target,
    /// The API server confirmed that it created the object.
    pub(crate) is_creation: bool,
    uid: String,
    sign: Sign,
    /// How far the kind's cache was when the answer came, or was given up.
    then: Progress,
    /// When it became known.
    pub(crate) at: Instant,
}

/// How a cache shows it.
#[derive(Clone, Debug, PartialEq)]
enum Sign {
    /// It is at this version or later.
    Version(u64),
    /// The object is gone or marked for deletion.
    Deleted,
    /// A creation without an answer: its object, if there is one, has the target's name, or these labels.
    MaybeCreated { labels: String },
    /// A deletion without an answer.
    MaybeDeleted,
}

impl Written {
    /// What an answer says was written; `None` when it says nothing about the object.
    pub(crate) fn answered(action: &Action, answer: &Answer, then: Progress, at: Instant) -> Option<Self> {
        let mut target = action.target.clone();
        let mut uid = action.uid.clone();
        let sign = if action.verb == Verb::Delete {
            Sign::Deleted
        } else if answer.kind == target.kind {
            target.name.clone_from(&answer.metadata.name);
            Sign::Version(answer.metadata.version()?)
        } else {
            // Some subresources answer with another kind; its version says nothing about the object.
            return None;
        };
        if uid.is_empty() {
            uid.clone_from(&answer.metadata.uid);
        }
        Some(Self {
            target,
            is_creation: action.verb == Verb::Create,
            uid,
            sign,
            then,
            at,
        })
    }

    /// What may have been written though no answer came. Only what would be done twice counts: updates and patches
    /// name what they change.
    pub(crate) fn unanswered(action: &Action, then: Progress, at: Instant) -> Option<Self> {
        let sign = match action.verb {
            Verb::Create => Sign::MaybeCreated {
                labels: selector(action),
            },
            Verb::Delete => Sign::MaybeDeleted,
            Verb::Update | Verb::StrategicPatch | Verb::MergePatch | Verb::Post => return None,
        };
        Some(Self {
            target: action.target.clone(),
            is_creation: false,
            uid: action.uid.clone(),
            sign,
            then,
            at,
        })
    }

    /// The object a cache may hold.
    pub(crate) fn uid(&self) -> &str {
        &self.uid
    }

    /// Whether a cache shows it that is at `now` and holds the object unmarked, or not.
    pub(crate) fn is_shown(&self, holds: bool, now: Progress) -> bool {
        let listed = now.lists_done > self.then.lists_started;
        listed
            || match &self.sign {
                Sign::Version(version) => now.resource_version >= *version,
                Sign::Deleted | Sign::MaybeDeleted => !holds,
                Sign::MaybeCreated { .. } => false,
            }
    }

    /// Whether it has been waited for long enough: something is wrong that waiting does not mend. A creation is never
    /// given up, because the next plan would repeat it. The cache's next list ends that wait.
    pub(crate) fn is_given_up(&self, now: Instant) -> bool {
        !self.is_creation && self.question().is_none() && now.duration_since(self.at) >= UNSEEN_MAX
    }

    /// Which objects of the kind tell what became of it; `None` when that is known.
    pub(crate) fn question(&self) -> Option<ListParams> {
        match &self.sign {
            Sign::Version(_) | Sign::Deleted => None,
            Sign::MaybeCreated { labels } if self.target.name.is_empty() => {
                Some(ListParams::default().labels(labels))
            }
            Sign::MaybeCreated { .. } | Sign::MaybeDeleted => {
                Some(ListParams::default().fields(&name_selector(&self.target.name)))
            }
        }
    }

    /// Takes the answer to `question`, which came at `now`.
    pub(crate) fn learn(&mut self, found: &[Meta], now: Instant) {
        let stands = |object: &Meta| object.uid == self.uid && object.deletion_timestamp.is_none();
        self.sign = match self.sign {
            Sign::MaybeDeleted if !found.iter().any(stands) => Sign::Deleted,
            _ => Sign::Version(found.iter().filter_map(Meta::version).max().unwrap_or(0)),
        };
        self.at = now;
    }

    /// Whether the same question tells of both.
    fn is_told_with(&self, other: &Self) -> bool {
        self.question().is_some() && self.target == other.target && self.sign == other.sign
    }
}

/// Adds a write. Of several that one question tells of, the last stands for all.
pub(crate) fn remember(writes: &mut Vec<Written>, write: Written) {
    writes.retain(|other| !write.is_told_with(other));
    writes.push(write);
}

/// The labels of what is created, as a selector.
fn selector(action: &Action) -> String {
    let labels = action.body["metadata"]["labels"].as_object();
    let pairs = labels.into_iter().flatten();
    let pairs: Vec<String> = pairs
        .map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()))
        .collect();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_openapi::api::core::v1::Pod;

    use super::*;

    fn at(resource_version: u64, started: u64, done: u64) -> Progress {
        Progress {
            synced: true,
            resource_version,
            lists_started: started,
            lists_done: done,
        }
    }

    fn pod(name: &str) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.name = (!name.is_empty()).then(|| name.to_owned());
        pod.metadata.uid = (!name.is_empty()).then(|| format!("uid-{name}"));
        pod.metadata.labels = Some([("app".to_owned(), "web".to_owned())].into());
        pod
    }

    fn meta(name: &str, version: &str, leaving: bool) -> Meta {
        Meta {
            name: name.to_owned(),
            uid: format!("uid-{name}"),
            resource_version: version.to_owned(),
            deletion_timestamp: leaving.then(String::new),
        }
    }

    fn answered(action: &Action, version: &str) -> Written {
        let answer = Answer {
            kind: "Pod".to_owned(),
            metadata: meta("a", version, false),
        };
        Written::answered(action, &answer, at(5, 1, 1), Instant::now()).unwrap()
    }

    #[test]
    fn a_write_shows_by_version_deletion_or_list() {
        let (created, deleted) = (Action::create(&pod("")), Action::delete(&pod("a")));
        let lost = Written::unanswered(&created, at(5, 1, 1), Instant::now()).unwrap();
        let table = [
            (answered(&created, "7"), false, at(6, 1, 1), false),
            (answered(&created, "7"), false, at(7, 1, 1), true),
            (answered(&created, "7"), false, at(6, 2, 1), false),
            (answered(&created, "7"), false, at(6, 2, 2), true),
            (answered(&deleted, "7"), true, at(9, 1, 1), false),
            (answered(&deleted, "7"), false, at(5, 1, 1), true),
            (lost.clone(), false, at(99, 1, 1), false),
            (lost, false, at(5, 2, 2), true),
        ];
        for (write, holds, now, expected) in table {
            assert_eq!(write.is_shown(holds, now), expected, "{write:?} {now:?}");
        }
    }

    #[test]
    fn gives_up_only_on_answered_writes_other_than_creations() {
        let write = answered(&Action::update(&pod("a")), "7");
        let after = |seconds| write.at + Duration::from_secs(seconds);
        assert!(!write.is_given_up(after(299)));
        assert!(write.is_given_up(after(300)));
        assert!(!answered(&Action::create(&pod("")), "7").is_given_up(after(3000)));
        let lost = Written::unanswered(&Action::delete(&pod("a")), at(5, 1, 1), write.at).unwrap();
        assert!(!lost.is_given_up(after(300)), "nothing is known yet");
    }

    #[test]
    fn unanswered_create_is_resolved_by_a_list() {
        let now = Instant::now();
        let mut write = Written::unanswered(&Action::create(&pod("")), at(5, 1, 1), now).unwrap();
        assert_eq!(write.question().unwrap().label_selector.unwrap(), "app=web");
        write.learn(&[meta("old", "4", false), meta("made", "9", false)], now);
        assert_eq!(write.question(), None);
        assert!(!write.is_shown(false, at(8, 1, 1)));
        assert!(write.is_shown(false, at(9, 1, 1)));
        let mut write = Written::unanswered(&Action::create(&pod("")), at(5, 1, 1), now).unwrap();
        write.learn(&[], now);
        assert!(write.is_shown(false, at(5, 1, 1)), "nothing was made");
    }

    #[test]
    fn unanswered_delete_is_resolved_by_a_list() {
        let now = Instant::now();
        let table = [
            (vec![], false),
            (vec![meta("a", "8", true)], false),
            (vec![meta("a", "4", false)], true),
        ];
        for (found, plans_again) in table {
            let mut write = Written::unanswered(&Action::delete(&pod("a")), at(5, 1, 1), now).unwrap();
            let question = write.question().unwrap();
            assert_eq!(question.field_selector.unwrap(), "metadata.name=a");
            write.learn(&found, now);
            assert_eq!(write.is_shown(true, at(5, 1, 1)), plans_again, "{found:?}");
        }
    }

    #[test]
    fn one_question_is_asked_once() {
        let lost = |action: &Action| Written::unanswered(action, at(5, 1, 1), Instant::now()).unwrap();
        let mut writes = Vec::new();
        for _ in 0..3 {
            remember(&mut writes, lost(&Action::create(&pod(""))));
            remember(&mut writes, answered(&Action::create(&pod("")), "7"));
        }
        remember(&mut writes, lost(&Action::delete(&pod("a"))));
        remember(&mut writes, lost(&Action::delete(&pod("b"))));
        let questions = writes.iter().filter(|write| write.question().is_some());
        assert_eq!((writes.len(), questions.count()), (6, 3));
    }

    #[test]
    fn escapes_the_name_in_the_selector() {
        let lost = Written::unanswered(&Action::delete(&pod("a,b=c")), at(5, 1, 1), Instant::now()).unwrap();
        assert_eq!(
            lost.question().unwrap().field_selector.unwrap(),
            r"metadata.name=a\,b\=c"
        );
    }
}
