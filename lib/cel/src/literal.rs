//! Parses number, string and bytes literals.

use crate::issue::Issue;
use crate::value::Value;

/// A number at `start`, and where it ends. The sign is the parser's matter.
pub(crate) fn number(chars: &[char], start: usize) -> Result<(Value, usize), Issue> {
    let digits = |from: usize, hex: bool| {
        let is = |c: &&char| {
            if hex {
                c.is_ascii_hexdigit()
            } else {
                c.is_ascii_digit()
            }
        };
        from + chars
            .get(from..)
            .unwrap_or_default()
            .iter()
            .take_while(is)
            .count()
    };
    let at = |index: usize| chars.get(index).copied().unwrap_or(' ');
    let hex = at(start) == '0' && at(start + 1) == 'x' && at(start + 2).is_ascii_hexdigit();
    let first = if hex { start + 2 } else { start };
    let mut end = digits(first, hex);
    let mut is_double = false;
    if !hex && at(end) == '.' && at(end + 1).is_ascii_digit() {
        is_double = true;
        end = digits(end + 1, false);
    }
    let exponent = end + 1 + usize::from(matches!(at(end + 1), '+' | '-'));
    if !hex && matches!(at(end), 'e' | 'E') && at(exponent).is_ascii_digit() {
        is_double = true;
        end = digits(exponent, false);
    }
    let text: String = chars[first..end].iter().collect();
    let invalid = |what: &str| Issue::new(start, format!("invalid {what} literal"));
    if is_double {
        let value = text.parse().map_err(|_| invalid("double"))?;
        return Ok((Value::Double(value), end));
    }
    let value = u64::from_str_radix(&text, if hex { 16 } else { 10 });
    if matches!(at(end), 'u' | 'U') {
        return Ok((Value::Uint(value.map_err(|_| invalid("uint"))?), end + 1));
    }
    // One more than the largest number may be the smallest once the minus before it is read.
    match value.map_err(|_| invalid("int"))? {
        value if value <= i64::MAX as u64 => Ok((Value::Int(value as i64), end)),
        value if value == i64::MAX as u64 + 1 && start > 0 && chars[start - 1] == '-' => {
            Ok((Value::Int(i64::MIN), end))
        }
        _ => Err(invalid("int")),
    }
}

/// A quoted text or bytes at `start`, and where it ends; `None` where no quote starts there.
pub(crate) fn quoted(chars: &[char], start: usize) -> Result<Option<(Value, usize)>, Issue> {
    let (mut raw, mut bytes, mut open) = (false, false, start);
    while let Some(prefix) = chars.get(open) {
        match prefix {
            'r' | 'R' if !raw => raw = true,
            'b' | 'B' if !bytes => bytes = true,
            _ => break,
        }
        open += 1;
    }
    let quote = match chars.get(open) {
        Some(quote @ ('\'' | '"')) => *quote,
        _ => return Ok(None),
    };
    let triple = chars[open..].starts_with(&[quote; 3]);
    let width = if triple { 3 } else { 1 };
    let mut at = open + width;
    let mut out = Vec::new();
    loop {
        let unfinished = || {
            let text: String = chars[start..].iter().collect();
            Issue::new(
                start,
                format!("Syntax error: token recognition error at: '{text}'"),
            )
        };
        let next = *chars.get(at).ok_or_else(unfinished)?;
        if chars[at..].starts_with(&[quote; 3][..width]) {
            break;
        }
        if next == '\n' && !triple {
            return Err(unfinished());
        }
        if next == '\\' && !raw {
            at = escape(chars, at + 1, bytes, &mut out)?;
        } else if next == '\r' && triple {
            out.push(b'\n');
            at += 1 + usize::from(chars.get(at + 1) == Some(&'\n'));
        } else {
            out.extend_from_slice(next.encode_utf8(&mut [0; 4]).as_bytes());
            at += 1;
        }
    }
    let value = match bytes {
        true => Value::Bytes(out.into()),
        false => Value::string(String::from_utf8_lossy(&out)),
    };
    Ok(Some((value, at + width)))
}

/// Parses an escape sequence and returns its end.
fn escape(chars: &[char], at: usize, bytes: bool, out: &mut Vec<u8>) -> Result<usize, Issue> {
    let invalid = || Issue::new(at.saturating_sub(1), "unable to unescape string");
    let code = |from: usize, length: usize, radix: u32| {
        let digits: String = chars
            .get(from..from + length)
            .ok_or_else(invalid)?
            .iter()
            .collect();
        u32::from_str_radix(&digits, radix).map_err(|_| invalid())
    };
    let (value, end, is_byte) = match chars.get(at).ok_or_else(invalid)? {
        'a' => (7, at + 1, false),
        'b' => (8, at + 1, false),
        'f' => (12, at + 1, false),
        'n' => (10, at + 1, false),
        'r' => (13, at + 1, false),
        't' => (9, at + 1, false),
        'v' => (11, at + 1, false),
        plain @ ('\\' | '\'' | '"' | '`' | '?') => (u32::from(*plain), at + 1, false),
        'x' | 'X' => (code(at + 1, 2, 16)?, at + 3, true),
        'u' => (code(at + 1, 4, 16)?, at + 5, false),
        'U' => (code(at + 1, 8, 16)?, at + 9, false),
        '0'..='3' => (code(at, 3, 8)?, at + 3, true),
        _ => return Err(invalid()),
    };
    match (bytes && is_byte, u8::try_from(value)) {
        (true, Ok(byte)) => out.push(byte),
        _ => {
            let letter = char::from_u32(value).ok_or_else(invalid)?;
            out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    Ok(end)
}
