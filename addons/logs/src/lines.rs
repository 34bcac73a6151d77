//! Splits a chunk of a log file into lines.
//!
//! Runtimes write `TIME STREAM TAG TEXT`, where the tag `P` marks a fragment that the stream's next entry continues. A chunk
//! is consumed only up to a point where no line is unfinished, so a file offset is all the state there is.

use jiff::Timestamp;

use crate::limits::BATCH_RECORDS;

#[derive(Debug, PartialEq)]
pub struct Line {
    /// Where the line starts in the chunk.
    pub offset: usize,
    pub time: Option<Timestamp>,
    pub is_stderr: bool,
    pub text: Vec<u8>,
}

/// Returns lines and the number of bytes that they took. With `flush`, a chunk without a finished line yields the
/// unfinished ones.
pub fn split(chunk: &[u8], flush: bool) -> (Vec<Line>, usize) {
    let (mut lines, mut unfinished) = (Vec::new(), [None::<Line>, None]);
    let (mut offset, mut finished_lines, mut finished_bytes) = (0, 0, 0);
    for raw in chunk.split_inclusive(|byte| *byte == b'\n') {
        let entry = raw.strip_suffix(b"\n").or((flush && offset == 0).then_some(raw));
        let Some(entry) = entry.filter(|_| finished_lines < BATCH_RECORDS) else {
            break;
        };
        let (time, cri) = parse(entry);
        let (is_stderr, is_fragment, text) = cri.unwrap_or((false, false, entry));
        let slot = &mut unfinished[usize::from(is_stderr)];
        slot.get_or_insert(Line {
            offset,
            time,
            is_stderr,
            text: Vec::new(),
        })
        .text
        .extend_from_slice(text);
        lines.extend(slot.take_if(|_| !is_fragment));
        offset += raw.len();
        if unfinished.iter().all(Option::is_none) {
            (finished_lines, finished_bytes) = (lines.len(), offset);
        }
    }
    if flush && finished_bytes == 0 {
        lines.extend(unfinished.into_iter().flatten());
        return (lines, offset);
    }
    lines.truncate(finished_lines);
    (lines, finished_bytes)
}

/// Whether the stream is stderr, whether the entry is a fragment, and its text.
type CriFields<'a> = (bool, bool, &'a [u8]);

/// The leading timestamp, which components write too, and the other fields of a runtime's entry.
fn parse(entry: &[u8]) -> (Option<Timestamp>, Option<CriFields<'_>>) {
    let mut fields = entry.splitn(4, |byte| *byte == b' ');
    let time = fields
        .next()
        .and_then(|field| str::from_utf8(field).ok()?.parse().ok());
    let cri = match (time, fields.next(), fields.next()) {
        (Some(_), Some(stream @ (b"stdout" | b"stderr")), Some(tag)) => Some((
            stream == b"stderr",
            tag.starts_with(b"P"),
            fields.next().unwrap_or_default(),
        )),
        _ => None,
    };
    (time, cri)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIME: &str = "2026-01-01T00:00:00.5+01:00";

    fn texts(chunk: &str, flush: bool) -> Vec<String> {
        let (lines, _) = split(chunk.replace('@', TIME).as_bytes(), flush);
        lines
            .into_iter()
            .map(|line| String::from_utf8(line.text).unwrap().replace(TIME, "@"))
            .collect()
    }

    #[test]
    fn joins_fragments_around_the_other_stream() {
        assert_eq!(
            texts("@ stdout P a \n@ stderr F x\n@ stdout F  b\n@ stdout F\n", false),
            ["x", "a  b", ""]
        );
    }

    #[test]
    fn unfinished_lines_wait_for_a_flush() {
        for chunk in ["@ stdout P a\n", "@ stdout F a", "a"] {
            assert!(texts(chunk, false).is_empty());
            assert_eq!(texts(chunk, true), ["a"]);
        }
    }

    #[test]
    fn keeps_other_formats_whole() {
        assert_eq!(
            texts("@  INFO ready\nno stdout F time\n", false),
            ["@  INFO ready", "no stdout F time"]
        );
    }

    proptest! {
        #[test]
        fn any_chunk_size_keeps_each_stream_intact(
            entries in prop::collection::vec((0..2usize, "[PF]", "[a-z ]{0,9}"), 0..40),
            size in 50..400usize,
        ) {
            let (mut file, mut written, mut read) = (String::new(), [vec![], vec![]], [vec![], vec![]]);
            for (stream, tag, text) in entries {
                file += &format!("{TIME} {} {tag} {text}\n", ["stdout", "stderr"][stream]);
                written[stream].extend(text.bytes());
            }
            let mut rest = file.as_bytes();
            while !rest.is_empty() {
                let (lines, taken) = split(&rest[..size.min(rest.len())], true);
                prop_assert!(taken > 0);
                lines.into_iter().for_each(|line| read[usize::from(line.is_stderr)].extend(line.text));
                rest = &rest[taken..];
            }
            prop_assert_eq!(read, written);
        }
    }
}
