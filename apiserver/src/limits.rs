//! The API server's limits and timeouts, with their reasons.

use std::time::Duration;

/// Largest request body, as upstream: 3 MiB.
pub const REQUEST_BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Bytes of an oversized body that are discarded before the 413 is sent.
pub const REQUEST_BODY_DRAIN_MAX: usize = 64 * 1024 * 1024;
/// Connections served at once, upgraded ones among them; fewer where the process may open fewer files. Five thousand
/// default workers have 45,000 with their balancers, and one server must take them all when the others fail.
pub const CONNECTIONS_MAX: usize = 65_536;
/// File descriptors reserved for the store, kubelets and local files.
pub const FILES_RESERVED: usize = 256;
/// Connections over the limit that receive 429; further ones are closed.
pub const REFUSALS_MAX: usize = 64;
/// Time a connection may take for its TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Worker threads for connections of low priority: half of the cores, up to this many.
pub(crate) const LOW_PRIORITY_THREADS_MAX: usize = 8;
/// How long such a connection waits for the caches at a start. Keelson's clients give up a handshake after 45 s.
pub(crate) const LOW_PRIORITY_START_WAIT: Duration = Duration::from_secs(30);
/// A connection on which nothing was asked for so long is closed, as upstream.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The same for one that is refused.
pub const REFUSED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long response bodies may keep streaming at shutdown, after the last request was handled.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Streams one HTTP/2 connection may have open, as upstream.
pub const HTTP2_STREAMS_MAX: u32 = 1_000;
/// Bytes of a request body that are buffered before the handler reads it.
pub const HTTP2_STREAM_WINDOW: u32 = 256 << 10;
/// The longest URL. A whole HTTP/1 head may have twice as many bytes.
pub const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// Longest name of a new object. Escaping can triple it, and a request for the object must still fit the header.
pub(crate) const NAME_BYTES_MAX: usize = HEADER_BYTES_MAX as usize / 4;
/// Watches and other long-running requests at one time: a hundred of each of five thousand nodes. One that is idle
/// costs a few KiB.
pub const LONG_RUNNING_MAX: usize = 500_000;

/// How long a change stays available to watches that resume, as upstream: longer than the bookmark interval.
pub const WINDOW_DURATION: Duration = Duration::from_secs(75);
/// Older changes are dropped once a resource's window exceeds this many events or bytes.
pub const WINDOW_EVENTS_IDLE: usize = 4_096;
pub const WINDOW_BYTES_IDLE: usize = 4 * 1024 * 1024;
/// After this time only `WINDOW_EVENTS_MIN` changes stay. By then the store has usually compacted them too.
pub(crate) const WINDOW_AGE_MAX: Duration = Duration::from_secs(600);
/// Events in one resource's window, however recent, as upstream.
pub const WINDOW_EVENTS_MAX: usize = 100 * 1_024;
/// Bytes of objects one resource's window may keep alive; at least `WINDOW_EVENTS_MIN` events stay.
pub const WINDOW_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Events a window keeps whatever they weigh.
pub const WINDOW_EVENTS_MIN: usize = 100;
/// Protobuf messages that are kept for cached pods, and for all other objects. Further ones are encoded for each request.
pub(crate) const POD_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The same for table rows.
pub(crate) const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Compressed objects that are kept for the nodes' programs. Further ones are sent uncompressed.
pub(crate) const COMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// After a batch of changes, a watch of a node's program pauses for this time for each such watch per core. A batch
/// costs far less, so these watches leave most of the CPU time to requests.
pub(crate) const BATCH_PAUSE_PER_WATCH: Duration = Duration::from_millis(1);
/// The longest such pause. It is shorter than `DRAIN_TIMEOUT`.
pub(crate) const BATCH_PAUSE_MAX: Duration = Duration::from_secs(4);
/// Changes held for a cache that is being filled; where there were more the store is read again.
pub const HELD_CHANGES_MAX: usize = 4_096;
/// Revisions of the store before its start that a server reads into its windows, in a cluster without nodes.
pub const HISTORY_REVISIONS: i64 = 4_096;
/// An idle watch learns the revision from a bookmark once a minute, and a node writes about eight times meanwhile. The
/// rest allows for other writes.
pub(crate) const HISTORY_REVISIONS_PER_NODE: i64 = 24;
/// Enough for 5,000 nodes.
pub(crate) const HISTORY_REVISIONS_MAX: i64 = 128 * 1_024;
/// Revisions that a watch of relevant changes may fall behind before it gets a bookmark. It can then resume on a server
/// that has restarted, instead of listing again.
pub(crate) const FILTERED_LAG_MAX: u64 = HISTORY_REVISIONS.unsigned_abs() / 2;
/// Earlier changes whose relevance is decided when one such watch resumes. Further undecided ones are sent.
pub(crate) const BACKLOG_COMPARISONS_MAX: usize = 64;
/// Events waiting for one watcher; one that is further behind is ended and resumes by its resourceVersion.
pub const WATCHER_EVENTS_MAX: usize = 1_024;
/// Bytes gathered into one frame of a streamed list or watch: each wakes the connection once.
pub const FRAME_BYTES: usize = 256 * 1024;
/// Bytes of a frame that are copied into it and are not the cache's own.
pub const FRAME_COPIED_BYTES: usize = 64 * 1024;
/// Bytes a connection gathers before it writes them to its socket.
pub const GATHERED_BYTES_MAX: usize = 128 * 1024;
/// How long a list keeps all its seats while it is sent. A slow reader costs one frame, so it then keeps only one.
pub const LIST_SEATS_TIME: Duration = Duration::from_secs(1);
/// Pods of a list that are summarized before other requests have their turn.
pub const LIST_TURN: usize = 64;
/// How long a loop computes, or a thread waits for a cache, before the worker's other tasks run.
pub(crate) const WORK_SLICE: Duration = Duration::from_millis(1);
/// An object of this size takes more than a slice to decode, validate or convert.
pub(crate) const LONG_WORK_BYTES: usize = 64 * 1024;
/// More objects than this take more than a slice to match against a selector.
pub(crate) const LONG_SCAN_OBJECTS: usize = 8_192;
/// More objects than this take more than a slice to parse or index.
pub(crate) const LONG_LOAD_OBJECTS: usize = 256;
/// Requests about large objects that compute at once: one per core, within this range.
pub(crate) const LONG_TURNS: std::ops::RangeInclusive<usize> = 2..=16;
/// Queues among which the tenants that wait for such a turn are divided.
pub(crate) const LONG_LANES: usize = 256;

