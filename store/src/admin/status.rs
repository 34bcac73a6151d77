//! `kube-store status`. An unreachable or unhealthy member is part of the report, not a failure of the command.

use futures::future::join_all;
use keelson_base::error::chain;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::{Value, json};

use super::Error;
use super::endpoints::{Endpoints, within};

pub async fn run(endpoints: &Endpoints) -> Value {
    let urls = endpoints.targets();
    let reports = urls.iter().map(async |url| {
        let report = fetch(endpoints, url).await;
        report.unwrap_or_else(|error| json!({"endpoint": url, "healthy": false, "errors": [chain(&error)]}))
    });
    join_all(reports).await.into()
}

async fn fetch(endpoints: &Endpoints, url: &str) -> Result<Value, Error> {
    let mut client = MaintenanceClient::new(endpoints.connect(url).await?);
    let request = client.status(pb::StatusRequest {});
    let status = within(endpoints.command_timeout, request).await?.into_inner();
    let header = status.header.unwrap_or_default();
    // Members report alarms as `memberID:N alarm:NAME`, also without quorum.
    let alarms = status
        .errors
        .iter()
        .filter_map(|error| Some(error.split_once("alarm:")?.1.trim()));
    Ok(json!({
        "endpoint": url,
        "healthy": status.leader != 0 && status.errors.is_empty(),
        "hasQuorum": status.leader != 0,
        "clusterId": format!("{:x}", header.cluster_id),
        "id": format!("{:x}", header.member_id),
        "leader": format!("{:x}", status.leader),
        "isLeader": status.leader == header.member_id,
        "isLearner": status.is_learner,
        "version": status.version,
        "revision": header.revision,
        "dbSize": status.db_size,
        "dbSizeInUse": status.db_size_in_use,
        "dbSizeQuota": status.db_size_quota,
        "alarms": std::collections::BTreeSet::from_iter(alarms),
        "diskFull": status.errors.iter().any(|error| error.starts_with("the disk is full")),
        "raftTerm": status.raft_term,
        "raftIndex": status.raft_index,
        "errors": status.errors,
    }))
}
