//! A safe interface to the event parser of libyaml.
//!
//! Kubernetes' YAML library is a port of libyaml, so both have the same grammar and error texts. YAML 1.2 parsers
//! reject manifests that kubectl accepts, and serde_yaml does not tell quoted scalars from plain ones.

#![expect(unsafe_code, reason = "libyaml has a C-style interface")]

use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem::MaybeUninit;

use super::Error;

pub(super) struct Event {
    pub kind: EventKind,
    pub anchor: Option<String>,
    /// Counted from 1.
    pub line: u64,
}

pub(super) enum EventKind {
    Alias(String),
    Scalar(Scalar),
    SequenceStart,
    MappingStart,
    /// The end of a sequence, a mapping or the stream.
    End,
}

pub(super) struct Scalar {
    pub text: String,
    pub tag: Option<String>,
    /// Neither quoted nor a block.
    pub plain: bool,
}

pub(super) struct Parser<'input> {
    /// An owned allocation. The parser points to itself, so it must not move.
    raw: *mut libyaml_rs::yaml_parser_t,
    input: PhantomData<&'input [u8]>,
}

impl<'input> Parser<'input> {
    pub fn new(input: &'input [u8]) -> Self {
        let raw = Box::into_raw(Box::<libyaml_rs::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: `raw` is valid for writes until `drop`, and `input` outlives the parser.
        unsafe {
            assert!(
                libyaml_rs::yaml_parser_initialize(raw).ok,
                "allocate the YAML parser"
            );
            libyaml_rs::yaml_parser_set_input_string(raw, input.as_ptr(), input.len() as u64);
        }
        Self {
            raw,
            input: PhantomData,
        }
    }

    /// The next event, skipping document boundaries.
    pub fn next(&mut self) -> Result<Event, Error> {
        loop {
            let mut raw = MaybeUninit::<libyaml_rs::yaml_event_t>::uninit();
            // SAFETY: the parser is initialized. A successful call initializes the event, which is copied before it is freed.
            let event = unsafe {
                if !libyaml_rs::yaml_parser_parse(self.raw, raw.as_mut_ptr()).ok {
                    return Err(self.error());
                }
                let event = copy_event(raw.assume_init_ref());
                libyaml_rs::yaml_event_delete(raw.as_mut_ptr());
                event
            };
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    fn error(&self) -> Error {
        // SAFETY: the parser is initialized.
        let parser = unsafe { &*self.raw };
        // SAFETY: `problem` is null or a static C string.
        let problem = unsafe { copy_text(parser.problem.cast()) }.unwrap_or_default();
        // Upstream omits the first line, and counts from 1 only in scanner errors.
        let line = parser.problem_mark.line;
        let line = (line > 0).then(|| line + u64::from(parser.error == libyaml_rs::YAML_SCANNER_ERROR));
        Error::Syntax { line, problem }
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `new` allocated and initialized the parser, and nothing else frees it.
        unsafe {
            libyaml_rs::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw));
        }
    }
}

/// # Safety
/// The event comes from a successful `yaml_parser_parse` and has not been deleted.
unsafe fn copy_event(event: &libyaml_rs::yaml_event_t) -> Option<Event> {
    // SAFETY: each arm reads the union member that the event's type selects; its pointers live as long as the event.
    let (kind, anchor) = unsafe {
        match event.type_ {
            libyaml_rs::YAML_STREAM_START_EVENT
            | libyaml_rs::YAML_DOCUMENT_START_EVENT
            | libyaml_rs::YAML_DOCUMENT_END_EVENT => {
                return None;
            }
            libyaml_rs::YAML_ALIAS_EVENT => (
                EventKind::Alias(copy_text(event.data.alias.anchor).unwrap_or_default()),
                None,
            ),
            libyaml_rs::YAML_SCALAR_EVENT => {
                let data = &event.data.scalar;
                let bytes = std::slice::from_raw_parts(data.value, data.length as usize);
                let scalar = Scalar {
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    tag: copy_text(data.tag),
                    plain: data.style == libyaml_rs::YAML_PLAIN_SCALAR_STYLE,
                };
                (EventKind::Scalar(scalar), copy_text(data.anchor))
            }
            libyaml_rs::YAML_SEQUENCE_START_EVENT => (
                EventKind::SequenceStart,
                copy_text(event.data.sequence_start.anchor),
            ),
            libyaml_rs::YAML_MAPPING_START_EVENT => (
                EventKind::MappingStart,
                copy_text(event.data.mapping_start.anchor),
            ),
            _ => (EventKind::End, None),
        }
    };
    Some(Event {
        kind,
        anchor,
        line: event.start_mark.line + 1,
    })
}

/// # Safety
/// `text` is null or a C string.
unsafe fn copy_text(text: *const u8) -> Option<String> {
    // SAFETY: guaranteed by the caller.
    (!text.is_null()).then(|| {
        unsafe { CStr::from_ptr(text.cast()) }
            .to_string_lossy()
            .into_owned()
    })
}
