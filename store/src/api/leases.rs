//! Lease operations. Only the leader knows the remaining TTLs.

use keelson_proto::etcd::authpb::permission::Type as Need;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::command::{Op, Response};

use super::{Api, Result};
use crate::member::Input;

impl Api {
    /// Lease.LeaseGrant.
    pub async fn lease_grant(
        &self,
        caller: &Caller,
        mut request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse> {
        self.check_space().await?;
        if request.id == 0 {
            // Positive, and unlike any other member's.
            request.id = i64::from_ne_bytes((self.id() & 0x7fff_ffff_ffff_ffff).to_ne_bytes());
        }
        request.ttl = request.ttl.max(self.options.lease_ttl_s_min);
        match self.propose(caller, Op::LeaseGrant(request)).await? {
            Response::LeaseGrant(mut response) => {
                self.shared.metrics.leases_granted.inc();
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a grant gave {other:?}"),
        }
    }

    /// Lease.LeaseRevoke.
    pub async fn lease_revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse> {
        match self.propose(caller, Op::LeaseRevoke(request)).await? {
            Response::LeaseRevoke(mut response) => {
                self.shared.metrics.leases_revoked.inc();
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a revocation gave {other:?}"),
        }
    }

    /// One keep-alive: the TTL, 0 when there is no such lease.
    pub async fn lease_renew(&self, id: i64) -> Result<i64> {
        self.at_leader(
            |answer| Input::LeaseRenew(id, answer),
            |leader| async move { self.leader.lease_renew(leader, id).await },
        )
        .await
        .map(|ttl| {
            self.shared.metrics.leases_renewed.inc();
            ttl.unwrap_or(0)
        })
    }

    /// Lease.LeaseTimeToLive.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: &pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse> {
        let id = request.id;
        let remaining = self
            .at_leader(
                |answer| Input::LeaseRemaining(id, answer),
                |leader| async move { self.leader.lease_remaining(leader, id).await },
            )
            .await?;
        // All the leader knew when it answered must be known here, as etcd's whole answer is the leader's.
        self.linearize().await?;
        let mut response = pb::LeaseTimeToLiveResponse {
            id,
            ttl: -1,
            ..Default::default()
        };
        let revision = {
            let state = self.shared.state.read();
            if let (Some(lease), Some(left)) = (state.leases().get(id), remaining) {
                response.granted_ttl = lease.ttl_s;
                response.ttl = left;
                if request.keys {
                    state.auth().check_leases(caller, Some(lease), Need::Read)?;
                    response.keys = lease
                        .keys()
                        .map(|key| bytes::Bytes::copy_from_slice(key))
                        .collect();
                }
            }
            state.revision()
        };
        response.header = self.header(revision);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use keelson_store_disk::RealDisk;
    use keelson_store_disk::memory_engine::MemoryEngine;
    use keelson_store_mvcc::Mvcc;
    use keelson_store_mvcc::command::Command;

    use super::*;
    use crate::api::{Leader, Options};
    use crate::keeper;
    use crate::member::Shared;
    use crate::member::open::Layout;
    use crate::run::SledEngines;

    const LEASE: i64 = 7;
    const LEADER: u64 = 2;

    /// A leader that knows of a lease.
    struct Elsewhere;

    #[tonic::async_trait]
    impl Leader for Elsewhere {
        async fn lease_renew(&self, _: u64, _: i64) -> Result<Option<i64>> {
            Ok(Some(60))
        }

        async fn lease_remaining(&self, _: u64, _: i64) -> Result<Option<i64>> {
            Ok(Some(59))
        }

        async fn progress(&self, _: u64) -> Result<Vec<(u64, u64, bool)>> {
            Ok(Vec::new())
        }

        async fn answers(&self, _: u64) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn lagging_member_reports_a_new_lease() {
        let state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        let shared = Arc::new(Shared::new(state, 1, 1, &Default::default()));
        shared.leader.send_replace(LEADER);
        let dir = tempfile::tempdir().unwrap();
        let work = keeper::Work::new(shared.clone(), Arc::new(RealDisk), Layout::new(dir.path())).unwrap();
        let (inputs, received) = mpsc::channel();
        let keeper = keeper::spawn(work, Arc::new(SledEngines), 0, inputs.clone()).unwrap();
        let options = Options::default();
        let api = Api::new(shared.clone(), options, keeper, inputs, Box::new(Elsewhere), 0);
        // The member: it applies what was committed before it lets anybody read.
        std::thread::spawn(move || {
            let Ok(Input::Read(answer)) = received.recv() else {
                panic!("nobody asked what is committed");
            };
            let grant = pb::LeaseGrantRequest { ttl: 60, id: LEASE };
            let command = Command {
                op: Some(Op::LeaseGrant(grant)),
                ..Default::default()
            };
            shared.state.write().apply(1, 1, command).unwrap().unwrap();
            answer.send(Ok(())).unwrap();
        });
        let request = pb::LeaseTimeToLiveRequest {
            id: LEASE,
            ..Default::default()
        };
        let lease = api
            .lease_time_to_live(&Caller::default(), &request)
            .await
            .unwrap();
        assert_eq!((lease.ttl, lease.granted_ttl), (59, 60));
    }
}
