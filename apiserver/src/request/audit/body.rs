//! Copies a response's body for the audit log, and leaves it to be sent.

use std::io::Read;

use bytes::{Buf, Bytes};
use flate2::read::GzDecoder;
use http::header::CONTENT_ENCODING;

use crate::limits::AUDIT_OBJECT_BYTES_MAX;
use crate::wire::{Body, Response, Rope};

pub(super) enum Copied {
    /// The body is empty or a stream.
    None,
    /// Without compression.
    Whole(Bytes),
    TooLarge,
}

pub(super) fn copy(response: &mut Response) -> Copied {
    let bytes = match std::mem::replace(response.body_mut(), Body::Empty) {
        Body::Whole(rope) => rope.join(),
        Body::Pieces(mut pieces) => {
            let mut made = Rope::default();
            while pieces(&mut made) {
                if made.remaining() > AUDIT_OBJECT_BYTES_MAX {
                    let mut start = Some(made.join());
                    *response.body_mut() = Body::pieces(move |out| match start.take() {
                        Some(start) => {
                            out.share(start);
                            true
                        }
                        None => pieces(out),
                    });
                    return Copied::TooLarge;
                }
            }
            made.join()
        }
        other => {
            *response.body_mut() = other;
            return Copied::None;
        }
    };
    *response.body_mut() = Body::whole(bytes.clone());
    if !response.headers().contains_key(CONTENT_ENCODING) {
        return Copied::Whole(bytes);
    }
    let mut plain = Vec::new();
    match GzDecoder::new(&bytes[..])
        .take(AUDIT_OBJECT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut plain)
    {
        Ok(length) if length <= AUDIT_OBJECT_BYTES_MAX => Copied::Whole(plain.into()),
        _ => Copied::TooLarge,
    }
}
