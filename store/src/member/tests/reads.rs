//! Linearizable reads when requests for the read index are lost or delayed.

use super::*;

type Pending = oneshot::Receiver<Result<(), ApiError>>;

impl Peer {
    fn read(&mut self) -> Pending {
        let (answer, pending) = oneshot::channel();
        self.member.take(Input::Read(answer));
        self.member.process().unwrap();
        pending
    }

    fn wait_a_second(&mut self) {
        self.member.tick(self.member.now_ms + 1_000, 1);
        self.member.process().unwrap();
    }

    /// The requests for the read index since the last call.
    fn requests(&self) -> Vec<Message> {
        let mut sent = std::mem::take(&mut *self.outbox.0.lock());
        sent.retain(|message| message.get_msg_type() == MessageType::MsgReadIndex);
        sent
    }

    fn receive_index(&mut self, context: &[u8]) {
        let mut response = message(MessageType::MsgReadIndexResp, 2);
        response.entries.push(Entry {
            data: context.into(),
            ..Default::default()
        });
        self.receive(response);
    }
}

fn context(request: &Message) -> &[u8] {
    &request.entries[0].data
}

fn is_answered(read: &mut Pending) -> bool {
    read.try_recv() == Ok(Ok(()))
}

#[test]
fn retries_all_waiting_reads_with_one_request() {
    let mut follower = Peer::follower();
    let mut reads: Vec<Pending> = (0..100).map(|_| follower.read()).collect();
    follower.requests();
    follower.wait_a_second();
    let retries = follower.requests();
    assert_eq!(retries.len(), 1);
    follower.receive_index(context(&retries[0]));
    assert!(reads.iter_mut().all(is_answered));
    follower.wait_a_second();
    assert_eq!(follower.requests(), []);
}

#[test]
fn index_answers_only_reads_that_preceded_its_request() {
    for first in [1, u64::MAX - 1, u64::MAX] {
        let mut follower = Peer::follower();
        follower.member.next_read = first;
        let mut reads = [(); 3].map(|()| follower.read());
        for unknown in [first - 1, first.wrapping_add(3)] {
            follower.receive_index(&unknown.to_be_bytes());
        }
        assert_eq!(reads.each_mut().map(is_answered), [false; 3]);
        let requests = follower.requests();
        follower.receive_index(context(&requests[1]));
        assert_eq!(reads.each_mut().map(is_answered), [true, true, false]);
    }
}

#[test]
fn retry_does_not_let_a_delayed_heartbeat_confirm_a_later_read() {
    let (mut follower, mut leader) = (Peer::follower(), Peer::leader());
    follower.member.next_read = 1_000;
    let _waiting = follower.read();
    follower.wait_a_second();
    let [request, retry] = follower.requests().try_into().unwrap();
    let heartbeat_response = |from, request: &Message| Message {
        context: context(request).into(),
        ..message(MessageType::MsgHeartbeatResponse, from)
    };
    let from_follower = |request: &Message| Message {
        from: 2,
        to: 1,
        ..request.clone()
    };
    leader.receive(from_follower(&request));
    leader.receive(heartbeat_response(2, &request));

    // By now the others may have elected another leader, and accepted writes.
    let mut read = leader.read();
    leader.receive(from_follower(&retry));
    leader.receive(heartbeat_response(3, &request));
    assert!(!is_answered(&mut read));
    leader.receive(heartbeat_response(3, &retry));
    assert!(is_answered(&mut read));
}
