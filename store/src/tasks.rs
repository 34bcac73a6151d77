//! Background tasks: publishing member attributes, auto-compaction, disk space, the progress record, token expiry
//! and corruption checks.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::Disk;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::command::{ClusterVersion, MemberAttributes, Op};
use keelson_store_mvcc::compression::Compression;

use crate::api::Api;
use crate::config::{Compaction, Config};
use crate::corruption;
use crate::limits::DISK_RESERVE_BYTES;
use crate::member::open::Layout;
use crate::member::progress::Progress;
use crate::member::pulse::Watchdog;
use crate::peer::Peers;
use crate::service::maintenance::CLUSTER_VERSION;

/// How often free space and the quota are looked at.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// How often revision-based compaction looks (etcd's).
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// Samples periodic compaction keeps of its retention time (etcd's).
const PERIODIC_SAMPLES: u32 = 10;
/// How often it is looked whether the member's thread answers.
const PULSE_INTERVAL: Duration = Duration::from_secs(1);

/// The least time between two writes of the progress record.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(10);

/// Starts all of them; they end with the runtime.
pub fn start(api: &Arc<Api>, config: &Config, layout: &Layout, disk: Arc<dyn Disk>, peers: Peers) {
    let attributes = MemberAttributes {
        id: api.shared.member_id,
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
    };
    tokio::spawn(introduce_self(api.clone(), attributes));
    tokio::spawn(watch_pulse(api.clone()));
    tokio::spawn(record_progress(api.clone(), disk.clone(), Progress::path(layout)));
    tokio::spawn(watch_space(api.clone(), disk, layout.clone()));
    tokio::spawn(expire_tokens(api.clone()));
    tokio::spawn(stop_compression_for_outdated_peers(api.clone(), peers.clone()));
    if let Some(interval) = config.compare_interval {
        tokio::spawn(corruption::watch(api.clone(), peers, interval));
    }
    match config.compaction {
        Compaction::Off => {}
        Compaction::Periodic(retention) => {
            tokio::spawn(compact_periodically(api.clone(), retention));
        }
        Compaction::Revision(count) => {
            tokio::spawn(compact_by_revision(api.clone(), count));
        }
    }
}

