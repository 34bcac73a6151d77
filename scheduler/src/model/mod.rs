//! What the scheduler keeps of the cluster: compact values made once from API objects when an event arrives.
//!
//! Nothing here refers to a client or a clock. A pod's requirements are interned (`class`), so that the thousands of
//! pods of one template share one copy and one line of work.

pub mod class;
pub(crate) mod device_claim;
pub mod hint;
pub mod labels;
pub mod node;
pub mod pod;
pub mod resources;
pub mod terms;
pub mod volume;

/// Namespace and name; the namespace is empty for cluster-wide objects.
pub type ObjectKey = (Box<str>, Box<str>);

/// Milliseconds of the process's clock.
pub type Millis = u64;

/// The items in their order, without repetitions.
fn distinct<T: Clone + Eq + std::hash::Hash>(items: impl Iterator<Item = T>) -> Box<[T]> {
    let (items, mut seen) = (Vec::from_iter(items), std::collections::HashSet::new());
    items.iter().filter(|item| seen.insert(*item)).cloned().collect()
}
