//! The Cluster service: adds, promotes, updates and removes members.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_server::Cluster;
use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::command::{MemberChange, MemberChangeKind, Op, Response as Applied};
use tonic::{Request, Response, Status};

use super::{administrator, check_learner, status, user};
use crate::api::{Api, Result as ApiResult};
use crate::member::genesis::member_id;

/// Part of the leader's log a learner must have to be promoted, in percent.
const LEARNER_READY_PERCENT: u64 = 90;

/// The service: a header's revision is 0, as etcd's, since the key space has no part in this.
#[derive(Clone)]
pub struct ClusterService(pub Arc<Api>);

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        check_learner(&self.0)?;
        let urls = &request.get_ref().peer_ur_ls;
        if !urls.iter().all(|url| is_url(url)) || urls.is_empty() {
            return Err(status(ApiError::MemberBadURLs));
        }
        let caller = administrator(&self.0, &request).await?;
        let request = request.into_inner();
        self.check_change(may_add).await.map_err(status)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let id = member_id(&request.peer_ur_ls, "", &now.as_nanos().to_be_bytes());
        let member = pb::Member {
            id,
            peer_ur_ls: request.peer_ur_ls,
            is_learner: request.is_learner,
            ..Default::default()
        };
        let members = self
            .change(&caller, MemberChangeKind::Add, member.clone())
            .await?;
        Ok(Response::new(pb::MemberAddResponse {
            header: self.0.header(0),
            member: Some(member),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        check_learner(&self.0)?;
        let caller = administrator(&self.0, &request).await?;
        let id = request.get_ref().id;
        let known = self.0.shared.state.read().members().get(id).cloned();
        let member = known.ok_or_else(|| status(ApiError::MemberNotFound))?;
        if !member.is_learner {
            let allowed = self.check_change(|voters| may_remove(voters, id)).await;
            allowed.map_err(status)?;
        }
        let members = self.change(&caller, MemberChangeKind::Remove, member).await?;
        Ok(Response::new(pb::MemberRemoveResponse {
            header: self.0.header(0),
            members,
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        check_learner(&self.0)?;
        let caller = administrator(&self.0, &request).await?;
        let request = request.into_inner();
        if !request.peer_ur_ls.iter().all(|url| is_url(url)) || request.peer_ur_ls.is_empty() {
            // etcd takes any text for a URL here, so it has nothing to say but that there is no such member.
            let is_known = self.0.shared.state.read().members().get(request.id).is_some();
            return Err(status(if is_known {
                ApiError::MemberBadURLs
            } else {
                ApiError::MemberNotFound
            }));
        }
        match self
            .0
            .propose(&caller, Op::MemberUpdate(request))
            .await
            .map_err(status)?
        {
            Applied::Members(_, members) => Ok(Response::new(pb::MemberUpdateResponse {
                header: self.0.header(0),
                members,
            })),
            other => unreachable!("an update of a member gave {other:?}"),
        }
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        user(&self.0, &request).await?;
        if request.get_ref().linearizable {
            self.0.linearize().await.map_err(status)?;
        }
        let members = self.0.shared.state.read().members().list();
        Ok(Response::new(pb::MemberListResponse {
            header: self.0.header(0),
            members,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        check_learner(&self.0)?;
        let caller = administrator(&self.0, &request).await?;
        let id = request.get_ref().id;
        let known = self.0.shared.state.read().members().get(id).cloned();
        let member = known.ok_or_else(|| status(ApiError::MemberNotFound))?;
        if !member.is_learner {
            return Err(status(ApiError::MemberNotLearner));
        }
        self.check_caught_up(id).await.map_err(status)?;
        let members = self.change(&caller, MemberChangeKind::Promote, member).await?;
        self.0.shared.metrics.learner_promotions.inc();
        Ok(Response::new(pb::MemberPromoteResponse {
            header: self.0.header(0),
            members,
        }))
    }
}

impl ClusterService {
    async fn change(
        &self,
        caller: &keelson_store_mvcc::auth::Caller,
        kind: MemberChangeKind,
        member: pb::Member,
    ) -> Result<Vec<pb::Member>, Status> {
        let change = MemberChange {
            kind: kind as i32,
            member: Some(member),
            ..Default::default()
        };
        self.0.change_member(caller, change).await.map_err(status)
    }

    /// Judges a change by the voters as they are now, unless that was switched off.
    async fn check_change(&self, judge: impl FnOnce(&[Voter]) -> ApiResult<()>) -> ApiResult<()> {
        if !self.0.options.strict_reconfig {
            return Ok(());
        }
        let members = self.0.shared.state.read().members().list();
        let voters = members.iter().filter(|member| !member.is_learner);
        let voters = voters.map(|member| async move {
            Voter {
                id: member.id,
                has_started: !member.name.is_empty(),
                answers: self.0.answers(member.id).await,
            }
        });
        let voters = join_all(voters).await;
        judge(&voters).inspect_err(|error| {
            let silent = voters.iter().filter(|voter| !voter.answers);
            let silent: Vec<String> = silent.map(|voter| format!("{:x}", voter.id)).collect();
            tracing::warn!(
                %error,
                silent = silent.join(" "),
                "rejected a membership change that could lose quorum"
            );
        })
    }

    async fn check_caught_up(&self, id: u64) -> ApiResult<()> {
        let progress = self.0.progress().await?;
        let leader = progress.iter().map(|(_, index, _)| *index).max().unwrap_or(0);
        let learner = progress
            .iter()
            .find(|(known, _, _)| *known == id)
            .map_or(0, |(_, index, _)| *index);
        if learner * 100 < leader * LEARNER_READY_PERCENT {
            return Err(ApiError::LearnerNotReady);
        }
        Ok(())
    }
}

/// A voter, as this member sees it.
#[derive(Debug, Clone, Copy)]
struct Voter {
    id: u64,
    /// Whether it has ever served.
    has_started: bool,
    answers: bool,
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// A member may be added when those that answer are a majority even if it never starts. For the second one that cannot be:
/// it is added before it starts.
fn may_add(voters: &[Voter]) -> ApiResult<()> {
    let answering = voters.iter().filter(|voter| voter.answers).count();
    if voters.len() > 1 && answering < majority(voters.len() + 1) {
        return Err(ApiError::Unhealthy);
    }
    Ok(())
}

/// A voter may go when those left are a majority of themselves.
fn may_remove(voters: &[Voter], id: u64) -> ApiResult<()> {
    let left = || voters.iter().filter(|voter| voter.id != id);
    let majority = majority(left().count());
    if left().filter(|voter| voter.has_started).count() < majority {
        return Err(ApiError::MemberNotEnoughStarted);
    }
    if left().filter(|voter| voter.answers).count() < majority {
        return Err(ApiError::Unhealthy);
    }
    Ok(())
}

/// Whether a peer URL is `http(s)://host:port`.
pub fn is_url(url: &str) -> bool {
    let Ok(uri) = url.parse::<http::Uri>() else {
        return false;
    };
    let scheme = matches!(uri.scheme_str(), Some("http" | "https" | "unix" | "unixs"));
    let bare = uri.path_and_query().is_none_or(|path| path.as_str() == "/");
    scheme && bare && uri.host().is_some_and(|host| !host.is_empty()) && uri.port_u16().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters by a letter each: one that answers, one that is silent, one that was never started.
    fn voters(letters: &str) -> Vec<Voter> {
        let voters = letters.chars().zip(1..);
        let voters = voters.map(|(letter, id)| Voter {
            id,
            has_started: letter != 'n',
            answers: letter == 'a',
        });
        voters.collect()
    }

    #[test]
    fn adding_a_member_must_keep_quorum() {
        for (letters, expect) in [
            ("a", Ok(())),
            ("aa", Ok(())),
            ("an", Err(ApiError::Unhealthy)),
            ("aaa", Ok(())),
            ("aas", Err(ApiError::Unhealthy)),
            ("aaas", Ok(())),
            ("aaaas", Ok(())),
            ("aaass", Err(ApiError::Unhealthy)),
        ] {
            assert_eq!(may_add(&voters(letters)), expect, "{letters}");
        }
    }

    #[test]
    fn removing_a_voter_must_keep_quorum() {
        // The first one is to go.
        for (letters, expect) in [
            ("a", Err(ApiError::MemberNotEnoughStarted)),
            ("aa", Ok(())),
            ("sa", Ok(())),
            ("aaa", Ok(())),
            ("saa", Ok(())),
            ("aas", Err(ApiError::Unhealthy)),
            ("aan", Err(ApiError::MemberNotEnoughStarted)),
            ("aaas", Ok(())),
            ("aaass", Err(ApiError::Unhealthy)),
            ("saaas", Ok(())),
        ] {
            assert_eq!(may_remove(&voters(letters), 1), expect, "{letters}");
        }
    }

    #[test]
    fn peer_urls_need_scheme_host_and_port() {
        for (url, expect) in [
            ("http://10.0.0.1:2380", true),
            ("https://[::1]:2380", true),
            ("http://10.0.0.1", false),
            ("10.0.0.1:2380", false),
            ("ftp://10.0.0.1:2380", false),
            ("http://10.0.0.1:2380/path", false),
        ] {
            assert_eq!(is_url(url), expect, "{url}");
        }
    }
}
