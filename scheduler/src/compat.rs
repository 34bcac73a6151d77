//! The public paths of modules that are inside a layer.

pub use crate::cache::{cluster, devices, objects, observed, reservation, unbound_claims};
pub use crate::config::flags;
pub use crate::decision::{diagnosis, evaluate, nominations, preemption, scheduler};
pub use crate::driver::{metrics, prebind, recorder, watches, writes};
pub use crate::framework::{args, columns, plugins, profile};
pub use crate::model::hint;
