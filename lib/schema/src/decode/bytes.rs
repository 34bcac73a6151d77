//! Base64 as Go reads it: line breaks are skipped and unused trailing bits are ignored.

use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use base64::{Engine as _, alphabet};

const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

#[derive(Debug, thiserror::Error)]
#[error("illegal base64 data at input byte {0}")]
pub(crate) struct InvalidBase64(usize);

/// Rewrites `text` in the form that every decoder accepts.
pub(crate) fn canonicalize(text: &mut String) -> Result<(), InvalidBase64> {
    if STANDARD.decode(&*text).is_err() {
        let bytes = LENIENT
            .decode(text.replace(['\r', '\n'], ""))
            .map_err(|_| InvalidBase64(error_offset(text)))?;
        *text = STANDARD.encode(bytes);
    }
    Ok(())
}

/// The offset that Go reports for invalid input.
fn error_offset(text: &str) -> usize {
    let mut symbols = text
        .bytes()
        .enumerate()
        .filter(|(_, byte)| !b"\r\n".contains(byte));
    let mut in_group = 0;
    while let Some((at, byte)) = symbols.next() {
        match (byte, in_group) {
            (b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/', _) => in_group = (in_group + 1) % 4,
            (b'=', 2 | 3) => {
                if in_group == 2
                    && let Some((at, second)) = symbols.next()
                    && second != b'='
                {
                    return at - 1;
                }
                return symbols.next().map_or(text.len(), |(at, _)| at);
            }
            _ => return at,
        }
    }
    text.len() - in_group
}
