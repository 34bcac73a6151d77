//! Why an object, or a part of it, is not served.

use std::fmt::Display;

use crate::limits::EVENT_MESSAGE_BYTES_MAX;
use crate::routing::quota::Exceeded;

/// The reason and message of a condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub fn new(reason: &'static str, message: impl Display) -> Self {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX));
        Self { reason, message }
    }

    pub fn unsupported(what: &str, value: &str) -> Self {
        Self::new(
            "UnsupportedValue",
            format_args!("The {what} {value:?} is not supported"),
        )
    }
}

impl From<Exceeded> for Problem {
    fn from(exceeded: Exceeded) -> Self {
        Self::new("LimitExceeded", format_args!("Ignored: {exceeded}"))
    }
}
