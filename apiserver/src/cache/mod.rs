//! The watch cache: every object as encoded JSON, recent changes, and watchers.
//!
//! One feed lists and watches the whole key space, so all resources share one revision. A read that waits for it sees every
//! acknowledged write. Readers share the cached bytes, so memory does not grow with their number.

mod budget;
pub mod entry;
pub(crate) mod epoch;
pub mod feed;
mod fields;
mod labels;
pub mod message;
pub mod progress;
pub mod resource;
pub mod row;
pub mod selection;
pub mod text;

pub use entry::{Entry, Event};
pub use progress::Progress;
pub use resource::{ResourceCache, Subscription};
pub use selection::Selection;

#[doc(hidden)]
pub use crate::compat::reader;
