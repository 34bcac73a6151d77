//! `kube-store compact`, `alarm`, `defragment`, `hash` and `compression`. All work under the NOSPACE alarm.

use clap::Subcommand;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use keelson_proto::etcd::etcdserverpb::downgrade_request::DowngradeAction;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_mvcc::ApiError;
use serde_json::{Value, json};
use tonic::Status;
use tonic::transport::Channel;

use super::Error;
use super::endpoints::{Endpoints, within};
use crate::service::maintenance::COMPRESSION_TARGET;

/// The default `--command-timeout` of the subcommands whose work grows with the store.
const WHOLE_STORE_TIMEOUT: &str = "5m";

/// A maintenance subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Maintenance {
    /// Discards the history before a revision, which frees quota. Watchers that are further behind list again.
    Compact {
        /// The oldest revision to keep. Defaults to the current one.
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        revision: Option<i64>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Lists or clears the cluster's alarms.
    Alarm {
        #[command(subcommand)]
        action: Alarm,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Has each endpoint release compacted records for reuse, and prints its size. Files do not shrink.
    #[command(alias = "defrag")]
    #[command(mut_arg("command_timeout", |flag| flag.default_value(WHOLE_STORE_TIMEOUT)))]
    Defragment(Endpoints),
    /// Prints each endpoint's hash of all keys, to find a member that differs.
    #[command(mut_arg("command_timeout", |flag| flag.default_value(WHOLE_STORE_TIMEOUT)))]
    Hash {
        /// The revision to hash. Defaults to each endpoint's current one.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        revision: i64,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Prints or changes whether all members compress the data they write. 0.2.0 cannot open compressed data.
    Compression {
        /// The new setting. Turn it on only when no member may be rolled back to 0.2.0.
        #[arg(value_parser = ["on", "off"])]
        setting: Option<String>,
        #[command(flatten)]
        endpoints: Endpoints,
    },
}

/// An operation on alarms.
#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// Lists the alarms.
    List,
    /// Clears all alarms and lists them. NOSPACE returns while the data exceeds the quota.
    Disarm,
}

/// Runs a subcommand and returns its output.
pub(crate) async fn run(command: &Maintenance) -> Result<Value, Error> {
    keelson_base::tls::install_provider();
    match command {
        Maintenance::Compact { revision, endpoints } => {
            let attempt =
                async |channel| within(endpoints.command_timeout, compact(channel, *revision)).await;
            endpoints.retry(attempt).await
        }
        Maintenance::Alarm { action, endpoints } => {
            let attempt = async |channel| within(endpoints.command_timeout, alarms(channel, action)).await;
            endpoints.retry(attempt).await
        }
        Maintenance::Compression { setting, endpoints } => {
            let attempt = async |channel| {
                within(
                    endpoints.command_timeout,
                    compression(channel, setting.as_deref()),
                )
                .await
            };
            endpoints.retry(attempt).await
        }
        Maintenance::Defragment(endpoints) => on_each(endpoints, defragment).await,
        Maintenance::Hash { revision, endpoints } => {
            on_each(endpoints, async |channel| hash(channel, *revision).await).await
        }
    }
}

async fn on_each(
    endpoints: &Endpoints,
    operation: impl AsyncFn(Channel) -> Result<Value, Status>,
) -> Result<Value, Error> {
    let mut reports = Vec::new();
    for url in endpoints.targets() {
        let channel = endpoints.connect(&url).await?;
        let mut report = within(endpoints.command_timeout, operation(channel)).await?;
        report["endpoint"] = url.into();
        reports.push(report);
    }
    Ok(reports.into())
}

async fn status(channel: Channel) -> Result<pb::StatusResponse, Status> {
    let status = MaintenanceClient::new(channel)
        .status(pb::StatusRequest {})
        .await?;
    Ok(status.into_inner())
}

async fn compact(channel: Channel, revision: Option<i64>) -> Result<Value, Status> {
    let revision = match revision {
        Some(revision) => revision,
        None => status(channel.clone()).await?.header.unwrap_or_default().revision,
    };
    let request = pb::CompactionRequest {
        revision,
        physical: true,
    };
    match KvClient::new(channel.clone()).compact(request).await {
        Err(error) if error.message() != ApiError::Compacted.text() => return Err(error),
        _ => {}
    }
    let status = status(channel).await?;
    Ok(
        json!({"compacted": revision, "dbSizeInUse": status.db_size_in_use, "dbSizeQuota": status.db_size_quota}),
    )
}

async fn alarms(channel: Channel, action: &Alarm) -> Result<Value, Status> {
    let mut client = MaintenanceClient::new(channel);
    let alarms = client
        .alarm(pb::AlarmRequest::default())
        .await?
        .into_inner()
        .alarms;
    if matches!(action, Alarm::Disarm) {
        for alarm in &alarms {
            let request = pb::AlarmRequest {
                action: AlarmAction::Deactivate as i32,
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            };
            client.alarm(request).await?;
        }
    }
    let render = |alarm: &pb::AlarmMember| {
        json!({"member": format!("{:x}", alarm.member_id),
            "alarm": alarm.alarm().as_str_name()})
    };
    Ok(json!({"alarms": alarms.iter().map(render).collect::<Value>()}))
}

async fn compression(channel: Channel, setting: Option<&str>) -> Result<Value, Status> {
    let (action, version) = match setting {
        Some(setting) => (DowngradeAction::Enable, format!("{COMPRESSION_TARGET}={setting}")),
        None => (DowngradeAction::Validate, COMPRESSION_TARGET.to_owned()),
    };
    let request = pb::DowngradeRequest {
        action: action as i32,
        version,
    };
    match MaintenanceClient::new(channel).downgrade(request).await {
        Ok(response) => Ok(json!({"compression": response.into_inner().version})),
        Err(error) if error.message() == ApiError::WrongDowngradeVersionFormat.text() => Err(
            Status::unimplemented("this member has no compression: it is etcd, or kube-store 0.2.0 or older"),
        ),
        Err(error) => Err(error),
    }
}

async fn defragment(channel: Channel) -> Result<Value, Status> {
    MaintenanceClient::new(channel.clone())
        .defragment(pb::DefragmentRequest {})
        .await?;
    let status = status(channel).await?;
    Ok(json!({"dbSize": status.db_size, "dbSizeInUse": status.db_size_in_use}))
}

async fn hash(channel: Channel, revision: i64) -> Result<Value, Status> {
    let hash = MaintenanceClient::new(channel)
        .hash_kv(pb::HashKvRequest { revision })
        .await?
        .into_inner();
    Ok(json!({"hash": hash.hash, "revision": hash.hash_revision, "compacted": hash.compact_revision}))
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    #[test]
    fn waits_longer_for_work_on_the_whole_store() {
        for (line, expected_s) in [
            ("hash", 300),
            ("defrag", 300),
            ("hash --command-timeout=1s", 1),
            ("alarm list", 5),
        ] {
            let command = Maintenance::augment_subcommands(Command::new("kube-store").no_binary_name(true));
            let matches = command.try_get_matches_from(line.split(' ')).unwrap();
            let (Maintenance::Hash { endpoints, .. }
            | Maintenance::Defragment(endpoints)
            | Maintenance::Alarm { endpoints, .. }) = Maintenance::from_arg_matches(&matches).unwrap()
            else {
                panic!("{line}");
            };
            assert_eq!(endpoints.command_timeout.as_secs(), expected_s, "{line}");
        }
    }
}
