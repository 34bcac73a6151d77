//! Fixed limits and timeouts. `docs/reference/limits.md` lists those that users can observe.

use std::time::Duration;

/// Proxy threads when `--workers` is unset, if the node has that many CPUs.
pub const DEFAULT_WORKERS_MAX: usize = 4;
pub const LISTEN_BACKLOG: i32 = 4096;
/// The request or response head, and with it the HTTP/1 buffers of a connection.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// In an HTTP/1 request or response. hyper allocates 64 bytes times this number for each head that it parses.
pub const HEADERS_MAX: usize = 256;
/// How long input is discarded after the last response of a connection: in all, and without any arriving.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
pub const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
pub const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// The reserve of requests, and the shares of it that one client and one namespace get, as fractions of `--max-requests`.
pub const RESERVE_DIVISOR: usize = 8;
pub const RESERVE_CLIENT_DIVISOR: usize = 256;
pub const RESERVE_NAMESPACE_DIVISOR: usize = 32;
/// How long requests may continue on a connection that is being closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a stopping proxy still accepts connections, so that the load balancer address can move.
pub const WITHDRAWAL_DELAY: Duration = Duration::from_secs(2);
/// How long a connection is left open for a request that may be on its way.
pub const CLOSING_NOTICE: Duration = Duration::from_secs(1);
/// In a restart: how long new connections are kept waiting for the last requests of the old process.
pub const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a new process keeps an inherited socket that it does not serve.
pub const INHERITANCE_TIMEOUT: Duration = Duration::from_secs(30);
pub const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
pub const READ_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// How long an endpoint's kernel may take to accept a connection or to acknowledge a repeatable request.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
pub const ATTEMPTS_MAX: usize = 4;
/// How long an unreachable endpoint is used only as a last resort.
pub const ENDPOINT_PENALTY: Duration = Duration::from_secs(10);
/// Per endpoint and worker.
pub const IDLE_CONNECTIONS_MAX: usize = 256;
/// What an HTTP/2 backend may send ahead of the client.
pub const BACKEND_WINDOW_BYTES: u32 = 256 * 1024;
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// One path expression: its text, its capturing groups, and its size when compiled.
pub const EXPRESSION_TEXT_BYTES_MAX: usize = 4096;
pub const EXPRESSION_GROUPS_MAX: usize = 32;
pub const EXPRESSION_BYTES_MAX: usize = 256 * 1024;
/// NFA states times path bytes, summed over the expressions of one namespace that a request is matched against.
pub const MATCH_STEPS_MAX: usize = 4_000_000;
/// The shortest rules of a host that a protected one is compared with, to report that it covers more than its path.
pub const COMPARED_RULES_MAX: usize = 32;
/// The certificates that are tried for a host that `spec.tls` omits.
pub const SPARE_SECRETS_MAX: usize = 8;
/// The target of a rewrite or redirect.
pub const TARGET_BYTES_MAX: usize = 4096;
/// The default of `proxy-body-size` in ingress-nginx.
pub const NGINX_BODY_BYTES_MAX: u64 = 1 << 20;
/// A request body of unknown length that is buffered. A longer one is streamed.
pub const BUFFERED_BODY_BYTES_MAX: usize = 4 << 20;
pub const SNIPPET_BYTES_MAX: usize = 16 * 1024;
pub const BURST_MULTIPLIER_DEFAULT: u32 = 5;
/// How often clients that are within their rate limits are forgotten.
pub const RATE_SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Namespaces in one `share-hosts-with` annotation.
pub const GUESTS_MAX: usize = 256;
/// The certificate chain and key of one Secret.
pub const CERTIFICATE_BYTES_MAX: usize = 64 * 1024;
/// A password file, CA bundle or revocation list.
pub const CREDENTIAL_BYTES_MAX: usize = 256 * 1024;
/// The ConfigMap of `auth-proxy-set-headers`.
pub const HEADER_MAP_BYTES_MAX: usize = 1024;
/// A password, or its hash.
pub const PASSWORD_BYTES_MAX: usize = 256;
/// Each step doubles the time of a check, which is about a second at this cost.
pub const BCRYPT_COST_MAX: u32 = 14;
/// An authenticator's response body is discarded. Beyond these limits its connection is closed instead.
pub const AUTH_BODY_BYTES_MAX: usize = 64 * 1024;
pub const AUTH_BODY_TIMEOUT: Duration = Duration::from_millis(100);
/// Authentication requests that lead to further ones.
pub const AUTH_DEPTH_MAX: u16 = 3;
/// The hosts that are tried to find out whether a path of a Service is public.
pub const PUBLIC_HOSTS_MAX: usize = 4;
/// The addresses of authenticators outside the cluster.
pub const RESOLVED_HOSTS_MAX: usize = 1024;
pub const RESOLVED_HOST_TTL: Duration = Duration::from_secs(30);
/// The PROXY protocol header, or the TLS ClientHello.
pub const PREFACE_BYTES_MAX: usize = 64 * 1024;
/// Responses that are being compressed. Further ones are sent as they are.
pub const COMPRESSIONS_MAX: usize = 128;
/// The further addresses that a node publishes, and how often it looks for new ones.
pub(crate) const NODE_ADDRESSES_MAX: usize = 64;
pub(crate) const NODE_ADDRESSES_INTERVAL: Duration = Duration::from_secs(10);
/// How often the routes and the published endpoints are derived from the caches again, if nothing changes.
pub(crate) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(600);
/// How long the ports for Ingresses stay open after the last Ingress is gone, in case it is being replaced.
pub(crate) const UNUSED_PORTS_HOLD: Duration = Duration::from_secs(300);
/// The pause after a 404 for a custom resource doubles from this one to `SLOW_PASS_INTERVAL`.
pub(crate) const UNSERVED_PAUSE_MIN: Duration = Duration::from_secs(1);
/// From this pause on, a 404 is not taken for a new CRD that the API server has yet to serve.
pub(crate) const UNSERVED_PAUSE_REPORTED: Duration = Duration::from_secs(8);
/// If more Services that lead to the proxy share an address, every port of it counts as the proxy.
pub(crate) const SERVICES_PER_ADDRESS_MAX: usize = 64;
pub const LIMIT_FACTOR_MAX: usize = 100;
pub const HOST_HOLD_DEFAULT: Duration = Duration::from_secs(300);
pub const HOST_HOLD_MAX: Duration = Duration::from_secs(720 * 3600);
/// The entries of one ConfigMap of the record, which the API limits to 1 MiB.
pub const RECORD_BYTES_MAX: usize = 1_000_000;
/// The routes that have their own metrics, and how long one keeps them without requests.
pub const MEASURED_ROUTES_MAX: usize = 2000;
pub const ROUTE_METRICS_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Per namespace. The setting `namespace-limit-factors` multiplies all but `HOST_BYTES`, `RATE_LIMITED_CLIENTS`,
/// `MIRROR_BYTES` and `BUFFERED_BYTES`.
pub mod namespace {
    pub const INGRESSES: usize = 2000;
    pub const HOSTS: usize = 2000;
    /// Each host counts with the name of its namespace, so that all fit the record.
    pub const HOST_BYTES: usize = 640 * 1024;
    pub const PATHS: usize = 10_000;
    pub const TEXT_BYTES: usize = 2 << 20;
    pub const EXPRESSIONS: usize = 1000;
    pub const EXPRESSION_BYTES: usize = 16 << 20;
    pub const CERTIFICATES: usize = 1000;
    pub const CERTIFICATE_BYTES: usize = 8 << 20;
    /// The memory for cached objects, whether they are used or not.
    pub const INGRESS_BYTES: usize = 16 << 20;
    pub const SERVICE_BYTES: usize = 8 << 20;
    pub const SLICE_BYTES: usize = 16 << 20;
    pub const SECRET_BYTES: usize = 16 << 20;
    /// The ports and endpoints of a Service, counted once for each of its ports that Ingresses name.
    pub const ENDPOINTS: usize = 200_000;
    /// The hosts in use and those that are held.
    pub const RECORDED_HOSTS: usize = 2 * HOSTS;
    /// Not multiplied.
    pub const MEASURED_ROUTES: usize = 200;
    pub const RATE_LIMITED_CLIENTS: usize = 16_384;

