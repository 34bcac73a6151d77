//! Shares the controller's writes and events among namespaces.

use std::collections::HashMap;
use std::time::Instant;

use keelson_controller::Note;

use crate::limits::{EVENT_MESSAGE_BYTES_MAX, EVENT_REPEAT_INTERVAL, EVENT_ROUND, TURNS_PER_ROUND};

/// Counts each namespace's turns in one round.
#[derive(Default)]
pub struct Round(HashMap<String, usize>);

impl Round {
    /// Returns false if the namespace has to wait for the next round.
    pub fn take_turn(&mut self, namespace: &str) -> bool {
        let turns = self.0.entry(namespace.to_owned()).or_default();
        *turns += 1;
        *turns <= TURNS_PER_ROUND
    }
}

/// Selects the problems that get an event.
#[derive(Default)]
pub struct Reports {
    /// When each current problem, identified by object UID and message, was last reported.
    reported: HashMap<(Option<String>, String), Instant>,
    round: Round,
    round_start: Option<Instant>,
    /// Whether a problem waits for the next round.
    pub has_backlog: bool,
}

impl Reports {
    /// The problems that are new or were last reported long ago, as far as their namespaces have turns.
    pub fn due(&mut self, problems: Vec<Note>, now: Instant) -> Vec<Note> {
        if self.round_start.is_none_or(|start| now - start >= EVENT_ROUND) {
            (self.round, self.round_start) = (Round::default(), Some(now));
        }
        let previous = std::mem::take(&mut self.reported);
        self.has_backlog = false;
        let mut due = Vec::new();
        for mut note in problems {
            note.message
                .truncate(note.message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX));
            let id = (note.object.uid.clone(), note.message.clone());
            let last = self.reported.get(&id).or(previous.get(&id)).copied();
            if let Some(last) = last.filter(|last| now - *last < EVENT_REPEAT_INTERVAL) {
                self.reported.insert(id, last);
            } else if self
                .round
                .take_turn(note.object.namespace.as_deref().unwrap_or_default())
            {
                self.reported.insert(id, now);
                due.push(note);
            } else {
                self.has_backlog = true;
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::Ingress;

    use super::*;

    #[test]
    fn many_problems_in_one_namespace_do_not_delay_anothers_event() {
        let note = |namespace: &str, number: usize| {
            let mut ingress = Ingress::default();
            ingress.metadata.namespace = Some(namespace.to_owned());
            Note::warning(&ingress, "Test", format!("{namespace} {number}"))
        };
        let problems = Vec::from_iter(
            (0..TURNS_PER_ROUND + 3)
                .map(|n| note("b", n))
                .chain([note("a", 0)]),
        );
        let (mut reports, start) = (Reports::default(), Instant::now());
        let first = reports.due(problems.clone(), start);
        assert_eq!(
            (first.len(), first.last()),
            (TURNS_PER_ROUND + 1, problems.last())
        );
        assert!(reports.due(problems.clone(), start).is_empty() && reports.has_backlog);
        assert_eq!(reports.due(problems, start + EVENT_ROUND).len(), 3);
        assert!(!reports.has_backlog);
    }
}
