//! Leadership transfer, and the proposals that are in flight meanwhile.

use super::*;

#[test]
fn follower_forwards_proposals_before_it_syncs() {
    let member = &mut Peer::new().member;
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
    let mut leader = Peer::leader();
    // The quorum check at the end of an election timeout marks every follower inactive.
    leader.member.tick(1_000, 10);
    leader.member.process().unwrap();
    assert!(leader.member.is_leader());
    assert_eq!(leader.member.best_follower(), 0);

    let (answer, mut answered) = oneshot::channel();
    leader.member.take(Input::Transfer(0, answer));
    leader.member.tick(1_100, 1);
    assert_eq!(answered.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    leader.receive(message(MessageType::MsgHeartbeatResponse, 3));
    leader.member.tick(1_200, 1);
    assert_eq!(leader.member.node.transferring(), Some(3));

    let mut heartbeat = message(MessageType::MsgHeartbeat, 3);
    heartbeat.term = leader.member.node.term() + 1;
    leader.member.take(Input::Message(Box::new(heartbeat)));
    leader.member.tick(1_300, 1);
    assert_eq!(answered.try_recv(), Ok(Ok(())));
}
