//! Members with a full disk, alone and in a cluster: requests get an immediate response, and no lease expires because
//! it could not be renewed.

use std::collections::VecDeque;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::command::{Command, Op, Response};
use keelson_store_raft::Message;
use keelson_store_sim::chance::Chance;
use keelson_store_sim::host::{ELECTION_TICKS, Host, TICK_MS};
use kube_store::member::Input;
use tokio::sync::oneshot;

const STEP_MS: u64 = 10;
const LEASE: i64 = 7;
const TTL_S: i64 = 5;
/// Longer than a lease lives without a word.
const FULL_MS: u64 = 4 * 1_000 * TTL_S.unsigned_abs();

type Reply<T> = oneshot::Receiver<Result<T, ApiError>>;

/// Members whose messages arrive at once. Only the first one's clock goes, so that it leads and nobody takes over.
struct Members {
    hosts: Vec<Host>,
    now: u64,
    next_id: u64,
}

impl Members {
    fn new(count: u64) -> Result<Self, String> {
        let member = |id| pb::Member {
            id,
            ..Default::default()
        };
        let members: Vec<pb::Member> = (1..=count).map(member).collect();
        let mut chance = Chance::new(1);
        let hosts = members.iter().map(|member| {
            let mut host = Host::new(member.id, &members, &[], &mut chance, false)?;
            host.start(0, 1)?;
            Ok(host)
        });
        let mut members = Self {
            hosts: hosts.collect::<Result<_, String>>()?,
            now: 0,
            next_id: 0,
        };
        members.pass(3 * ELECTION_TICKS as u64 * TICK_MS)?;
        Ok(members)
    }

    fn first(&mut self, input: Option<Input>) -> Result<(), String> {
        let mut flying: VecDeque<Message> = self.hosts[0].take(self.now, input)?.into();
        while let Some(message) = flying.pop_front() {
            let place = usize::try_from(message.to - 1).map_err(|error| error.to_string())?;
            let input = Input::Message(Box::new(message));
            flying.extend(self.hosts[place].take(self.now, Some(input))?);
        }
        Ok(())
    }

    /// Lets time go by.
    fn pass(&mut self, time_ms: u64) -> Result<(), String> {
        let until = self.now + time_ms;
        while self.now < until {
            self.now += STEP_MS;
            self.hosts[0].tick(self.now);
            self.first(None)?;
        }
        Ok(())
    }

    fn propose(&mut self, op: Op) -> Result<Reply<Response>, String> {
        self.next_id += 1;
        let command = Command {
            id: self.next_id,
            op: Some(op),
            ..Default::default()
        };
        let (answer, reply) = oneshot::channel();
        self.first(Some(Input::Propose(command, answer)))?;
        Ok(reply)
    }

    fn put(&mut self) -> Result<Reply<Response>, String> {
        self.propose(Op::Put(pb::PutRequest {
            key: "a".into(),
            ..Default::default()
        }))
    }

    fn grant(&mut self, id: i64) -> Result<(), String> {
        let request = pb::LeaseGrantRequest { ttl: TTL_S, id };
        let mut reply = self.propose(Op::LeaseGrant(request))?;
        match reply.try_recv() {
            Ok(Ok(_)) => Ok(()),
            other => Err(format!("no lease was granted: {other:?}")),
        }
    }

    /// The answer to a keep-alive, which must be there at once.
    fn renew(&mut self, id: i64) -> Result<Result<Option<i64>, ApiError>, String> {
        let (answer, mut reply) = oneshot::channel();
        self.first(Some(Input::LeaseRenew(id, answer)))?;
        reply
            .try_recv()
            .map_err(|error| format!("a keep-alive hangs: {error}"))
    }

    fn lease_exists(&self, id: i64) -> bool {
        let running = self.hosts[0].running.as_ref();
        running.is_some_and(|running| running.shared.state.read().leases().exists(id))
    }
}

#[test]
fn a_sole_member_keeps_leases_alive_while_its_disk_is_full() -> Result<(), String> {
    const FORGOTTEN: i64 = 8;
    let mut members = Members::new(1)?;
    members.grant(LEASE)?;
    members.grant(FORGOTTEN)?;
    members.hosts[0].disk.set_full(true);
    let mut written = members.put()?;
    assert!(written.try_recv().is_err(), "written without room");
    for _ in 0..FULL_MS / 1_000 {
        members.pass(1_000)?;
        assert_eq!(members.renew(LEASE)?, Ok(Some(TTL_S)));
    }
    members.hosts[0].disk.set_full(false);
    members.pass(1_000)?;
    assert!(members.lease_exists(LEASE));
    assert!(
        !members.lease_exists(FORGOTTEN),
        "its client had been able to keep it"
    );
    Ok(())
}

#[test]
fn leader_with_a_full_disk_fails_over_without_expiring_leases() -> Result<(), String> {
    let mut members = Members::new(3)?;
    members.grant(LEASE)?;
    members.hosts[0].disk.set_full(true);
    let (answer, mut waits) = oneshot::channel();
    let _written = members.put()?;
    members.first(Some(Input::Read(answer)))?;
    assert_eq!(waits.try_recv(), Ok(Err(ApiError::NoLeader)));
    assert_eq!(members.renew(LEASE)?, Err(ApiError::NoLeader));
    let status = members.hosts[0]
        .running
        .as_ref()
        .map(|running| running.shared.status());
    assert!(status.is_some_and(|status| status.leader == 0 && !status.leading));
    members.pass(FULL_MS)?;
    members.hosts[0].disk.set_full(false);
    members.pass(1_000)?;
    assert!(members.lease_exists(LEASE));
    assert_eq!(members.renew(LEASE)?, Ok(Some(TTL_S)));
    members.pass(2 * FULL_MS)?;
    assert!(!members.lease_exists(LEASE), "it lives for ever");
    Ok(())
}
