//! Keeps pods and other hosts away from listeners on 127.0.0.0/8.
//!
//! The kernel drops such packets unless `route_localnet` is set, as CNI plugins do for host ports (CVE-2020-8558). IPv6 has
//! no such setting. Any number of programs can run the guard at once: each writes the same rules, and only at its start
//! and when they are gone.

use std::convert::Infallible;
use std::time::Duration;

use crate::Error;
use crate::monitor::Monitor;
use crate::nft::{self, Family, Sentinel};

const TABLE: &str = "kube-firewall";
const RULE: &str = "ip daddr 127.0.0.0/8 iif != \"lo\" ct state != { established, related } \
    ct status & dnat == 0 counter drop";
/// `ct status` does not match packets without a conntrack entry.
const RULE_UNTRACKED: &str =
    "ip daddr 127.0.0.0/8 iif != \"lo\" ct state { invalid, untracked } counter drop";
const RETRY: Duration = Duration::from_secs(5);

/// Installs the rules, and restores them whenever the table is deleted or flushed. They stay when the future is dropped.
pub async fn guard() -> Infallible {
    let mut last_error = String::new();
    loop {
        let Err(error) = keep_installed().await;
        let error = error.to_string();
        if error != last_error {
            tracing::warn!("cannot protect the loopback addresses from pods; retrying: {error}");
            last_error = error;
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn keep_installed() -> Result<Infallible, Error> {
    let monitor = Monitor::nftables()?;
    let mut sentinel = Sentinel::new(Family::Ip, TABLE, "input");
    loop {
        nft::apply(&format!(
            "{}table ip {TABLE} {{\n\
             \tcomment \"drops packets to loopback addresses from pods and other hosts\"\n\
             \tchain input {{\n\
             \t\ttype filter hook input priority filter; policy accept;\n\
             \t\t{RULE}\n\t\t{RULE_UNTRACKED}\n\
             \t}}\n}}\n",
            deletion()
        ))
        .await?;
        while sentinel.record()? {
            monitor.changed().await;
        }
    }
}

/// Removes the rules. A guard that still runs restores them.
pub async fn remove() -> Result<(), Error> {
    nft::apply(&deletion()).await
}

fn deletion() -> String {
    format!("table ip {TABLE}\ndelete table ip {TABLE}\n")
}
