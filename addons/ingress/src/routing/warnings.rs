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
        let messages = self.messages.entry((Key::of(ingress), reason)).or_default();
        if messages.len() == WARNINGS_PER_REASON_MAX {
            return;
        }
        let message = message.to_string();
        if !messages.contains(&message) {
            self.notes.push(Note::warning(ingress, reason, &message));
            messages.push(message);
        }
    }
}
