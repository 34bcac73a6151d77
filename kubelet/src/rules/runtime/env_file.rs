//! Parses the files that `fileKeyRef` reads: `NAME='value'` lines, where a quoted value may span lines.

/// The file is malformed. The message never quotes its content, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid environment variable format at line {0}")]
pub struct SyntaxError(usize);

/// The first value of `key`.
pub fn lookup<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, SyntaxError> {
    let split_line = |text: &'a str| text.split_once('\n').unwrap_or((text, ""));
    let mut rest = text.trim_start_matches('\u{feff}').trim_start();
    while !rest.is_empty() {
        let offset = text.len() - rest.len();
        let error = || SyntaxError(text[..offset].matches('\n').count() + 1);
        if rest.starts_with('#') {
            rest = split_line(rest).1.trim_start();
            continue;
        }
        let assignment = rest
            .split_once('=')
            .filter(|(name, _)| !name.contains(char::is_whitespace));
        let (name, after) = assignment.ok_or_else(error)?;
        let (value, after) = match after.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').ok_or_else(error)?,
            None => {
                let (line, after) = split_line(after);
                (line.trim(), after)
            }
        };
        if name == key {
            return Ok(Some(value));
        }
        rest = after.trim_start();
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_quoted_and_plain_values() {
        let text = "# note\r\nA='one\nB=inside' # note\n\n  B=two\r\nC=''";
        let values = ["A", "B", "C", "D"].map(|key| lookup(text, key).unwrap());
        assert_eq!(values, [Some("one\nB=inside"), Some("two"), Some(""), None]);
        assert_eq!(lookup("A=1\nB='open", "B"), Err(SyntaxError(2)));
        assert_eq!(lookup("words\nB=1", "B"), Err(SyntaxError(1)));
    }
}
