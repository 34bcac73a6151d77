//! Packs commands into Raft messages: few, to save round trips, and bounded, to avoid delaying later ones.

use crate::limits::PROPOSAL_BYTES;

/// A command's id and bytes.
pub type Encoded = (u64, Vec<u8>);

/// As many commands in one message as fit, in their order; a longer command has a message of its own.
pub fn messages(batch: Vec<Encoded>) -> impl Iterator<Item = Vec<Encoded>> {
    let mut batch = batch.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = batch.next()?;
        let mut bytes = first.1.len();
        let mut message = vec![first];
        while let Some(next) = batch.next_if(|(_, data)| bytes + data.len() <= PROPOSAL_BYTES) {
            bytes += next.1.len();
            message.push(next);
        }
        Some(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_messages_to_the_limit_in_order() {
        let half = PROPOSAL_BYTES / 2;
        for (lengths, expected) in [
            (vec![], vec![]),
            (vec![0, 0, 7], vec![3]),
            (vec![half, half, 1], vec![2, 1]),
            (vec![half, half + 1], vec![1, 1]),
            (vec![1, 2 * PROPOSAL_BYTES, 1, 1], vec![1, 1, 2]),
        ] {
            let batch = lengths.iter().enumerate();
            let batch = batch.map(|(id, length)| (id as u64, vec![0; *length])).collect();
            let messages: Vec<_> = messages(batch).collect();
            let counts: Vec<_> = messages.iter().map(Vec::len).collect();
            assert_eq!(counts, expected, "{lengths:?}");
            let ids = messages.iter().flatten().map(|(id, _)| *id);
            assert!(ids.eq(0..lengths.len() as u64));
        }
    }
}
