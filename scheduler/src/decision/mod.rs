//! Chooses a node for each waiting pod, or the pods to preempt. Nothing here uses a client or a clock.

pub mod diagnosis;
pub mod evaluate;
pub mod nominations;
pub mod preemption;
pub mod scheduler;
