//! Leadership transfer, and the proposals that are in flight meanwhile.

use super::*;

/// A message of the member's current term.
fn receive(member: &mut Member, kind: MessageType, from: u64) {
    let mut message = message(kind, from);
    message.term = member.node.term() + u64::from(kind == MessageType::MsgRequestPreVoteResponse);
    member.take(Input::Message(Box::new(message)));
    member.process().unwrap();
}

#[test]
fn follower_forwards_proposals_before_it_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = one_of(3, dir.path(), &Idle::default(), Outbox::default());
    let mut heartbeat = message(MessageType::MsgHeartbeat, 2);
    heartbeat.term = 5;
    member.node.step(heartbeat).unwrap();
    member.node.propose(vec![b"command".to_vec()]).unwrap();
    let ready = member.node.ready().unwrap().unwrap();
    let kinds = |messages: &[Message]| messages.iter().map(Message::get_msg_type).collect::<Vec<_>>();
    assert_eq!(kinds(&ready.before), [MessageType::MsgPropose]);
    assert_eq!(kinds(&ready.after), [MessageType::MsgHeartbeatResponse]);
}

#[test]
fn transfer_waits_for_an_active_follower_after_a_quorum_check() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = one_of(3, dir.path(), &Idle::default(), Outbox::default());
    member.node.campaign();
    member.process().unwrap();
    receive(&mut member, MessageType::MsgRequestPreVoteResponse, 2);
    receive(&mut member, MessageType::MsgRequestVoteResponse, 2);
    receive(&mut member, MessageType::MsgHeartbeatResponse, 2);
    // The quorum check at the end of an election timeout marks every follower inactive.
    member.tick(1_000, 10);
    member.process().unwrap();
    assert!(member.is_leader());
    assert_eq!(member.best_follower(), 0);

    let (answer, mut answered) = oneshot::channel();
    member.take(Input::Transfer(0, answer));
    member.tick(1_100, 1);
    assert_eq!(answered.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    receive(&mut member, MessageType::MsgHeartbeatResponse, 3);
    member.tick(1_200, 1);
    assert_eq!(member.node.transferring(), Some(3));

    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    heartbeat.term = member.node.term() + 1;
    member.take(Input::Message(Box::new(heartbeat)));
    member.tick(1_300, 1);
    assert_eq!(answered.try_recv(), Ok(Ok(())));
}
