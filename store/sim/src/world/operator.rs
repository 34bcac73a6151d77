//! The simulated operator: adds, promotes, removes and replaces members, and starts or stops their machines.

use std::collections::BTreeSet;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::command::{MemberChange, MemberChangeKind};
use keelson_store_raft::ConfState;
use kube_store::member::Input;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{Wait, World};
use crate::host::Host;

/// Members there may be at once, and machines in a run.
const MEMBERS_MAX: usize = 5;
const HOSTS_MAX: u64 = 10;
/// Entries a learner may be behind and still be promoted.
const LAG_MAX: u64 = 50;
/// After this the operator no longer waits for an answer.
const TIMEOUT_MS: u64 = 8_000;

#[derive(Default)]
pub(super) struct Operator {
    waits: Option<(u64, Wait)>,
    /// Every member whose removal was ever asked for: until all know of it, it may have been, or may yet be.
    leaving: BTreeSet<u64>,
    /// Every member that was ever to be added or promoted: it may not vote yet where others still do.
    joining: BTreeSet<u64>,
}

/// A member as it is added.
pub(super) fn member(id: u64) -> pb::Member {
    pb::Member {
        id,
        name: format!("m{id}"),
        peer_ur_ls: vec![format!("http://m{id}:2380")],
        ..Default::default()
    }
}

fn change(kind: MemberChangeKind, member: pb::Member) -> MemberChange {
    MemberChange {
        kind: kind as i32,
        member: Some(member),
        ..Default::default()
    }
}

impl World {
    /// Members as the member knows them that has applied most.
    pub(super) fn members(&self) -> Vec<pb::Member> {
        let running = self.hosts.iter().filter_map(|host| host.running.as_ref());
        let newest = running.max_by_key(|running| running.shared.state.read().applied());
        newest.map_or_else(Vec::new, |running| running.shared.state.read().members().list())
    }

    pub(super) fn run_operator(&mut self) -> Result<(), String> {
        if self.now.is_multiple_of(100) {
            self.reconcile()?;
        }
        if let Some((since, mut wait)) = self.operator.waits.take() {
            match wait.try_recv() {
                Ok(Ok(_)) => self.summary.changes += 1,
                Err(TryRecvError::Empty) if self.now < since + TIMEOUT_MS => {
                    self.operator.waits = Some((since, wait));
                }
                _ => {}
            }
            return Ok(());
        }
        if self.calm || !self.chance.per_mille(4) {
            return Ok(());
        }
        let at = self.chance.place(self.hosts.len());
        if !self.is_awake(at) {
            return Ok(());
        }
        let Some(mut change) = self.choose_change() else {
            return Ok(());
        };
        change.id = self.id();
        let removals = change
            .steps()
            .filter(|step| step.kind() == MemberChangeKind::Remove);
        let leaving = removals.filter_map(|step| step.member.as_ref().map(|member| member.id));
        self.operator.leaving.extend(leaving.collect::<Vec<u64>>());
        let others = change
            .steps()
            .filter(|step| step.kind() != MemberChangeKind::Remove);
        let joining = others.filter_map(|step| step.member.as_ref().map(|member| member.id));
        self.operator.joining.extend(joining.collect::<Vec<u64>>());
        self.note(|| format!("the operator asks member {} for {change:?}", at + 1));
        let (answer, wait) = oneshot::channel();
        self.operator.waits = Some((self.now, wait));
        self.hand_over(at, Some(Input::ProposeChange(change, answer)))
    }

    /// Starts machines of added members, and stops those of removed ones.
    fn reconcile(&mut self) -> Result<(), String> {
        let members = self.members();
        if members.is_empty() {
            return Ok(());
        }
        for member in &members {
            if self.hosts.iter().any(|host| host.id == member.id) {
                continue;
            }
            self.note(|| format!("machine {} is set up", member.id));
            let host = Host::new(member.id, &[], &members, &mut self.chance, false)?;
            self.hosts.push(host);
            self.hosts.sort_by_key(|host| host.id);
        }
        let known = self.known_members(&members);
        for host in &mut self.hosts {
            // A removed member's machine is kept until those left know of it: before, they may need its vote.
            let running = host.running.as_ref();
            let notified = running.is_some_and(|running| *running.shared.removed.borrow());
            if (notified || self.calm) && !known.contains(&host.id) {
                host.running = None;
                host.start_at = None;
                host.gone = true;
            }
        }
        Ok(())
    }