/// Objects asked of the store at once: by the initial read, and by lists as of long ago.
pub const STORE_PAGE: i64 = 1_000;
/// CRDs asked of the store at once by the initial read. One can have a megabyte, which the cache keeps compressed.
pub(crate) const STORE_CRD_PAGE: i64 = 16;
/// Pages of an initial read that are decoded at once.
pub const STORE_PAGES_DECODING: usize = 8;
/// How long a read waits for the cache to reach a revision, as upstream's `blockTimeout`.
pub const CACHE_WAIT: Duration = Duration::from_secs(3);
/// How long a request waits at start for the caches that authorization needs.
pub const START_WAIT: Duration = Duration::from_secs(10);
/// Watches of one FlowSchema that ask for a seat at once, and how many of them one tenant may have. They fit into the
/// queues of the default levels. If a seat takes 100 ms, they still let 2,500 watches start in a second.
pub(crate) const WATCH_STARTS_PER_SCHEMA: usize = 256;
pub(crate) const WATCH_STARTS_PER_TENANT: usize = 2;
/// Watches of one FlowSchema that start before a worker runs its other tasks.
pub(crate) const WATCH_STARTS_PER_ROUND: usize = 16;
/// How long a health probe waits for the system objects that are being written. Well below a probe's shortest timeout.
pub(crate) const PROBE_BOOTSTRAP_WAIT: Duration = Duration::from_millis(200);
/// How long a server that holds back its minor version waits for the other servers' latest Leases before it answers.
pub(crate) const PEERS_WAIT: Duration = Duration::from_secs(1);
/// Attempts of one read-modify-write before it returns a conflict.
pub const UPDATE_ATTEMPTS_MAX: usize = 100;
/// Levels of nesting in a stored object, with its managedFields. JSON parsers take 127, and lists and reviews add some.
pub(crate) const OBJECT_DEPTH_MAX: usize = 120;
/// A larger object is stored in protobuf. This leaves room for encryption within etcd's default limit of 1.5 MiB.
pub(crate) const STORED_JSON_BYTES_MAX: usize = 1400 << 10;
/// How long a pod waits for the service account `default` of a new namespace.
pub(crate) const DEFAULT_ACCOUNT_WAIT: Duration = Duration::from_secs(2);
/// Unreadable objects that a failed list names, as upstream.
pub(crate) const UNREADABLE_NAMED_MAX: usize = 100;
/// Names generated for one create before it is refused, as upstream.
pub const GENERATE_NAME_ATTEMPTS: usize = 8;
/// How long `/metrics` waits for the store to tell its size.
pub const STORE_SIZE_WAIT: Duration = Duration::from_secs(1);
/// Between health probes of the store.
pub const STORE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the member in use may take to answer a probe before the others are probed too.
pub const STORE_PROBE_HEAD_START: Duration = Duration::from_millis(700);
/// How long calls to a member may still finish after a failover; it may only have been slow.
pub const STORE_FAILOVER_GRACE: Duration = Duration::from_millis(700);
/// One store call may take this long.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// A call waits this long for a store that cannot be reached: a member's restart fits in (etcd's own client tries as long).
pub const STORE_GONE_WAIT: Duration = Duration::from_millis(2500);
/// Deletions a deletecollection runs side by side.
pub const DELETE_COLLECTION_WORKERS: usize = 8;
/// A list answered smaller than this is sent as it is, also to a client that takes gzip (upstream's threshold).
pub const GZIP_BYTES_MIN: usize = 128 * 1024;

