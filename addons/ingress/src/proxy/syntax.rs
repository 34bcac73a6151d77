//! Checks what hyper lets through although the next hop might read it differently. No I/O.

use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, Version};

use super::error::Error;

pub fn check_request(head: &mut Parts) -> Result<(), Error> {
    let (mut hosts, mut codings, mut logins, mut has_length) = (0, 0, 0, false);
    let mut is_decodable = true;
    for (name, value) in &head.headers {
        match *name {
            HOST if value.is_empty() => return Err(Error::BadRequest),
            HOST => hosts += 1,
            AUTHORIZATION => logins += 1,
            CONTENT_LENGTH => has_length = true,
            TRANSFER_ENCODING => {
                codings += 1;
                is_decodable = value.as_bytes().eq_ignore_ascii_case(b"chunked");
            }
            _ => {}
        }
    }
    if hosts > 1 || codings > 1 || logins > 1 {
        return Err(Error::RepeatedHeader);
    }
    if hosts == 0 && head.version == Version::HTTP_11 || !has_valid_escapes(head.uri.path()) {
        return Err(Error::BadRequest);
    }
    if has_length {
        normalize_length(&mut head.headers);
    }
    is_decodable.then_some(()).ok_or(Error::RequestCoding)
}

/// hyper decodes only `chunked`, and the client would not learn of another transfer coding.
pub fn check_response(headers: &mut HeaderMap) -> Result<(), Error> {
    normalize_length(headers);
    let is_known =
        |name: &[u8]| name.eq_ignore_ascii_case(b"chunked") || name.eq_ignore_ascii_case(b"identity");
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    let is_decoded =
        codings.next().is_none_or(|coding| is_known(coding.as_bytes())) && codings.next().is_none();
    is_decoded.then_some(()).ok_or(Error::ResponseCoding)
}

fn has_valid_escapes(path: &str) -> bool {
    let mut escapes = path.as_bytes().split(|byte| *byte == b'%').skip(1);
    escapes.all(|rest| matches!(rest, [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit()))
}

/// Leaves one number without leading zeros, or nothing. hyper then states the length by which it reads the body.
fn normalize_length(headers: &mut HeaderMap) {
    let mut values = headers.get_all(CONTENT_LENGTH).iter().peekable();
    let Some(first) = values.next() else { return };
    let digits = first.to_str().ok().filter(|text| !text.starts_with('+'));
    match digits.and_then(|digits| digits.parse::<u64>().ok()) {
        Some(_) if values.peek().is_none() && !matches!(first.as_bytes(), [b'0', _, ..]) => {}
        Some(length) if values.all(|other| other == first) => {
            _ = headers.insert(CONTENT_LENGTH, length.into())
        }
        _ => _ = headers.remove(CONTENT_LENGTH),
    }
}
