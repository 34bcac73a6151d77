//! Decides from the other API servers' records in the store which minor version may be served.
//!
//! An identity Lease outlives a restart by an hour, so it also shows a server that is down. A master lease lasts seconds, and
//! shows a running server that shares its host name with another. A server that returns to an older release replaces its
//! Lease's holder, which voids what the newer one stated there.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_base::version::FIRST_MINOR;
use keelson_machinery::{GroupResource, Value, meta, time};

use super::additions::first_minor_of_version;

pub(crate) const LEASES: GroupResource = GroupResource::new("coordination.k8s.io", "leases");
pub(crate) const API_SERVICES: GroupResource = GroupResource::new("apiregistration.k8s.io", "apiservices");
pub(crate) const NAMESPACE: &str = "kube-system";
/// On an identity Lease: the version that its holder serves.
pub(crate) const SERVED_VERSION: &str = "keelson.io/served-version";
/// On an identity Lease: the older servers that its holder waits for, separated by commas.
pub(crate) const WAITING_FOR: &str = "keelson.io/waiting-for";
/// On a master lease: its server's own version.
pub(crate) const OWN_VERSION: &str = "keelson.io/version";

/// `leaseDurationSeconds` of an identity Lease, as upstream.
pub(crate) const LEASE_DURATION_S: i64 = 3_600;
/// After an outage of the whole cluster every Lease has expired. Their servers get this long to return.
const RETURN_S: i64 = 300;
/// Servers that are named in the log, the metrics and the Lease.
const AWAITED_MAX: usize = 16;

/// A minor version as it is written in these records.
pub(crate) fn version(minor: u32) -> String {
    format!("v1.{minor}")
}

fn parse_version(text: &str) -> Option<u32> {
    text.strip_prefix("v1.")?.parse().ok()
}

/// An API server, as its identity Lease shows it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) host: String,
    minor: u32,
    pub(crate) served: u32,
    /// Unix seconds, by its own clock.
    pub(crate) renewed_s: i64,
    /// How long this server has seen the Lease without a renewal.
    pub(crate) silent_s: i64,
}

impl Peer {
    /// `None` for any other Lease.
    pub(crate) fn of(lease: &Value) -> Option<Self> {
        if meta::label(lease, "apiserver.kubernetes.io/identity") != Some("kube-apiserver") {
            return None;
        }
        let text = |field: &str| lease["spec"][field].as_str().unwrap_or_default();
        let minor = text("holderIdentity").rsplit('_').next().and_then(parse_version);
        let served = meta::annotation(lease, SERVED_VERSION).and_then(parse_version);
        let host = meta::label(lease, "kubernetes.io/hostname").unwrap_or(meta::name(lease));
        Some(Self {
            host: host.to_owned(),
            minor: minor.unwrap_or(FIRST_MINOR),
            served: minor.and(served).unwrap_or(FIRST_MINOR),
            renewed_s: time::parse(text("renewTime")).map_or(0, |at| at.as_second()),
            silent_s: 0,
        })
    }

    /// The first condition does not depend on the peer's clock.
    fn is_gone(&self, now_s: i64) -> bool {
        let has_expired = self.renewed_s + LEASE_DURATION_S < now_s;
        self.silent_s >= LEASE_DURATION_S || has_expired && self.silent_s >= RETURN_S
    }
}

/// The latest server of each host. Releases before 0.5.0 name their Lease differently, so a host can have two.
pub(crate) fn peers(leases: &[Arc<Value>]) -> Vec<Peer> {
    let mut all: Vec<Peer> = leases.iter().filter_map(|lease| Peer::of(lease)).collect();
    all.sort_by_key(|peer| peer.renewed_s);
    let latest = BTreeMap::from_iter(all.into_iter().map(|peer| (peer.host.clone(), peer)));
    latest.into_values().collect()
}

/// The minor version of the server that wrote a master lease.
pub(crate) fn minor_of_master_lease(value: &[u8]) -> u32 {
    let lease: Value = serde_json::from_slice(value).unwrap_or_default();
    let minor = meta::annotation(&lease, OWN_VERSION).and_then(parse_version);
    minor.unwrap_or(FIRST_MINOR)
}

/// The newest minor version that any server has begun to serve. Upstream's shows in the groups that it registers at start.
pub(crate) fn reached(peers: &[Peer], api_services: &[Arc<Value>]) -> u32 {
    let registered = api_services.iter().filter_map(|service| {
        meta::label(service, "kube-aggregator.kubernetes.io/automanaged").filter(|by| *by == "onstart")?;
        first_minor_of_version(
            service["spec"]["group"].as_str()?,
            service["spec"]["version"].as_str()?,
        )
    });
    let stated = peers.iter().map(|peer| peer.served);
    stated.chain(registered).fold(FIRST_MINOR, u32::max)
}

/// What one server knows.
pub(crate) struct Observed<'a> {
    pub(crate) own_host: &'a str,
    pub(crate) own_minor: u32,
    /// What is served already, here or elsewhere.
    pub(crate) reached: u32,
    pub(crate) peers: &'a [Peer],
    /// The address and minor version of each other server that holds a master lease.
    pub(crate) running: &'a [(String, u32)],
    pub(crate) now_s: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The minor version to serve.
    pub(crate) minor: u32,
    /// The older servers, by host name, or by address if no identity Lease shows one.
    pub(crate) awaited: Vec<String>,
}

