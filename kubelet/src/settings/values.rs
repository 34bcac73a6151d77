//! Small value types of the validated settings.

use keelson_proto::cri::v1::DnsConfig;
use std::time::Duration;

/// The manager of cgroups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Driver {
    #[default]
    Cgroupfs,
    Systemd,
}

/// `imageGCHighThresholdPercent` and `imageGCLowThresholdPercent`; a high mark of 100 is never reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    pub high_percent: u64,
    pub low_percent: u64,
}

/// `imageMinimumGCAge` and `imageMaximumGCAge`: how long an image stays after its last use.
#[derive(Clone, Copy, Debug)]
pub struct Ages {
    pub min: Duration,
    pub max: Option<Duration>,
}

/// `imagePullCredentialsVerificationPolicy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullVerification {
    NeverVerify,
    /// Images that the kubelet did not pull are exempt.
    ExemptPreloaded,
    /// Only preloaded images of these repositories are exempt. A pattern may end in `/*`.
    ExemptListed(Vec<String>),
}

/// The configuration's kernel and memory settings.
#[derive(Clone, Debug)]
pub struct KernelConfig {
    pub protect_defaults: bool,
    pub fail_swap_on: bool,
    pub limited_swap: bool,
    pub single_process_oom_kill: bool,
    pub oom_score_adj: i32,
}

/// First delay and cap, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub initial_s: i64,
    pub max_s: i64,
}

/// Bounds of container restarts and image pulls.
pub const DEFAULT_BACKOFF: Bounds = Bounds {
    initial_s: 10,
    max_s: 300,
};

/// The node's DNS settings.
#[derive(Clone, Debug, Default)]
pub struct ClusterDns {
    pub servers: Vec<String>,
    pub domain: String,
    /// The node's own resolv.conf, parsed.
    pub host: DnsConfig,
}