    /// The memory for each kind of the Gateway API, and for ConfigMaps, of which only CAs and headers are kept.
    pub const GATEWAY_KIND_BYTES: usize = 16 << 20;
    pub const CONFIG_MAP_BYTES: usize = 16 << 20;
    /// Of Gateways and ListenerSets.
    pub const LISTENERS: usize = 2000;
    pub const GATEWAY_PORTS: usize = 256;
    /// Each counts once for each hostname and parent of its route.
    pub const ROUTE_MATCHES: usize = 20_000;
    pub const ROUTE_BACKENDS: usize = 20_000;
    /// Mirrored requests in progress, with the data that their backends have not read.
    pub const MIRROR_BYTES: usize = 16 << 20;
    /// Request bodies that are buffered.
    pub const BUFFERED_BYTES: usize = 32 << 20;
}

pub mod gateway {
    use std::ops::RangeInclusive;
    use std::time::Duration;

    /// Where the nodes serve Gateways. Linux takes the ports of outgoing connections from below this range.
    pub const NODE_PORTS: RangeInclusive<u16> = 61_000..=65_535;
    /// What one EndpointSlice can hold.
    pub const PORTS_MAX: usize = 100;
    pub const NODES_MAX: usize = 1000;
    /// The routes whose `share-hosts-with` applies to one host.
    pub const SHARING_ROUTES_MAX: usize = 16;
    /// Stands for a timeout of zero.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
    pub const RETRIES_MAX: i64 = 10;
    /// How often routes may send one request on to the proxy itself.
    pub(crate) const HOPS_MAX: u16 = 3;
    pub const RETRY_BACKOFF_DEFAULT: Duration = Duration::from_millis(25);
    /// A request with a longer body, or one of unknown length, is not retried.
    pub const RETRY_BODY_BYTES_MAX: u64 = 64 * 1024;
    /// How long a closed UDP port still relays replies.
    pub const UDP_REPLY_GRACE: Duration = Duration::from_millis(250);
    /// What a mirrored request and each of its frames count for, besides their data.
    pub const MIRROR_REQUEST_BYTES: u32 = 32 * 1024;
    pub const MIRROR_FRAME_BYTES: u32 = 256;
    /// Per node. Each session takes a local port.
    pub const UDP_SESSIONS_MAX: usize = 16_384;
    pub const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
    /// How long a starting node waits for its Gateways before it attracts traffic without them.
    pub const START_TIMEOUT: Duration = Duration::from_secs(10);
    /// How long a Gateway's status waits for the load balancer.
    pub const SETTLING_TIME: Duration = Duration::from_secs(3);
    /// The controller's tasks in progress, and the status writes of one.
    pub const WORKERS: usize = 8;
    pub const WRITES_PER_TURN: usize = 50;
}

