//! Crashes at every step of installing a leader's snapshot, on a partitioned former leader that has uncommitted entries
//! at the snapshot's index.

use std::collections::VecDeque;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::command::{Command, Op};
use keelson_store_raft::{Message, MessageType};
use keelson_store_sim::chance::Chance;
use keelson_store_sim::host::{ELECTION_TICKS, Host, TICK_MS};
use kube_store::member::Input;
use tokio::sync::oneshot;

const STEP_MS: u64 = 10;
const ELECTION_MS: u64 = 3 * ELECTION_TICKS as u64 * TICK_MS;
/// Writes the first leader has alone; more than the next one then writes, so that its snapshot ends among them.
const LOST: usize = 20;
/// Enough that the next leader's log no longer reaches back to what the first one has of it.
const KEPT: usize = 15;

/// Members whose messages arrive at once.
struct Members {
    hosts: Vec<Host>,
    chance: Chance,
    now: u64,
    next_id: u64,
    /// Nothing reaches or leaves the first member, and its clock stands still.
    is_parted: bool,
    /// Steps of the first member's disk from the arrival of its next snapshot to a crash.
    crash_after: Option<u64>,
    crashes: usize,
}

impl Members {
    fn new(seed: u64) -> Result<Self, String> {
        let member = |id| pb::Member {
            id,
            ..Default::default()
        };
        let members: Vec<pb::Member> = (1..=3).map(member).collect();
        let mut chance = Chance::new(seed);
        let hosts = members.iter().map(|member| {
            let mut host = Host::new(member.id, &members, &[], &mut chance, false)?;
            host.start(0, 1)?;
            Ok(host)
        });
        Ok(Self {
            hosts: hosts.collect::<Result<_, String>>()?,
            chance,
            now: 0,
            next_id: 0,
            is_parted: false,
            crash_after: None,
            crashes: 0,
        })
    }

    fn give(&mut self, place: usize, input: Option<Input>) -> Result<(), String> {
        let mut flying: VecDeque<Message> = self.take(place, input)?.into();
        while let Some(message) = flying.pop_front() {
            if self.is_parted && (message.from == 1 || message.to == 1) {
                continue;
            }
            let [from, to] = [message.from, message.to].map(|id| id as usize - 1);
            if message.get_msg_type() != MessageType::MsgSnapshot {
                flying.extend(self.take(to, Some(Input::Message(Box::new(message))))?);
                continue;
            }
            if let Some(steps) = self.crash_after.take() {
                self.hosts[to].disk.arm(steps);
            }
            let file = self.hosts[from].snapshot_file(&message).ok_or("no snapshot")?;
            let arrives = self.hosts[to].store_snapshot(&message, &file);
            let sent = Input::SnapshotSent(message.to, arrives);
            let input = arrives.then(|| Input::Message(Box::new(message)));
            flying.extend(self.take(to, input)?);
            self.hosts[to].disk.disarm();
            flying.extend(self.take(from, Some(sent))?);
        }
        Ok(())
    }

    /// What a member says to an input. One whose disk stops it starts again.
    fn take(&mut self, place: usize, input: Option<Input>) -> Result<Vec<Message>, String> {
        let host = &mut self.hosts[place];
        let said = host.take(self.now, input);
        if !host.disk.is_dead() {
            return said;
        }
        self.crashes += 1;
        host.crash(&mut self.chance, self.now);
        host.start(self.now, 1)?;
        Ok(Vec::new())
    }

    /// Lets time go by for some until a condition holds.
    fn pass(&mut self, places: &[usize], until: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = self.now + 10 * ELECTION_MS;
        while !until(self) {
            self.now += STEP_MS;
            for place in places {
                self.hosts[*place].tick(self.now);
                self.give(*place, None)?;
            }
            if self.now > deadline {
                return Err("it takes too long".to_owned());
            }
        }
        Ok(())
    }

    fn leads(&self, place: usize) -> bool {
        let running = self.hosts[place].running.as_ref();
        running.is_some_and(|running| running.shared.status().leading)
    }

    fn put(&mut self, place: usize, value: &str, times: usize) -> Result<(), String> {
        for _ in 0..times {
            self.next_id += 1;
            let put = pb::PutRequest {
                key: "a".into(),
                value: value.to_owned().into(),
                ..Default::default()
            };
            let command = Command {
                id: self.next_id,
                op: Some(Op::Put(put)),
                ..Default::default()
            };
            // Who is right shows in what all hold in the end.
            let (answer, _) = oneshot::channel();
            self.give(place, Some(Input::Propose(command, answer)))?;
        }
        Ok(())
    }

    /// What each member has applied, and the hash of its state.
    fn content(&self) -> Vec<(u64, Option<u32>)> {
        let running = self.hosts.iter().filter_map(|host| host.running.as_ref());
        let states = running.map(|running| running.shared.state.read());
        states
            .map(|state| (state.applied().0, state.hash_all().ok()))
            .collect()
    }
}

/// Whether the first member crashed.
fn crash_after(steps: u64) -> Result<bool, String> {
    let mut members = Members::new(steps)?;
    members.pass(&[0], |members| members.leads(0))?;
    members.put(0, "first", 3)?;
    // What is in its engine is not made anew from the snapshot.
    members.hosts[0].background(true, false);
    members.is_parted = true;
    members.put(0, "lost", LOST)?;
    members.pass(&[1, 2], |members| members.leads(1) || members.leads(2))?;
    let leader = if members.leads(1) { 1 } else { 2 };
    members.put(leader, "kept", KEPT)?;
    members.hosts[leader].background(true, true);
    members.give(leader, None)?;
    members.is_parted = false;
    members.crash_after = Some(steps);
    members.pass(&[0, 1, 2], |members| {
        let content = members.content();
        members.crash_after.is_none() && content.iter().all(|(applied, _)| *applied == content[0].0)
    })?;
    let content = members.content();
    if content.len() == 3 && content.iter().all(|member| *member == content[0]) {
        Ok(members.crashes > 0)
    } else {
        Err(format!("members differ: {content:?}"))
    }
}

#[test]
fn uncommitted_entries_are_dropped_after_a_crash_at_any_step() {
    let mut steps = 0;
    while crash_after(steps).unwrap_or_else(|error| panic!("a crash after {steps} steps: {error}")) {
        steps += 1;
    }
    assert!(steps > 5, "only {steps} steps could fail");
}
