//! Where a document is written: into one buffer, or in parts to a caller that keeps them in a smaller form.

/// A part is passed on after the entry that makes it this long.
const PART_BYTES: usize = 256 * 1024;

/// Receives a part of a document, and the index at which to insert it among the parts so far.
///
/// That is the end, except for the length of a protobuf section, which is known only after its content.
pub type Sink<'a> = &'a mut dyn FnMut(usize, &[u8]);

#[derive(Default)]
pub(crate) struct Output<'a> {
    /// What has not been passed on. Without a sink, that is everything.
    pub(crate) open: Vec<u8>,
    sink: Option<Sink<'a>>,
    parts: usize,
    passed_bytes: usize,
    last_passed: Option<u8>,
}

/// A place at which bytes will be inserted.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    part: usize,
    offset: usize,
}

impl<'a> Output<'a> {
    pub(crate) fn in_parts(sink: Sink<'a>) -> Self {
        Self {
            sink: Some(sink),
            ..Self::default()
        }
    }

    pub(crate) fn last(&self) -> Option<u8> {
        self.open.last().copied().or(self.last_passed)
    }

    pub(crate) fn end_entry(&mut self) {
        if self.open.len() >= PART_BYTES {
            self.pass_on();
        }
    }

    pub(crate) fn mark(&mut self) -> Mark {
        self.pass_on();
        Mark {
            part: self.parts,
            offset: self.passed_bytes + self.open.len(),
        }
    }

    pub(crate) fn bytes_after(&self, mark: Mark) -> usize {
        self.passed_bytes + self.open.len() - mark.offset
    }

    /// Later marks become invalid.
    pub(crate) fn insert(&mut self, mark: Mark, bytes: &[u8]) {
        if let Some(sink) = &mut self.sink {
            sink(mark.part, bytes);
            self.parts += 1;
            self.passed_bytes += bytes.len();
        } else {
            self.open.splice(mark.offset..mark.offset, bytes.iter().copied());
        }
    }

    /// The document; empty if a sink has it.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.pass_on();
        self.open
    }

    fn pass_on(&mut self) {
        if let Some(sink) = &mut self.sink
            && !self.open.is_empty()
        {
            sink(self.parts, &self.open);
            self.parts += 1;
            self.passed_bytes += self.open.len();
            self.last_passed = self.open.last().copied();
            self.open.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::protobuf::Protobuf;
    use crate::{Document, Writer};

    /// Nested and empty sections, and entries that fill a part.
    fn write(mut out: impl Writer) -> Vec<u8> {
        let large = json!({"description": "a".repeat(PART_BYTES)});
        out.entry("openapi", &json!("3.0.0"));
        out.section("paths");
        out.close();
        out.section("components");
        out.section("schemas");
        out.entry("a", &large);
        out.entry("b", &large);
        out.entry("c", &json!({"type": "object"}));
        out.close();
        out.close();
        out.finish()
    }

    #[test]
    fn parts_add_up_to_the_whole_document() {
        for is_json in [true, false] {
            let document = |out: Output<'_>| match is_json {
                true => write(Document { out }),
                false => write(Protobuf::v3().with_output(out)),
            };
            let mut parts: Vec<Vec<u8>> = Vec::new();
            let mut keep = |index: usize, part: &[u8]| parts.insert(index, part.to_vec());
            assert!(document(Output::in_parts(&mut keep)).is_empty());
            let whole = document(Output::default());
            assert!(whole.len() > 2 * PART_BYTES);
            assert!(parts.iter().all(|part| part.len() < 2 * PART_BYTES));
            assert!(parts.concat() == whole, "JSON: {is_json}");
        }
    }
}
