//! The `--leader-elect*` flags of the controller managers.

use std::time::Duration;

use anyhow::ensure;
use clap::{ArgAction, Args};
use keelson_client::election;
use keelson_machinery::time::parse_std_duration;

/// Leader election.
#[derive(Args, Clone, Debug)]
pub struct LeaderFlags {
    /// Run controllers only while holding the leader lease.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = true)]
    leader_elect: bool,
    /// Time after which another replica may take over a lease that was not renewed.
    #[arg(long, value_parser = parse_std_duration, default_value = "15s")]
    leader_elect_lease_duration: Duration,
    /// Time after which a leader that cannot renew its lease stops leading.
    #[arg(long, value_parser = parse_std_duration, default_value = "10s")]
    leader_elect_renew_deadline: Duration,
    /// Interval between attempts to acquire or renew the lease.
    #[arg(long, value_parser = parse_std_duration, default_value = "2s")]
    leader_elect_retry_period: Duration,
    /// Lock type; must be "leases".
    #[arg(long, default_value = "leases")]
    leader_elect_resource_lock: String,
    /// Name of the lease. Defaults to the name of the program.
    #[arg(long)]
    leader_elect_resource_name: Option<String>,
    /// Namespace of the lease.
    #[arg(long, default_value = "kube-system")]
    leader_elect_resource_namespace: String,
}

impl LeaderFlags {
    /// The election's settings, or `None` with `--leader-elect=false`.
    ///
    /// # Errors
    /// The lock type is unknown or the durations are out of order.
    pub fn config(&self, program: &str) -> anyhow::Result<Option<election::Config>> {
        if !self.leader_elect {
            return Ok(None);
        }
        let name = self.leader_elect_resource_name.as_deref().unwrap_or(program);
        let config = election::Config {
            lease_duration: self.leader_elect_lease_duration,
            renew_deadline: self.leader_elect_renew_deadline,
            retry_period: self.leader_elect_retry_period,
            ..election::Config::new(&self.leader_elect_resource_namespace, name)
        };
        ensure!(
            self.leader_elect_resource_lock == "leases",
            "--leader-elect-resource-lock must be \"leases\""
        );
        ensure!(
            config.lease_duration > config.renew_deadline,
            "--leader-elect-lease-duration must be longer than --leader-elect-renew-deadline"
        );
        ensure!(
            config.renew_deadline > config.retry_period,
            "--leader-elect-renew-deadline must be longer than --leader-elect-retry-period"
        );
        Ok(Some(config))
    }
}
