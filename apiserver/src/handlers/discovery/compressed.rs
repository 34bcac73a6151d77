//! A document that is kept compressed, and decompressed block by block as a client reads it.
//!
//! The OpenAPI documents repeat every CRD's schemas in each form and encoding, so together they are several times as
//! large as all CRDs.

use std::sync::Arc;

use keelson_openapi::Sink;
use lz4_flex::block;

use crate::limits::FRAME_BYTES;
use crate::wire::Rope;
use crate::wire::body::Body;

#[derive(Clone, Debug)]
pub(super) struct Compressed {
    blocks: Arc<[Block]>,
}

#[derive(Debug)]
struct Block {
    packed: Box<[u8]>,
    /// Of its text.
    length: usize,
}

impl Block {
    fn new(text: &[u8]) -> Self {
        Self {
            // Copied, because the allocator may not shrink a block in place.
            packed: block::compress(text).as_slice().into(),
            length: text.len(),
        }
    }
}

impl Compressed {
    pub(super) fn new(text: &[u8]) -> Self {
        Self {
            blocks: text.chunks(FRAME_BYTES).map(Block::new).collect(),
        }
    }

    /// Compresses each part as it is written.
    pub(super) fn from_parts(write: impl FnOnce(Sink<'_>)) -> Self {
        let mut blocks = Vec::new();
        let mut keep = |index: usize, part: &[u8]| blocks.insert(index, Block::new(part));
        write(&mut keep);
        Self {
            blocks: blocks.into(),
        }
    }

    /// The length of the text.
    pub(super) fn length(&self) -> usize {
        self.blocks.iter().map(|one| one.length).sum()
    }

    pub(super) fn block(&self, index: usize) -> Option<Vec<u8>> {
        let one = self.blocks.get(index)?;
        Some(block::decompress(&one.packed, one.length).expect("the block was compressed by `Block::new`"))
    }

    pub(super) fn into_body(self) -> Body {
        let mut next = 0;
        Body::pieces(move |out: &mut Rope| {
            if let Some(text) = self.block(next) {
                out.share(text.into());
                next += 1;
            }
            next < self.blocks.len()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_is_the_original_text() {
        for length in [0, 1, FRAME_BYTES, 2 * FRAME_BYTES + 1] {
            let text: Vec<u8> = (0..=250).cycle().take(length).collect();
            let document = Compressed::new(&text);
            assert_eq!(document.length(), length);
            let Body::Pieces(mut pieces) = document.into_body() else {
                panic!("the body is made in pieces")
            };
            let mut out = Rope::default();
            while pieces(&mut out) {}
            assert!(!pieces(&mut out));
            assert!(out.join() == text, "{length}");
        }
    }
}
