//! Limits and timeouts of the controller runtime.

use std::time::Duration;

/// First pause after a failure of a key (client-go's default item limiter: 5 ms).
pub const RETRY_MIN: Duration = Duration::from_millis(5);
/// Longest pause of a key that keeps failing, and so of its work after an outage. client-go waits up to 1000 s, but
/// several of upstream's controllers have a shorter limit or a periodic pass.
pub const RETRY_MAX: Duration = Duration::from_secs(60);
/// How long a worker waits for a key's own writes to show before it turns to other keys.
pub const BARRIER_WAIT: Duration = Duration::from_secs(5);
/// How often a key is looked at again whose writes did not show by then.
pub const UNSEEN_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// How long a key is held back for its own writes (client-go's users: expectations end after 5 minutes).
pub const UNSEEN_MAX: Duration = Duration::from_secs(5 * 60);
/// Requests of one plan in flight at once.
pub const REQUESTS_MAX: usize = 64;
/// The memory of the request bodies that one round of planning builds for an owner, not counting the last one.
pub const ROUND_BYTES_MAX: usize = 8 << 20;
/// The same for the rounds of all workers of one controller together.
pub const CONTROLLER_BYTES_MAX: usize = 32 << 20;
/// What a round may build however much the other workers hold.
pub const ROUND_BYTES_MIN: usize = 256 << 10;
/// After a refused creation, a packed body counts this many times. Most would be built in vain, for every retry.
pub const REFUSED_WEIGHT: usize = 16;
/// A larger member of a packed body stays JSON text.
pub const UNPACKED_BYTES_MAX: usize = 16 << 10;
/// How long one request may take. It exceeds the API server's own minute, within which that may give up on a webhook.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

/// Longer delays are cut to this, because user-supplied ones could overflow the clock. The key is then planned again.
pub const DELAY_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The default interval between slow passes.
pub const SLOW_PASS_PERIOD: Duration = Duration::from_secs(10 * 60);
/// How long a trigger may take to queue a key after the cache shows the change.
pub const TRIGGER_DELAY_MAX: Duration = Duration::from_secs(1);

/// What each lost object adds to its owner's pause. Upstream's controllers make 20 requests a second.
pub const BRAKE_PAUSE_PER_LOSS: Duration = Duration::from_millis(50);
/// The longest pause between an owner's creations.
pub const BRAKE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// From this pause on, the owner gets an event.
pub const BRAKE_WARNING: Duration = Duration::from_secs(1);
/// An object that lasts this long is not lost, and an owner that needs no new one for this long starts afresh.
pub const BRAKE_MEMORY: Duration = Duration::from_secs(60);
/// The number of recent creations that are remembered for one owner.
pub const BRAKE_TRACKED_MAX: usize = 1000;

/// How often the monotonic clock is read, so that it can tell a stop of the process from idleness.
pub const CLOCK_TICK: Duration = Duration::from_secs(1);
/// The longest gap between two readings that counts in full.
pub const CLOCK_GAP_MAX: Duration = Duration::from_secs(3);
