//! Collects warnings, with a bound for each Ingress.

use std::collections::HashMap;
use std::fmt::Display;

use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_controller::Note;

use crate::limits::WARNINGS_PER_REASON_MAX;

#[derive(Default)]
pub struct Warnings {
    pub notes: Vec<Note>,
    messages: HashMap<(Key, &'static str), Vec<String>>,
}

impl Warnings {
    pub fn add(&mut self, ingress: &Ingress, reason: &'static str, message: impl Display) {
        if let Some(message) = self.admit(Key::of(ingress), reason, message) {
            self.notes.push(Note::warning(ingress, reason, message));
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.notes.iter().cloned().for_each(|note| self.push(note));
    }

    pub fn push(&mut self, note: Note) {
        let [namespace, name] =
            [&note.object.namespace, &note.object.name].map(|part| part.as_deref().unwrap_or_default());
        if self
            .admit(Key::new(namespace, name), note.reason, &note.message)
            .is_some()
        {
            self.notes.push(note);
        }
    }

    /// Returns the message if it is new and within the bound.
    fn admit(&mut self, object: Key, reason: &'static str, message: impl Display) -> Option<String> {
        let messages = self.messages.entry((object, reason)).or_default();
        let message = (messages.len() < WARNINGS_PER_REASON_MAX).then(|| message.to_string());
        let message = message.filter(|message| !messages.contains(message))?;
        messages.push(message.clone());
        Some(message)
    }
}
