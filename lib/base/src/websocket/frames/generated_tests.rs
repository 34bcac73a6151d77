//! Generated sessions: messages in any fragments, with control frames between them and every form of length.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use keelson_testkit::nests::{Choices, generate};

use super::*;

const MESSAGE_BYTES_MAX: usize = 70_000;

/// A client's frame. Its length may be written wider than it must be.
fn frame(choices: &mut Choices<'_>, first: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u64).to_be_bytes();
    let (short, extended) = match (payload.len(), choices.below(3)) {
        (0..=SHORT_BYTES_MAX, 0) => (length[7], &[][..]),
        (0..=0xffff, 0 | 1) => (LENGTH_16, &length[6..]),
        _ => (LENGTH_64, &length[..]),
    };
    let mask = choices.bytes(4);
    let masked = Vec::from_iter(
        payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, key)| byte ^ key),
    );
    [&[first, MASKED | short], extended, &mask, &masked].concat()
}

/// The frames of one message, and the pings among them.
fn fragments(choices: &mut Choices<'_>, mut message: &[u8]) -> (Vec<u8>, Vec<Received>) {
    let (mut sent, mut pings) = (Vec::new(), Vec::new());
    let mut opcode = choices.pick(&[TEXT, BINARY]);
    for _ in 0..choices.pick(&[0, 0, 1, 3, 200]) {
        let length = choices.below(message.len().min(0xffff) + 1);
        sent.extend(frame(choices, opcode, message.split_off(..length).unwrap()));
        opcode = CONTINUATION;
        if choices.flag() {
            let (control, length) = (
                choices.pick(&[PING, PONG]),
                choices.pick(&[0, 3, SHORT_BYTES_MAX]),
            );
            let payload = choices.bytes(length);
            sent.extend(frame(choices, FIN | control, &payload));
            pings.extend((control == PING).then_some(Received::Ping(payload)));
        }
    }
    sent.extend(frame(choices, FIN | opcode, message));
    (sent, pings)
}

/// Everything up to the first error, from a source that pauses at `split`.
fn read(bytes: &[u8], split: usize) -> (Vec<Received>, ReadError) {
    let (start, end) = bytes.split_at(split);
    let (mut reader, mut received) = (Reader::new(start.chain(end), MESSAGE_BYTES_MAX), Vec::new());
    loop {
        match pin!(reader.next()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(Received::Other)) => {}
            Poll::Ready(Ok(one)) => received.push(one),
            Poll::Ready(Err(error)) => return (received, error),
            Poll::Pending => unreachable!("a slice is always ready"),
        }
    }
}

#[test]
fn reads_generated_sessions() {
    generate(60, |choices| {
        let (mut sent, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..=choices.below(3) {
            let length = choices.pick(&[
                0,
                1,
                3,
                5,
                125,
                126,
                127,
                1_000,
                0xffff,
                0x10000,
                MESSAGE_BYTES_MAX,
            ]);
            let message = choices.bytes(length);
            let (frames, pings) = fragments(choices, &message);
            sent.extend(frames);
            expected.extend(pings.into_iter().chain([Received::Message(message)]));
        }
        sent.extend(frame(choices, FIN | CLOSE, &NORMAL.to_be_bytes()));
        expected.push(Received::Close);
        let place = choices.below(sent.len().min(0x10000));
        assert!(read(&sent, place).0 == expected);

        let (received, error) = read(&sent[..place], 0);
        assert!(expected.starts_with(&received) && matches!(error, ReadError::Io(_)));

        sent[place] = choices.byte();
        let is_bounded =
            |one: &Received| !matches!(one, Received::Message(all) if all.len() > MESSAGE_BYTES_MAX);
        assert!(read(&sent, 0).0.iter().all(is_bounded));
    });
}

#[test]
fn refuses_a_large_message_in_any_fragments() {
    generate(20, |choices| {
        let (sent, _) = fragments(choices, &vec![0; MESSAGE_BYTES_MAX + 1]);
        let (received, error) = read(&sent, 0);
        assert!(received.iter().all(|one| matches!(one, Received::Ping(_))));
        assert!(matches!(error, ReadError::TooLarge(MESSAGE_BYTES_MAX)));
    });
}
