//! The bounds of the kubelet. `pools` divides those that tenants share.

use std::time::Duration;

/// Pods whose sandboxes or containers are being created at once. One namespace gets 8; the runtime gains nothing from more.
pub const POD_STARTS_MAX: usize = 10;
/// Status patches in flight at once.
pub const STATUS_PATCHES_MAX: usize = 16;
/// Image pulls at once (`serializeImagePulls: false`).
pub const IMAGE_PULLS_MAX: usize = 5;
/// Answers of one credential provider that are kept, and the longest one taken.
pub const CREDENTIALS_CACHED_MAX: usize = 1024;
pub const CREDENTIALS_ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Removals of dead sandboxes and containers at once.
pub const REMOVALS_MAX: usize = 2;
/// How many removals are held back while pods start or stop, and for how long.
pub const REMOVALS_HELD_MAX: usize = 64;
pub const REMOVALS_HELD_LONGEST: Duration = Duration::from_secs(10);
/// The inotify instances of followed logs. Linux gives all of root's programs 128 by default.
pub(crate) const LOG_INOTIFY_INSTANCES_MAX: usize = 32;
/// How often a followed log without an inotify instance is checked.
pub(crate) const LOG_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Longest answer of CRI: lists of all containers of a full node.
pub const CRI_MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Deadline of ordinary CRI calls (`runtimeRequestTimeout`).
pub const CRI_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest termination message kept of one container, and of the tail of a log used instead.
pub const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;
/// The termination messages of all containers of a pod together.
pub(crate) const POD_TERMINATION_MESSAGES_BYTES_MAX: usize = 12 << 10;
/// Fallback to logs: bytes and lines.
pub const TERMINATION_LOG_BYTES_MAX: usize = 2048;
pub const TERMINATION_LOG_LINES_MAX: usize = 80;
/// Bytes of a probe's answer that are read, and that are put into an event.
pub const PROBE_BODY_BYTES_MAX: usize = 10 * 1024;
/// Open connections of the kubelet's server.
pub const SERVER_CONNECTIONS_MAX: usize = 512;
/// Open requests on one HTTP/2 connection. Go's client sends this many before it has learned the limit.
pub(crate) const SERVER_REQUESTS_PER_CONNECTION_MAX: u32 = 100;
/// Request bodies buffered for one HTTP/2 connection. No route reads a body, so this is the protocol's default.
pub(crate) const SERVER_UNREAD_BYTES_MAX: u32 = 65_535;
/// Config maps and secrets watched at once.
pub const WATCHED_OBJECTS_MAX: usize = 8192;
/// Sizes of emptyDirs and static manifests.
pub const MANIFEST_BYTES_MAX: u64 = 10 << 20;
/// The default of `nodeStatusMaxImages`.
pub const NODE_STATUS_IMAGES_MAX: usize = 50;
/// How often everything is compared with the runtime, where the runtime sends events, and where it does not.
pub const RELIST_WITH_EVENTS: Duration = Duration::from_secs(60);
pub const RELIST_WITHOUT_EVENTS: Duration = Duration::from_secs(1);
/// How often the node's own resources are looked at, and pods' limits of storage.
pub const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
pub const STORAGE_LIMITS_EVERY: Duration = Duration::from_secs(60);
/// Seconds a pod has to end when the node cannot wait, and how long its end is waited for.
pub const EVICTION_GRACE_S: i64 = 1;
pub const EVICTION_WAIT: Duration = Duration::from_secs(30);
/// How long after its grace period a pod is certain to have been killed.
pub(crate) const EVICTION_KILL_DELAY: Duration = Duration::from_secs(5);
/// How long freed space may take to show. containerd deletes the files of a removed container in the background.
pub(crate) const EVICTION_DISK_SETTLE: Duration = Duration::from_secs(10);
/// The same for memory and PIDs, and the pause between two observations while an eviction waits for that.
pub(crate) const EVICTION_RECHECK: Duration = Duration::from_secs(2);
/// Open files of one pod that are searched for deleted ones.
pub(crate) const OPEN_FILES_MAX: usize = 65_536;
/// How long the pods wait at startup until those that were force-deleted meanwhile have stopped.
pub(crate) const ORPHAN_WAIT: Duration = Duration::from_secs(30);
/// How often the pods that ran at startup and have no worker are looked at.
pub(crate) const ORPHAN_PERIOD: Duration = Duration::from_secs(2);
/// How often a pod that waits for an earlier one checks again.
pub(crate) const HANDOVER_RETRY: Duration = Duration::from_millis(500);
/// The first pause of garbage collection. It doubles up to [`GC_PERIOD`], while volume and device drivers register again.
pub(crate) const GC_FIRST_PAUSE: Duration = Duration::from_secs(4);
/// How often a loop that follows events plans again without one.
pub(crate) const RESYNC_PERIOD: Duration = Duration::from_secs(300);
/// How long a static pod outlives the last valid version of its manifest, which may be half written.
pub(crate) const INVALID_MANIFEST_GRACE: Duration = Duration::from_secs(15);
/// The deadline of a request for the Node or its Lease. The next attempt may reach a healthy API server.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// The Lease is renewed for this long while the async thread runs no task. It equals the timeout of the unit's watchdog.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(180);
/// The pause between two requests to the pod resources socket, and how many may come without one.
pub(crate) const POD_RESOURCES_INTERVAL: Duration = Duration::from_millis(10);
pub(crate) const POD_RESOURCES_BURST: u32 = 10;
/// How often garbage is looked for.
pub const GC_PERIOD: Duration = Duration::from_secs(60);
/// Sockets of plugins that are followed, and directories they are looked for in.
pub const PLUGINS_MAX: usize = 256;

