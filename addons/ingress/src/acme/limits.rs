//! The limits of ACME orders.

use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// Orders in progress. A namespace has at most one of them.
pub const ORDERS_MAX: usize = 4;
/// Hosts in one certificate, as at Let's Encrypt.
pub const HOSTS_MAX: usize = 100;
/// A namespace earns one order in this time. Let's Encrypt gives an account ten times as many.
pub const ORDER_INTERVAL: Duration = MINUTE.saturating_mul(6);
/// A namespace can save up the orders of this time.
pub const ORDER_SAVINGS: Duration = HOUR.saturating_mul(2);

/// The first and the longest wait after the CA or the API server was unavailable.
pub const OUTAGE_BACKOFF: (Duration, Duration) = (Duration::from_secs(2), MINUTE.saturating_mul(15));
/// The same after a refusal. Let's Encrypt allows five failed validations of a host in an hour.
pub const REFUSAL_BACKOFF: (Duration, Duration) = (MINUTE.saturating_mul(2), HOUR.saturating_mul(8));
/// How long a host's failures are remembered after its wait has ended.
pub const FAILURE_MEMORY: Duration = HOUR.saturating_mul(24);
/// How long the cache may take to show a Secret that we wrote.
pub const CACHE_DELAY_MAX: Duration = MINUTE;
/// The shortest time between two plans.
pub const PLAN_INTERVAL_MIN: Duration = Duration::from_millis(200);

pub const ORDER_TIMEOUT: Duration = MINUTE.saturating_mul(5);
/// For the CA to validate the hosts, and again to sign.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(90);
pub const DEACTIVATION_TIMEOUT: Duration = Duration::from_secs(30);
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub const RESPONSE_BYTES_MAX: usize = 256 * 1024;

/// The first pause between two polls of a finalized order.
pub const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The wait before an order that the CA has yet to sign is resumed.
pub const RESUMPTION_INTERVAL_BOUNDS: (Duration, Duration) =
    (Duration::from_secs(10), HOUR.saturating_mul(24));
/// How long such an order is kept, how many are, and the size of each. Together they fit one Secret.
pub const PENDING_LIFETIME: Duration = HOUR.saturating_mul(7 * 24);
pub const PENDING_MAX: usize = 200;
pub const PENDING_BYTES_MAX: usize = 4096;
/// How long a CA may reuse the validations of an order that was never finished.
pub const VALIDATION_LIFETIME: Duration = HOUR.saturating_mul(31 * 24);

/// How long an order waits for nodes that do not give its answers.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
pub const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Nodes that one order probes at a time.
pub const PROBES_MAX: usize = 64;
pub const PROBE_BYTES_MAX: usize = 1024;

/// Attempts to write an issued certificate, and the pause between them.
pub const STORE_ATTEMPTS: usize = 5;
pub const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// The longest `Retry-After` that is obeyed: for the hosts of one order, and for all orders.
pub const RETRY_AFTER_MAX: Duration = HOUR.saturating_mul(7 * 24);
pub const PAUSE_MAX: Duration = HOUR.saturating_mul(3);

/// How often the CA is asked when to renew a certificate, and the bounds for an interval that it names.
pub const ADVICE_INTERVAL: Duration = HOUR.saturating_mul(6);
pub const ADVICE_INTERVAL_BOUNDS: (Duration, Duration) = (MINUTE, HOUR.saturating_mul(24));
pub const ADVICE_RETRY_INTERVAL: Duration = MINUTE.saturating_mul(15);
/// The certificates of one inquiry, which asks about one after another.
pub const INQUIRY_CERTIFICATES_MAX: usize = 100;