/// Changes that arrive within this time after an update share the next one.
pub const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Threads that compile namespaces. Those that took longer than `SLOW_COMPILE` the last time share one of them.
pub const COMPILE_THREADS: usize = 4;
pub const SLOW_COMPILE: Duration = Duration::from_millis(20);
/// After work for one namespace, the same work rests this many times as long.
pub const PAUSE_FACTOR: u32 = 4;
pub const PAUSE_MAX: Duration = Duration::from_secs(2);
/// For listing again a namespace whose objects did not all fit. After that many changes during the list, it starts over.
pub const REFILL_INTERVAL_MIN: Duration = Duration::from_secs(1);
pub const REFILL_TIMEOUT: Duration = Duration::from_secs(300);
pub const REFILL_CHANGES_MAX: usize = 10_000;
/// Used only if the API server does not stream lists.
pub const LIST_PAGE_OBJECTS: u32 = 16;
pub const CHECK_PAGE_OBJECTS: u32 = 500;
pub const WEBHOOK_CONNECTIONS_MAX: usize = 256;
/// An admission review, which has the old and the new Ingress.
pub const REVIEW_BYTES_MAX: usize = 2 << 20;
/// The reviews in progress, and the time for another to get its turn and arrive.
pub const REVIEWS_MAX: usize = 2;
pub const REVIEW_TIMEOUT: Duration = Duration::from_millis(500);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Events expire after an hour, so lasting problems are reported again.
pub const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(1800);
pub const EVENT_MESSAGE_BYTES_MAX: usize = 1024;
/// For one Ingress.
pub const WARNINGS_PER_REASON_MAX: usize = 5;
/// The writes of one plan, or the events of one `EVENT_ROUND`, that concern the same namespace.
pub const TURNS_PER_ROUND: usize = 10;
pub const EVENT_ROUND: Duration = Duration::from_secs(1);