/// Largest file that `fileKeyRef` reads.
pub const ENV_FILE_BYTES_MAX: u64 = 1 << 20;
/// The sum of such files for one container. Sparse ones cost a pod nothing.
pub(crate) const ENV_FILES_BYTES_MAX: usize = 4 << 20;

/// A container's environment, and its command with its arguments. Linux takes at most 6 MiB for both together.
pub(crate) const PROCESS_TEXT_BYTES_MAX: usize = 8 << 20;
/// What a variable counts besides its name and value, which bounds their number.
pub(crate) const VARIABLE_OVERHEAD_BYTES: usize = 48;
/// All values that are computed for one environment, including those that later ones replace.
pub(crate) const ENV_WORK_BYTES_MAX: usize = 256 << 20;
/// A `subPathExpr` after expansion: Linux's `PATH_MAX`.
pub(crate) const SUB_PATH_BYTES_MAX: usize = 4096;

/// Volumes of one pod that are set up at once, and its claims that are read at once.
pub(crate) const VOLUME_SETUPS_MAX: usize = 16;

/// The image pull secrets of one pod, which are parsed for each of its containers.
pub(crate) const PULL_SECRETS_BYTES_MAX: usize = 2 << 20;
/// The message of an event about a pod, or of a waiting container. It may quote the pod's own text.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The messages of all waiting containers of a pod together.
pub(crate) const POD_WAITING_MESSAGES_BYTES_MAX: usize = 256 << 10;
/// Volumes of a pod whose failures are reported at once. The recorder would drop further events.
pub(crate) const MOUNT_EVENTS_MAX: usize = 25;
/// A pod with more containers has its status generated after a series of starts, not after each one.
pub(crate) const CONTAINERS_REPORTED_SINGLY_MAX: usize = 32;

/// Delays between the attempts of a request that arrives before the Node authorizer knows its pod.
pub(crate) const AUTHORIZER_RETRY_DELAYS: [Duration; 3] = [
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(750),
];
/// Largest body of a 403 response to such a request.
pub(crate) const REFUSAL_BYTES_MAX: usize = 1 << 20;

/// The certificates of all ClusterTrustBundles together.
pub(crate) const TRUST_BUNDLES_BYTES_MAX: usize = 64 << 20;

/// NUMA nodes under the topology or memory manager, which consider every subset.
pub(crate) const NUMA_NODES_MAX: usize = 16;
/// The narrowest hints of a resource that `best-effort` combines when no alignment exists. Ten nodes have fewer.
pub(crate) const NUMA_HINTS_MAX: usize = 1024;

/// Devices of one DRA driver whose health is kept.
pub(crate) const DEVICE_REPORTS_MAX: usize = 16_384;

/// Queries of `/logs/` that read the journal at once.
pub(crate) const LOG_QUERIES_MAX: usize = 4;
/// Watches of the pods API.
pub(crate) const POD_WATCHES_MAX: usize = 32;
/// A step of a pod's start that takes longer than this is worth a status write for the progress before it.
pub(crate) const SLOW_STEP: Duration = Duration::from_secs(1);
/// How long a pod waits for a new worker after a panic.
pub(crate) const WORKER_PANIC_PAUSE: Duration = Duration::from_secs(30);

/// The pauses between two looks at a unit that is not ready, and between two rounds of writes to the units' pods.
pub(crate) const UNIT_PAUSE_MIN: Duration = Duration::from_millis(500);
pub(crate) const UNIT_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often ready units are read without a reason, because systemd does not promise the links that are watched.
pub(crate) const UNIT_RESYNC: Duration = Duration::from_secs(300);
/// The writes to one unit's pod that are sent at once, and the time between further ones.
pub(crate) const UNIT_WRITES_BURST: u32 = 20;
pub(crate) const UNIT_WRITE_INTERVAL: Duration = Duration::from_secs(30);
pub(crate) const UNIT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const UNIT_DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Readers of the units' logs. Each has a `journalctl` process.
pub(crate) const UNIT_LOGS_MAX: usize = 32;
/// One entry of the journal as JSON.
pub(crate) const JOURNAL_ENTRY_BYTES_MAX: usize = 1 << 20;
/// Port-forward sessions to units, and the connections of one.
pub(crate) const UNIT_FORWARDS_MAX: usize = 32;
pub(crate) const FORWARD_CONNECTIONS_MAX: usize = 64;
pub(crate) const FORWARD_FRAME_BYTES_MAX: usize = keelson_base::spdy::PAYLOAD_BYTES_MAX;
/// As upstream's `streamingConnectionIdleTimeout`.
pub(crate) const FORWARD_IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
