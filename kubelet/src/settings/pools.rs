//! The pools of the node that tenants share, with the part of each that one namespace and one pod may hold.

use super::limits;

const MIB: usize = 1 << 20;

/// The limits of one pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pool {
    /// What is counted, as a refusal names it.
    pub what: &'static str,
    pub pod: usize,
    pub namespace: usize,
    pub node: usize,
    /// What a namespace may hold even if others have filled the node. `maxPods` bounds the number of namespaces.
    pub assured: usize,
}

impl Pool {
    /// A pool of things that pods keep while they run.
    const fn held(what: &'static str, pod: usize, namespace: usize, node: usize) -> Self {
        Self {
            what,
            pod,
            namespace,
            node,
            assured: node / 64,
        }
    }

    /// A pool of operations that run at once. One namespace leaves a quarter, rounded down, to the others.
    pub(crate) const fn slots(what: &'static str, node: usize) -> Self {
        let namespace = node - node / 4;
        Self {
            what,
            pod: namespace,
            namespace,
            node,
            assured: 0,
        }
    }
}

pub(crate) const WATCHES: Pool =
    Pool::held("ConfigMaps and Secrets", 1024, 4096, limits::WATCHED_OBJECTS_MAX);
pub(crate) const WATCHED_BYTES: Pool =
    Pool::held("bytes of ConfigMaps and Secrets", 64 * MIB, 256 * MIB, 1024 * MIB);
/// The files of ConfigMap, Secret, downward API and projected volumes. Most are in memory that no pod is charged for.
pub(crate) const VOLUME_BYTES: Pool = Pool::held("bytes of volume files", 96 * MIB, 2048 * MIB, 8192 * MIB);
/// Linux allows 100,000 mounts by default.
pub(crate) const MOUNTS: Pool = Pool::held("volumes and subPath mounts", 4096, 32_768, 65_536);
pub(crate) const TOKENS: Pool = Pool::held("service account tokens", 256, 8192, 16_384);
pub(crate) const POD_CERTIFICATES: Pool = Pool::held("pod certificates", 128, 1024, 2048);
/// A runtime lists all sandboxes, or all containers, in one message of at most 16 MiB, and keeps a dead instance beside
/// each live one. Without that list the kubelet can neither collect garbage nor evict.
pub(crate) const LISTED_BYTES: Pool = Pool {
    assured: 0,
    ..Pool::held(
        "bytes of labels and annotations in the runtime",
        2 * MIB,
        4 * MIB,
        6 * MIB,
    )
};
/// What each pod has outside [`LISTED_BYTES`], so that ordinary pods never wait for it.
pub(crate) const LISTED_BYTES_FREE: usize = 16 << 10;
pub(crate) const CACHED_CREDENTIALS: Pool =
    Pool::held("cached credentials", 512, 512, limits::CREDENTIALS_CACHED_MAX);

pub(crate) const KEY_GENERATIONS: Pool = Pool::slots("key generations", 2);
pub(crate) const STATUS_PATCHES: Pool = Pool::slots("status patches", limits::STATUS_PATCHES_MAX);
pub(crate) const REMOVALS: Pool = Pool::slots("removals", limits::REMOVALS_MAX);
/// Each takes a connection of the server, and some must remain for other requests.
pub(crate) const STREAMS: Pool = Pool::slots(
    "log, exec, attach and port-forward streams",
    limits::SERVER_CONNECTIONS_MAX - 32,
);
/// Of the process's 64 blocking threads, some must remain for the node's own work.
pub(crate) const THREADS: Pool = Pool {
    what: "blocking threads",
    pod: 32,
    namespace: 32,
    node: 48,
    assured: 1,
};
/// Measurements of volumes. Their threads count in [`THREADS`], of which a namespace's pods need the rest.
pub(crate) const MEASUREMENTS: Pool = Pool {
    what: "measurements of volumes",
    pod: 4,
    namespace: 4,
    node: 8,
    assured: 1,
};
