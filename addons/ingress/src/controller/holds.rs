//! Decides how long a record keeps a host that its owner no longer names, for Ingresses and routes alike.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use keelson_controller::Plan;

use crate::routing::settings::Settings;

#[derive(Clone, Copy)]
pub(super) enum NamespaceState {
    Active,
    Terminating { since: Timestamp },
    Gone,
}

impl NamespaceState {
    pub(super) fn of(namespace: Option<&Namespace>) -> Self {
        match namespace.map(|namespace| &namespace.metadata.deletion_timestamp) {
            Some(None) => Self::Active,
            Some(Some(since)) => Self::Terminating { since: since.0 },
            None => Self::Gone,
        }
    }
}

/// The holds of one namespace.
pub(super) struct Holds<'a> {
    pub settings: &'a Settings,
    pub state: NamespaceState,
    pub now: Timestamp,
}

impl Holds<'_> {
    /// The time of release to record, or `None` once the host is free. `plan` is repeated when the hold ends.
    ///
    /// A deleted namespace holds only the hosts that another was already waiting for, so that a site can move to a new
    /// namespace at once.
    pub(super) fn plan(
        &self,
        recorded: Option<Timestamp>,
        awaited_since: Option<Timestamp>,
        plan: &mut Plan,
    ) -> Option<Timestamp> {
        let released = recorded.map_or(self.now, |time| time.min(self.now));
        let was_awaited = |deleted| awaited_since.is_some_and(|since| since < deleted);
        let is_held = match self.state {
            NamespaceState::Active => true,
            NamespaceState::Terminating { since } => was_awaited(since),
            NamespaceState::Gone => was_awaited(released),
        };
        let left = self.settings.hold_left(released, self.now);
        (is_held && !left.is_zero()).then(|| {
            plan.again_after(left);
            released
        })
    }
}
