//! Decodes text files, and makes errors and untrusted text fit for a terminal.

/// The longest error or warning that is printed.
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The longest name or version that is printed.
const WORD_BYTES_MAX: usize = 64;

/// A file that is neither UTF-8 nor UTF-16 with a byte order mark.
#[derive(Debug, thiserror::Error)]
#[error("the text is not UTF-8: save it in that encoding")]
pub struct NotUnicode {
    pub line: usize,
}

/// The text of a file as editors save it, without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, NotUnicode> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks();
        let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit)));
        text.ok().filter(|_| odd.is_empty()).ok_or(NotUnicode { line: 1 })
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
            str::from_utf8(rest)
                .map(str::to_owned)
                .map_err(|error| NotUnicode {
                    line: rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count(),
                })
        }
    }
}

/// Escapes the characters that `keep` rejects and cuts the result to `bytes_max`. A second call changes nothing.
fn escape(text: &str, bytes_max: usize, keep: impl Fn(char) -> bool) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if keep(character) {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_unicode());
        }
        if escaped.len() > bytes_max {
            while escaped.len() > bytes_max.saturating_sub(3) {
                escaped.pop();
            }
            return escaped + "...";
        }
    }
    escaped
}

/// One line of printable ASCII, at most `bytes_max` long.
pub fn printable(text: &str, bytes_max: usize) -> String {
    escape(text, bytes_max, |character| {
        character == ' ' || character.is_ascii_graphic()
    })
}

/// A short table cell without spaces, so that it cannot pass for several columns.
pub fn word(text: &str) -> String {
    escape(text, WORD_BYTES_MAX, |character| character.is_ascii_graphic())
}

/// An error and its causes, for the operator.
pub fn describe(error: &anyhow::Error) -> String {
    message(&format!("{error:#}"))
}

/// Removes control characters, repeated causes and the `Debug` form that kube appends to every API error.
pub fn message(text: &str) -> String {
    let (mut plain, mut rest) = (String::new(), text);
    while let Some((before, error)) = rest.split_once("ApiError: ")
        && let Some((status, dump)) = error.split_once(" (Status { ")
    {
        plain.extend([before, status]);
        rest = after_closing_parenthesis(dump);
        rest = rest.strip_prefix(&format!(": {status}")).unwrap_or(rest);
    }
    plain.push_str(rest);
    let mut causes: Vec<&str> = plain.split(": ").collect();
    causes.retain(|cause| !matches!(*cause, "ServiceError" | "HyperError" | "client error (Connect)"));
    causes.dedup();
    escape(&causes.join(": "), MESSAGE_BYTES_MAX, |character| {
        matches!(character, '\n' | '\t') || !character.is_control()
    })
}

/// Skips `Debug` output up to the parenthesis that closes an open one.
fn after_closing_parenthesis(text: &str) -> &str {
    let (mut depth, mut quoted, mut bytes) = (0_usize, false, text.bytes().enumerate());
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => quoted = !quoted,
            b'(' if !quoted => depth += 1,
            b')' if !quoted && depth == 0 => return &text[index + 1..],
            b')' if !quoted => depth -= 1,
            _ => {}
        }
    }
    ""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_errors_have_no_debug_output() {
        let status = kube::core::Status::failure("no \"leader\" :)", "ServiceUnavailable").with_code(503);
        let error = || anyhow::Error::from(kube::Error::Api(Box::new(status.clone())));
        let expected = "no \"leader\" :): ServiceUnavailable";
        assert_eq!(describe(&error().context("list")), format!("list: {expected}"));
        assert_eq!(
            message(&format!("{}; retry", error())),
            format!("{expected}; retry")
        );
    }

    #[test]
    fn escaping_is_bounded_and_idempotent() {
        assert_eq!(word("a b\x1b"), "a\\u{20}b\\u{1b}");
        assert_eq!(message("a\n\x1b[2J"), "a\n\\u{1b}[2J");
        for text in ["é\n".repeat(100), "x".repeat(70_000), "x".repeat(20)] {
            let once = printable(&text, 20);
            assert_eq!((once.len(), printable(&once, 20)), (20, once));
        }
    }
}