    /// Members of which any member knows; all, while one cannot be asked.
    fn known_members(&self, members: &[pb::Member]) -> BTreeSet<u64> {
        let mut known = BTreeSet::new();
        for member in members {
            let Some(host) = self.hosts.iter().find(|host| host.id == member.id) else {
                continue;
            };
            match &host.running {
                Some(running) => {
                    let state = running.shared.state.read();
                    known.extend(state.members().list().iter().map(|member| member.id));
                    // In a joint configuration a removed one still has its vote.
                    let conf: ConfState = keelson_store_raft::decode(state.conf_state()).unwrap_or_default();
                    known.extend(conf.voters.iter().chain(&conf.voters_outgoing));
                }
                None if host.refused => {}
                None => known.extend(self.hosts.iter().map(|host| host.id)),
            }
        }
        known
    }

    fn choose_change(&mut self) -> Option<MemberChange> {
        let members = self.members();
        let next = self.hosts.iter().map(|host| host.id).max().unwrap_or(0) + 1;
        let learner = members.iter().find(|member| member.is_learner).cloned();
        let voters: Vec<&pb::Member> = members.iter().filter(|member| !member.is_learner).collect();
        let voter = (*voters.get(self.chance.place(voters.len().max(1)))?).clone();
        let change = match (learner, self.chance.below(10)) {
            (Some(learner), 0) => change(MemberChangeKind::Remove, learner),
            (Some(learner), 1..4) if voters.len() > 1 && self.is_near(learner.id) => MemberChange {
                with: vec![change(MemberChangeKind::Remove, voter)],
                ..change(MemberChangeKind::Promote, learner)
            },
            (Some(learner), _) if self.is_near(learner.id) => change(MemberChangeKind::Promote, learner),
            (None, 0..5) if members.len() < MEMBERS_MAX && next <= HOSTS_MAX => change(
                MemberChangeKind::Add,
                pb::Member {
                    is_learner: true,
                    ..member(next)
                },
            ),
            (None, 5) if members.len() < MEMBERS_MAX && next <= HOSTS_MAX => {
                change(MemberChangeKind::Add, member(next))
            }
            (_, 6..) if voters.len() > 1 => change(MemberChangeKind::Remove, voter),
            _ => return None,
        };
        self.leaves_a_majority(&members, &change).then_some(change)
    }

    /// Whether a member has almost everything, as the server asks before it promotes one.
    fn is_near(&self, id: u64) -> bool {
        let applied = |host: &Host| {
            let running = host.running.as_ref();
            running.map_or(0, |running| running.shared.state.read().applied().0)
        };
        let most = self.hosts.iter().map(applied).max().unwrap_or(0);
        let own = self.hosts.iter().find(|host| host.id == id).map_or(0, applied);
        own > 0 && own + LAG_MAX >= most
    }

    /// Whether a majority is certain to work once all is well, also after a change.
    fn leaves_a_majority(&self, members: &[pb::Member], change: &MemberChange) -> bool {
        let removals = change
            .steps()
            .filter(|step| step.kind() == MemberChangeKind::Remove);
        let removed = removals.filter_map(|step| step.member.as_ref().map(|member| member.id));
        let leaving = removed.chain(self.operator.leaving.iter().copied()).collect();
        self.has_majority(members, &leaving, &self.flipped())
    }

    /// The same although a bit of this machine's disk flips.
    pub(super) fn may_flip(&self, host: usize) -> bool {
        let mut flipped = self.flipped();
        flipped.insert(self.hosts[host].id);
        let uncertain = self
            .operator
            .leaving
            .union(&self.operator.joining)
            .copied()
            .collect();
        self.has_majority(&self.members(), &uncertain, &flipped)
    }

    /// At worst, those who are uncertain and sound have no vote, and those who are damaged have one.
    fn has_majority(
        &self,
        members: &[pb::Member],
        uncertain: &BTreeSet<u64>,
        damaged: &BTreeSet<u64>,
    ) -> bool {
        let voters = members.iter().filter(|member| !member.is_learner);
        let certain =
            voters.filter(|member| !uncertain.contains(&member.id) && !damaged.contains(&member.id));
        certain.count() > damaged.len()
    }

    /// Members whose disks were damaged.
    fn flipped(&self) -> BTreeSet<u64> {
        let flipped = self.hosts.iter().filter(|host| host.flipped && !host.gone);
        flipped.map(|host| host.id).collect()
    }
}
