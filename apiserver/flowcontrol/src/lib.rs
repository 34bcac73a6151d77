//! API priority and fairness (KEP-1040).
//!
//! A FlowSchema assigns each request to a priority level and a flow. Each level has a share of the server's seats
//! and queues requests fairly between flows when its seats are taken. [`Dispatcher`] drives the other modules, which
//! are synchronous and read no clock.

mod dispatcher;
mod level;
mod metrics;
mod queues;
mod schema;
mod seats;
mod status;

pub use dispatcher::{Class, Dispatcher};
pub use level::{Rejection, Seat};
pub use schema::Request;
pub use status::with_dangling_condition;