/// Validating webhooks asked side by side about one write.
pub const WEBHOOKS_AT_ONCE: usize = 64;
/// Bytes of a webhook's answer: a patch may hold a whole object, in base64.
pub const WEBHOOK_ANSWER_BYTES_MAX: usize = 2 * REQUEST_BODY_BYTES_MAX;
/// Bytes of the head of a response to the server's own request, as in Go. A larger head is a failed call, which a failure policy may
/// ignore, so no header that repeats a client's object may reach this.
pub(crate) const RESPONSE_HEAD_BYTES_MAX: u32 = 10 << 20;

/// How often a webhook that answers with `Retry-After` is asked again, within its timeout.
pub(crate) const WEBHOOK_RETRIES_MAX: usize = 10;
/// How long a conversion webhook may take, as upstream.
pub const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Custom resources that a webhook is asked to convert at once; upstream asks about each alone.
pub const CONVERSION_OBJECTS_MAX: usize = 100;
/// Bytes per conversion request. The response has its own limit.
pub const CONVERSION_BYTES: usize = 1024 * 1024;
/// Such questions that one list asks side by side.
pub const CONVERSIONS_AT_ONCE: usize = 4;
/// Questions of all requests that wait for one conversion webhook. One that does not answer must not take all places among
/// the requests in flight: reads have 400.
pub const CONVERSIONS_MAX: usize = 100;
/// Bundles of authorities that webhooks' certificates are checked with, as upstream's cache of clients.
pub const WEBHOOK_CLIENTS_MAX: usize = 200;
/// Bytes of audit events that wait to be written; where the disk does not keep up, requests wait for it. As many may wait for
/// the webhook.
pub const AUDIT_QUEUE_BYTES_MAX: u32 = 64 << 20;
/// Batches of events that are sent to the audit webhook side by side.
pub const AUDIT_BATCHES_AT_ONCE: usize = 16;
/// Idle connections kept to one webhook.
pub const WEBHOOK_IDLE_CONNECTIONS: usize = 16;
/// How long such a connection is kept. Most webhooks close it after 90 s: none shall be asked just then, as a question that
/// was sent is not sent again.
pub const WEBHOOK_IDLE_TIME: Duration = Duration::from_secs(60);
/// How long a webhook or an aggregated API server may take to accept a connection.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Cached connection pools to aggregated API servers; the cache is cleared when full.
pub const AGGREGATED_CLIENTS_MAX: usize = 200;
/// How long an aggregated API server may take to tell its resources, as upstream: clients wait for it whatever they want.
pub const AGGREGATED_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of its discovery document; a larger one is an error.
pub const AGGREGATED_DISCOVERY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Size of an aggregated API server's OpenAPI v2 document.
pub const AGGREGATED_DOCUMENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// First writes to custom resources whose schemas are built at a time. Each build holds one schema parsed.
pub(crate) const SCHEMA_BUILDS_AT_ONCE: usize = 2;
/// OpenAPI documents that are built at a time.
pub(crate) const OPENAPI_BUILDS_AT_ONCE: usize = 2;
/// An OpenAPI document that nobody has asked for is dropped after once to twice this time.
pub(crate) const OPENAPI_IDLE_TIME: Duration = Duration::from_secs(300);
/// Times an aggregated API server is asked before it counts as not available, as upstream: one of its endpoints may be bad.
pub const AVAILABILITY_ATTEMPTS: usize = 5;
/// Between two looks at an aggregated API server when nothing changes that can be watched, as upstream.
pub const AVAILABILITY_INTERVAL: Duration = Duration::from_secs(30);
/// Aggregated API servers that are looked at side by side, as upstream's workers.
pub const AVAILABILITY_CHECKS_AT_ONCE: usize = 5;
/// A larger list is left out of its audit event, because the event holds it parsed.
pub(crate) const AUDIT_OBJECT_BYTES_MAX: usize = 8 << 20;