/// Publishes name and client URLs when they differ from what the cluster knows, and the cluster's version.
async fn introduce_self(api: Arc<Api>, attributes: MemberAttributes) {
    loop {
        let known = {
            let state = api.shared.state.read();
            let member = state.members().get(attributes.id);
            member.is_some_and(|member| {
                member.name == attributes.name && member.client_ur_ls == attributes.client_urls
            })
        };
        if known {
            break;
        }
        if api
            .command(&Caller::default(), Op::MemberAttributes(attributes.clone()))
            .await
            .is_err()
        {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
    if api.shared.state.read().members().version().is_empty() {
        let version = ClusterVersion {
            version: CLUSTER_VERSION.to_owned(),
        };
        // Whoever comes first sets it; the others find it set.
        let _ = api.command(&Caller::default(), Op::ClusterVersion(version)).await;
    }
}

/// A member of 0.2.0 that joins would otherwise start to compress during its upgrade, and could not be rolled back.
async fn stop_compression_for_outdated_peers(api: Arc<Api>, peers: Peers) {
    loop {
        peers.outdated_peer().await;
        tracing::warn!(
            "turning compression off because a member cannot read it: upgrade that member, then run \
             `kube-store compression on`"
        );
        // The next ping repeats a failed attempt.
        let _ = api.set_compression(Compression::Off, CLUSTER_VERSION).await;
    }
}

/// Tells whoever waits for the member's thread when that waits for its disk longer than a request may take.
async fn watch_pulse(api: Arc<Api>) {
    let looks = api.options.request_timeout().as_secs() / PULSE_INTERVAL.as_secs();
    let looks = u32::try_from(looks).unwrap_or(u32::MAX);
    let mut watchdog = Watchdog::default();
    loop {
        tokio::time::sleep(PULSE_INTERVAL).await;
        api.shared.look_after(&mut watchdog, looks);
    }
}

/// Follows the applied index with the progress record.
async fn record_progress(api: Arc<Api>, disk: Arc<dyn Disk>, path: PathBuf) {
    let mut applied = api.shared.applied.subscribe();
    let mut failing = false;
    loop {
        let (progress, disk, path) = (Progress::of(&api.shared), disk.clone(), path.clone());
        let written = tokio::task::spawn_blocking(move || progress.write(disk.as_ref(), &path)).await;
        let error = written.ok().and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|_| !failing) {
            tracing::warn!(%error, "cannot write the progress record");
        }
        failing = error.is_some();
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// What is free where least is: log, state and snapshots may be on disks of their own, and a member needs room for each.
fn least_free(disk: &dyn Disk, layout: &Layout) -> Option<u64> {
    let dirs = [&layout.wal, &layout.state, &layout.snap];
    dirs.iter().filter_map(|dir| disk.free_bytes(dir).ok()).min()
}

/// Refuses writes before a disk is full, and clears NOSPACE alarms once there is room below the quota.
async fn watch_space(api: Arc<Api>, disk: Arc<dyn Disk>, layout: Layout) {
    let mut interval = tokio::time::interval(SPACE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        if let Some(free) = least_free(disk.as_ref(), &layout) {
            api.shared.set_disk_free(free);
            let full = free < DISK_RESERVE_BYTES;
            if api.shared.set_disk_low(full) != full {
                tracing::warn!(
                    free,
                    "the disk is {}",
                    if full {
                        "full: writes are refused"
                    } else {
                        "usable again"
                    }
                );
            }
        }
        clear_space_alarms(&api).await;
    }
}

/// Clears this member's alarm. The leader also clears those of members that cannot: removed or unreachable ones.
async fn clear_space_alarms(api: &Api) {
    let (alarms, used) = {
        let state = api.shared.state.read();
        (
            state.alarms().list(pb::AlarmType::Nospace as i32),
            state.bytes_in_use(),
        )
    };
    let quota = api.options.quota_bytes;
    // A little below, so that it does not flap.
    if quota != 0 && used >= quota / 100 * 95 {
        return;
    }
    for pb::AlarmMember { member_id, alarm } in alarms {
        let (is_removed, is_member) = {
            let state = api.shared.state.read();
            (
                state.members().is_removed(member_id),
                state.members().get(member_id).is_some(),
            )
        };
        let clears = member_id == api.shared.member_id
            || api.shared.status().leading && (is_removed || is_member && !api.answers(member_id).await);
        if clears {
            let disarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Deactivate as i32,
                member_id,
                alarm,
            };
            let _ = api.propose(&Caller::default(), Op::Alarm(disarm)).await;
        }
    }
}

/// Drops tokens that have ended. They are refused at their end in any case: this frees what they take.
async fn expire_tokens(api: Arc<Api>) {
    loop {
        tokio::time::sleep(api.tokens.ttl().max(SPACE_INTERVAL)).await;
        let ended = {
            let state = api.shared.state.read();
            api.tokens.ended(state.auth().tokens(), Instant::now())
        };
        if !ended.is_empty() {
            let mut state = api.shared.state.write();
            for token in ended {
                state.auth_mut().expire_token(&token);
            }
        }
    }
}

async fn compact_to(api: &Api, revision: i64) {
    let compacted = api.shared.state.read().compacted();
    if revision <= compacted || !api.shared.status().leading {
        return;
    }
    let request = pb::CompactionRequest {
        revision,
        physical: false,
    };
    match api.compact(&Caller::default(), request).await {
        Ok(_) => tracing::info!(revision, "compacted automatically"),
        Err(error) => tracing::warn!(revision, %error, "automatic compaction failed"),
    }
}

/// Keeps what is younger than `retention`, looking ten times per retention and at least hourly.
async fn compact_periodically(api: Arc<Api>, retention: Duration) {
    let interval = retention.min(Duration::from_secs(3600)) / PERIODIC_SAMPLES;
    let needed = usize::try_from(retention.as_nanos() / interval.as_nanos().max(1)).unwrap_or(usize::MAX);
    let mut samples: VecDeque<i64> = VecDeque::new();
    loop {
        samples.push_back(api.shared.state.read().revision());
        if samples.len() > needed
            && let Some(oldest) = samples.pop_front()
        {
            compact_to(&api, oldest).await;
        }
        tokio::time::sleep(interval).await;
    }
}

async fn compact_by_revision(api: Arc<Api>, keep: i64) {
    loop {
        tokio::time::sleep(REVISION_INTERVAL).await;
        let revision = api.shared.state.read().revision() - keep;
        compact_to(&api, revision).await;
    }
}
