//! Limits and timeouts of the scheduler.

use std::time::Duration;

/// Pod classes whose columns are kept; each costs about 60 bytes per node.
pub const COLUMNS_MAX: usize = 32;
/// Watch events waiting for the scheduling loop; the watches wait beyond that.
pub const EVENTS_MAX: usize = 1024;
/// Watch events taken in before the next pod is scheduled.
pub const EVENTS_PER_TURN: usize = 1024;
/// API writes under way at once; decisions wait beyond that.
pub const WRITES_MAX: usize = 64;
/// Pods whose volumes or devices are written or read at once, in addition to `WRITES_MAX`. A pod that only waits for them
/// is not counted.
pub const VOLUME_WAITS_MAX: usize = 32;
/// Events waiting to be written; beyond that, the namespace with the most loses its newest.
pub const RECORDED_MAX: usize = 4096;
/// Event series remembered for counting.
pub const SERIES_MAX: usize = 1024;
/// How long a repeated event counts as one series.
pub const SERIES_AGE: Duration = Duration::from_secs(6 * 60);
/// How long a claim may take to be bound once its node is chosen.
pub const CLAIM_BIND_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a refused pod waits at most before it is tried without a hint, unless a flag says otherwise.
pub const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(5 * 60);

/// How long devices stay set aside after a write whose result the watch has not shown.
pub const ASSUMED_DEVICES_HOLD: Duration = Duration::from_secs(120);
/// Devices tried for one pod on one node.
pub const DEVICE_SEARCH_STEPS_MAX: usize = 10_000;
/// The CEL work of compiling one pod's device selectors, and of all that are cached. It bounds their memory to about 40 MiB.
pub(crate) const SELECTOR_COMPILE_WORK_MAX: u64 = 200_000_000;
/// The CEL work of evaluating device selectors in one attempt to schedule a pod, on all nodes.
pub(crate) const SELECTOR_WORK_MAX: u64 = 2_000_000_000;
/// The API's limit on the devices of one claim.
pub const DEVICES_PER_CLAIM_MAX: usize = 32;
/// The API's limit on the entries of `firstAvailable`.
pub(crate) const ALTERNATIVES_MAX: usize = 8;
/// Pauses between the tries of a binding that the API server could not process.
pub(crate) const BIND_RETRY_PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
];
/// The pause between the tries to learn whether a victim's deletion took effect, while the API server does not answer.
pub(crate) const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);
/// Devices allocated for one pod; this bounds the depth of the search.
pub const DEVICES_PER_POD_MAX: usize = 256;
/// The default `httpTimeout` of an extender.
pub const EXTENDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of an extender's response, which may hold every Node object.
pub const EXTENDER_RESPONSE_MAX: usize = 256 << 20;
/// Decoded specs of new pods that are kept for their next events.
pub(crate) const RECENT_SPECS_MAX: usize = 256;
/// The estimated memory of one of those. A larger spec is decoded for each event.
pub(crate) const RECENT_SPEC_BYTES_MAX: usize = 128 << 10;
/// Extended resources that are named as lacking on one node. A pod can request any number of them.
pub(crate) const LACKING_RESOURCES_MAX: usize = 32;
