//! `kube-store member`. Every action is idempotent, so an interrupted caller can repeat it.

use std::collections::BTreeSet;

use clap::Subcommand;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use serde_json::{Value, json};
use tonic::Status;
use tonic::transport::Channel;

use super::Error;
use super::endpoints::{Endpoints, within};

/// A membership operation.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Lists the members.
    List {
        /// Reads the endpoint's local view, which needs no quorum.
        #[arg(long)]
        serializable: bool,
    },
    /// Adds a member, unless one with these peer URLs exists.
    Add {
        /// Name of the new member, used in the printed initialCluster.
        #[arg(value_name = "NAME")]
        member: String,
        /// Comma-separated peer URLs of the new member.
        #[arg(long, required = true, value_delimiter = ',')]
        peer_urls: Vec<String>,
        /// Adds a non-voting member, which does not affect quorum until it is promoted.
        #[arg(long)]
        learner: bool,
    },
    /// Makes a learner a voter once it has caught up.
    Promote {
        /// Member ID in hexadecimal.
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Removes a member if it exists.
    Remove {
        /// Member ID in hexadecimal.
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Changes a member's peer URLs.
    Update {
        /// Member ID in hexadecimal.
        #[arg(value_parser = parse_id)]
        id: u64,
        /// Comma-separated peer URLs.
        #[arg(long, required = true, value_delimiter = ',')]
        peer_urls: Vec<String>,
    },
}

fn parse_id(text: &str) -> Result<u64, std::num::ParseIntError> {
    u64::from_str_radix(text, 16)
}

pub async fn run(action: &Action, endpoints: &Endpoints) -> Result<Value, Error> {
    let attempt = async |channel| within(endpoints.command_timeout, execute(action, channel)).await;
    let members = endpoints.retry(attempt).await?;
    let mut output = json!({"members": members.iter().map(render).collect::<Value>()});
    if let Action::Add {
        member: name,
        peer_urls,
        ..
    } = action
    {
        let mut pairs = Vec::new();
        for member in &members {
            let name = if has_urls(member, peer_urls) {
                output["member"] = render(member);
                name.clone()
            } else if member.name.is_empty() {
                format!("{:x}", member.id)
            } else {
                member.name.clone()
            };
            pairs.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
        }
        output["initialCluster"] = pairs.join(",").into();
    }
    Ok(output)
}

/// Returns the members after the action.
async fn execute(action: &Action, channel: Channel) -> Result<Vec<pb::Member>, Status> {
    let mut client = ClusterClient::new(channel);
    let linearizable = !matches!(action, Action::List { serializable: true });
    let members = client
        .member_list(pb::MemberListRequest { linearizable })
        .await?
        .into_inner()
        .members;
    let find = |id: u64| members.iter().find(|member| member.id == id);
    Ok(match action {
        Action::Add {
            peer_urls, learner, ..
        } if !members.iter().any(|member| has_urls(member, peer_urls)) => {
            let request = pb::MemberAddRequest {
                peer_ur_ls: peer_urls.clone(),
                is_learner: *learner,
            };
            client.member_add(request).await?.into_inner().members
        }
        &Action::Promote { id } if find(id).is_none_or(|member| member.is_learner) => {
            let request = pb::MemberPromoteRequest { id };
            client.member_promote(request).await?.into_inner().members
        }
        &Action::Remove { id } if find(id).is_some() => {
            let request = pb::MemberRemoveRequest { id };
            client.member_remove(request).await?.into_inner().members
        }
        Action::Update { id, peer_urls } if !find(*id).is_some_and(|member| has_urls(member, peer_urls)) => {
            let request = pb::MemberUpdateRequest {
                id: *id,
                peer_ur_ls: peer_urls.clone(),
            };
            client.member_update(request).await?.into_inner().members
        }
        _ => members,
    })
}

fn has_urls(member: &pb::Member, urls: &[String]) -> bool {
    BTreeSet::from_iter(&member.peer_ur_ls) == BTreeSet::from_iter(urls)
}

fn render(member: &pb::Member) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls,
        "isLearner": member.is_learner,
    })
}
