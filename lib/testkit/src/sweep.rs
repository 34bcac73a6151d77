//! Inputs that sweep a framing: the sizes around its boundaries, each filled with zeros, text and random data.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Holds what line-based framings use as separators.
const TEXT: &str = "12 <14>1 a: \"b\"\n---\n...\n}\n{ \\n\r\n\n";

/// Every size within `reach` of a boundary.
pub fn sizes(boundaries: &[usize], reach: usize) -> Vec<usize> {
    let around = |boundary: &usize| boundary.saturating_sub(reach)..=boundary + reach;
    boundaries.iter().flat_map(around).collect()
}

/// Zeros, text and random bytes of each of the [`sizes`].
pub fn bytes(boundaries: &[usize], reach: usize) -> Vec<Vec<u8>> {
    let sizes = sizes(boundaries, reach);
    let longest = sizes.iter().copied().max().unwrap_or_default();
    let mut random = vec![0; longest];
    StdRng::seed_from_u64(1).fill(&mut random[..]);
    prefixes(&sizes, &random)
}

/// As [`bytes`], in UTF-8. The random characters take one to four bytes.
pub fn strings(boundaries: &[usize], reach: usize) -> Vec<String> {
    let sizes = sizes(boundaries, reach);
    let longest = sizes.iter().copied().max().unwrap_or_default();
    let (mut generator, mut random) = (StdRng::seed_from_u64(1), String::new());
    while random.len() < longest {
        let end = [0x80, 0x800, 0x1_0000, 0x11_0000_u32][generator.random_range(0..4_usize)];
        random.extend(char::from_u32(generator.random_range(0..end)));
    }
    // Padding replaces a character that was cut.
    let pad = |bytes: Vec<u8>| {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        format!("{valid}{}", "x".repeat(bytes.len() - valid.len()))
    };
    prefixes(&sizes, random.as_bytes()).into_iter().map(pad).collect()
}

fn prefixes(sizes: &[usize], random: &[u8]) -> Vec<Vec<u8>> {
    let text = TEXT.repeat(random.len().div_ceil(TEXT.len())).into_bytes();
    let contents = |&size: &usize| [vec![0; size], text[..size].to_vec(), random[..size].to_vec()];
    sizes.iter().flat_map(contents).collect()
}
