//! Inputs for tests of compressed streams, and GNU gzip as a decoder that shares no code with ours.

use std::io::{Seek, Write};
use std::process::Command;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Seeded texts of 30,000 to 200,000 bytes with 2, 4, 6 and 8 bits of entropy in a byte.
///
/// Their sizes cross the compressor's block and buffer sizes in many ways.
pub fn texts() -> impl Iterator<Item = Vec<u8>> {
    let mut random = vec![0; 200_000];
    StdRng::seed_from_u64(1).fill(&mut random[..]);
    let sizes = (30_000..random.len()).step_by(4099);
    let cases = sizes.flat_map(|size| [0x03, 0x0f, 0x3f, 0xff].map(|mask: u8| (size, mask)));
    cases.map(move |(size, mask)| random[..size].iter().map(|byte| byte & mask).collect())
}

/// What a client can decode from the start of a gzip stream that was flushed but has not ended.
///
/// # Panics
/// `gzip` cannot be run.
pub fn decode_unfinished(stream: &[u8]) -> Vec<u8> {
    // gzip writes its last output at the end of a stream, so this adds a final block. It then complains about the checksum.
    let end = [1, 0, 0, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0];
    let decode = || {
        let mut file = tempfile::tempfile()?;
        file.write_all(&[stream, &end].concat())?;
        file.rewind()?;
        Command::new("gzip").arg("-d").stdin(file).output()
    };
    decode().expect("gzip runs").stdout
}