/// Serves the oldest server's minor version, but never less than has been reached.
pub(crate) fn plan(observed: &Observed<'_>) -> Plan {
    let own = observed.own_minor;
    let present = observed.peers.iter();
    let present = present.filter(|peer| peer.host != observed.own_host && !peer.is_gone(observed.now_s));
    let by_host: Vec<_> = present.map(|peer| (peer.host.clone(), peer.minor)).collect();
    let lists = [&by_host[..], observed.running];
    let oldest = lists
        .into_iter()
        .flatten()
        .map(|(_, minor)| *minor)
        .fold(own, u32::min);
    let minor = oldest.max(observed.reached).min(own);
    let older = |servers: &[(String, u32)]| -> Vec<String> {
        let older = servers.iter().filter(|(_, theirs)| minor < own && *theirs < own);
        older.take(AWAITED_MAX).map(|(name, _)| name.clone()).collect()
    };
    let awaited = lists.into_iter().map(older).find(|names| !names.is_empty());
    Plan {
        minor,
        awaited: awaited.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    const NOW_S: i64 = 1_800_000_000;
    const OLD: &str = "apiserver-a_id";
    const NEW: &str = "apiserver-a_id_v1.37";

    fn lease(host: &str, holder: &str, served: &str, age_s: i64) -> Arc<Value> {
        let labels =
            json!({"apiserver.kubernetes.io/identity": "kube-apiserver", "kubernetes.io/hostname": host});
        let renewed = time::format_micro(Timestamp::from_second(NOW_S - age_s).unwrap());
        Arc::new(json!({
            "metadata": {"labels": labels, "annotations": {SERVED_VERSION: served}},
            "spec": {"holderIdentity": holder, "renewTime": renewed},
        }))
    }

    /// The plan of a 1.37 server on the host `a`, as `MINOR AWAITED`.
    fn decide(leases: &[Arc<Value>], silent_s: i64, running: &[(String, u32)]) -> String {
        let mut peers = peers(leases);
        peers.iter_mut().for_each(|peer| peer.silent_s = silent_s);
        let plan = plan(&Observed {
            own_host: "a",
            own_minor: 37,
            reached: reached(&peers, &[]),
            peers: &peers,
            running,
            now_s: NOW_S,
        });
        format!("{} {}", plan.minor, plan.awaited.join(","))
            .trim_end()
            .to_owned()
    }

    #[test]
    fn a_single_server_waits_for_nobody() {
        assert_eq!(decide(&[], 0, &[]), "37");
        assert_eq!(decide(&[lease("a", OLD, "", 5)], 0, &[]), "37");
        assert_eq!(
            decide(&[Arc::new(json!({"metadata": {"name": "leader"}}))], 0, &[]),
            "37"
        );
    }

    #[test]
    fn waits_until_every_host_has_a_new_server() {
        let (b, c) = (lease("b", OLD, "", 5), lease("c", OLD, "", 50));
        assert_eq!(decide(&[b, c.clone()], 0, &[]), "36 b,c");
        let b = lease("b", NEW, "v1.36", 5);
        assert_eq!(decide(&[b.clone(), c], 0, &[]), "36 c");
        assert_eq!(decide(&[b, lease("c", NEW, "v1.36", 0)], 0, &[]), "37");
    }

    #[test]
    fn waits_for_a_server_that_is_down_but_not_for_one_that_is_gone() {
        for (age_s, silent_s, expected) in [
            (1_800, 1_800, "36 b"),
            (3_601, RETURN_S, "37"),
            // The whole cluster was off.
            (86_400, RETURN_S - 1, "36 b"),
            // Its clock was ahead.
            (-86_400, LEASE_DURATION_S - 1, "36 b"),
            (-86_400, LEASE_DURATION_S, "37"),
        ] {
            assert_eq!(
                decide(&[lease("b", OLD, "", age_s)], silent_s, &[]),
                expected,
                "{age_s}"
            );
        }
    }

    #[test]
    fn only_the_latest_lease_of_a_host_counts() {
        let adopted = [lease("b", NEW, "v1.36", 5), lease("b", OLD, "", 60)];
        assert_eq!(decide(&adopted, 0, &[]), "37");
        let returned = [lease("b", NEW, "v1.37", 60), lease("b", OLD, "", 5)];
        assert_eq!(decide(&returned, 0, &[]), "36 b");
    }

    #[test]
    fn keeps_serving_until_every_server_is_rolled_back() {
        let rolled_back = |host| lease(host, OLD, "v1.37", 5);
        for host in ["a", "c"] {
            assert_eq!(
                decide(&[rolled_back("b"), lease(host, NEW, "v1.37", 5)], 0, &[]),
                "37"
            );
        }
        assert_eq!(decide(&[rolled_back("a"), rolled_back("b")], 0, &[]), "36 b");
        assert_eq!(decide(&[lease("b", "x_v1.38", "v1.38", 5)], 0, &[]), "37");
    }

    #[test]
    fn a_master_lease_shows_an_older_server_on_the_same_host() {
        let running = |value: &[u8]| [("10.0.0.2".to_owned(), minor_of_master_lease(value))];
        for old in [&br#"{"metadata":{"creationTimestamp":null}}"#[..], b"k8s\0"] {
            assert_eq!(decide(&[], 0, &running(old)), "36 10.0.0.2");
        }
        let new = json!({"metadata": {"annotations": {OWN_VERSION: "v1.37"}}}).to_string();
        assert_eq!(decide(&[], 0, &running(new.as_bytes())), "37");
    }

    #[test]
    fn a_registered_group_shows_what_upstream_serves() {
        let service = |group: &str, by: &str| {
            let labels = json!({"kube-aggregator.kubernetes.io/automanaged": by});
            [Arc::new(
                json!({"metadata": {"labels": labels}, "spec": {"group": group, "version": "v1"}}),
            )]
        };
        assert_eq!(reached(&[], &service("storagemigration.k8s.io", "onstart")), 37);
        assert_eq!(reached(&[], &service("storagemigration.k8s.io", "true")), 36);
        assert_eq!(reached(&[], &service("certificates.k8s.io", "onstart")), 36);
    }
}
