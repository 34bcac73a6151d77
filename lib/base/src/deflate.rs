//! Flushes a deflate or gzip encoder completely.

use std::io::{self, Write};

/// An empty stored block, with which every flush ends (RFC 1951).
const EMPTY_BLOCK_BYTES: usize = 5;

/// Makes everything that was written to a flate2 encoder decodable. `output_bytes` gives the length of its output so far.
///
/// One call of flate2's `flush` is not enough. It asks the compressor only once, and the request is lost if the compressor
/// still has output to hand over. The flush is complete when another adds nothing but an empty block.
///
/// # Errors
/// Those of the encoder's destination.
pub fn flush<E: Write>(encoder: &mut E, output_bytes: impl Fn(&E) -> usize) -> io::Result<()> {
    encoder.flush()?;
    loop {
        let before = output_bytes(encoder);
        encoder.flush()?;
        if output_bytes(encoder) - before <= EMPTY_BLOCK_BYTES {
            return Ok(());
        }
    }
}
