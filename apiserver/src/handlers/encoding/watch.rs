//! Frames of a watch stream.

use bytes::Bytes;
use keelson_machinery::{Status, Value};
use keelson_schema::{protobuf as schema_protobuf, yaml};

use super::protobuf::{Frame, Raw};
use super::{View, beta, metadata, object, protobuf, table};
use crate::cache::entry::{Entry, Event, EventType, FrameKind};
use crate::limits::LONG_WORK_BYTES;
use crate::long_work::aside_if;
use crate::registry::Served;
use crate::wire::Rope;
use crate::wire::negotiate::{Encoding, Form, Shape};

/// Makes the frames of one watch.
#[derive(Debug)]
pub struct Framer {
    form: Form,
    view: View,
    /// Whether a table's columns were sent.
    columns_sent: bool,
    pub(crate) drops_managed_fields: bool,
    /// Whether tables and metadata are sent as `v1beta1`.
    pub(crate) is_beta: bool,
}

impl Framer {
    pub fn new(form: Form, view: View) -> Self {
        Self {
            form,
            view,
            columns_sent: false,
            drops_managed_fields: false,
            is_beta: false,
        }
    }

    pub fn shape(&self) -> Shape {
        self.form.shape
    }

    /// Ages are counted to here from now on.
    pub fn set_now(&mut self, now: jiff::Timestamp) {
        self.view.now = now;
    }

    /// A change; `None` of one from nothing to nothing.
    pub fn event(
        &mut self,
        served: &Served,
        event: &Event,
        kind: EventType,
    ) -> Result<Option<Bytes>, Status> {
        let Some(entry) = event.object(kind) else {
            return Ok(None);
        };
        let frame_kind = match (self.form.encoding, self.form.shape) {
            // Only the cached version's form is the same for every watcher.
            _ if served.conversion.is_some() || self.is_beta => None,
            (Encoding::Json, Shape::Whole) => Some(FrameKind::Json),
            (Encoding::Json, Shape::Metadata) => Some(FrameKind::MetadataJson),
            (Encoding::Protobuf, Shape::Whole) => Some(FrameKind::Protobuf),
            (Encoding::Protobuf, Shape::Metadata) => Some(FrameKind::MetadataProtobuf),
            _ => None,
        };
        let event = if self.drops_managed_fields {
            event.twin()
        } else {
            event
        };
        // A JSON frame of the cached version is only a copy.
        let is_long = entry.text.len() >= LONG_WORK_BYTES && frame_kind != Some(FrameKind::Json);
        let mut make = || {
            let mut out = Rope::default();
            aside_if(is_long, || self.write(served, kind.as_str(), entry, &mut out))?;
            Ok(out.join())
        };
        match frame_kind {
            Some(frame_kind) => event.frame(frame_kind, kind, make),
            None => make(),
        }
        .map(Some)
    }

    /// Appends an object of the initial state.
    pub fn initial(&mut self, served: &Served, entry: &Entry, out: &mut Rope) -> Result<(), Status> {
        self.write(served, "ADDED", entry, out)
    }

    fn write(&mut self, served: &Served, kind: &str, entry: &Entry, out: &mut Rope) -> Result<(), Status> {
        let (encoding, shape) = (self.form.encoding, self.form.shape);
        let short = self
            .drops_managed_fields
            .then(|| entry.without_managed_fields())
            .flatten();
        let entry = short.as_ref().unwrap_or(entry);
        match (encoding, shape) {
            (Encoding::Json, Shape::Whole | Shape::Metadata) if !self.is_beta => {
                open(kind, out);
                match shape {
                    Shape::Metadata => metadata::write_partial(entry, out),
                    _ => object::write_versioned(served, entry, out),
                }
                out.put(CLOSE);
            }
            (Encoding::Protobuf, Shape::Whole | Shape::Metadata) if !self.is_beta => {
                let raw = Raw::of(served, entry, shape)?;
                Frame::of(served, shape).event(kind, &raw, out);
            }
            _ => {
                let json = match shape {
                    Shape::Whole => object::versioned(served, &entry.json()),
                    Shape::Metadata => metadata::partial(&entry.json()),
                    Shape::Table => {
                        let first = !std::mem::replace(&mut self.columns_sent, true);
                        table::of_event(served, entry, self.view, first)
                    }
                };
                out.share(self.wrap(kind, &self.versioned(json))?);
            }
        }
        Ok(())
    }

    /// How far the stream has come; `initial_end` ends the initial events.
    pub fn bookmark(&self, served: &Served, revision: i64, initial_end: bool) -> Result<Bytes, Status> {
        let annotations = match initial_end {
            true => r#","annotations":{"k8s.io/initial-events-end":"true"}"#,
            false => "",
        };
        let meta = format!(r#"{{"resourceVersion":"{revision}"{annotations}}}"#);
        let empty: Bytes = format!("{}\"metadata\":{meta}}}", served.head).into();
        let json: Bytes = match self.form.shape {
            Shape::Whole => empty,
            Shape::Metadata => metadata::partial(format!(r#"{{"metadata":{meta}}}"#).as_bytes()),
            Shape::Table => table::of_bookmark(served, &empty, self.view, !self.columns_sent),
        };
        self.wrap("BOOKMARK", &self.versioned(json))
    }

    /// A table or metadata in the requested version of `meta.k8s.io`.
    fn versioned(&self, json: Bytes) -> Bytes {
        if self.is_beta {
            beta::single(json, self.view)
        } else {
            json
        }
    }

    /// The end of a stream that cannot go on.
    pub fn error(&self, status: &Status) -> Bytes {
        let json = object::plain_json(&status.to_value());
        self.wrap("ERROR", &json).unwrap_or_default()
    }

    fn wrap(&self, kind: &str, json: &[u8]) -> Result<Bytes, Status> {
        match self.form.encoding {
            Encoding::Json => {
                let mut out = Rope::default();
                open(kind, &mut out);
                out.put(json);
                out.put(CLOSE);
                Ok(out.join())
            }
            Encoding::Protobuf => {
                let framed = protobuf::framed(json)?;
                Ok(schema_protobuf::encode_watch_event(kind, &framed).into())
            }
            Encoding::Yaml => {
                let value: Value =
                    serde_json::from_slice(json).map_err(|error| Status::internal(error.to_string()))?;
                let event = serde_json::json!({"type": kind, "object": value});
                Ok(format!("{}---\n", yaml::to_string(&event)).into())
            }
        }
    }
}

/// Opens a JSON frame.
fn open(kind: &str, out: &mut Rope) {
    out.put(b"{\"type\":\"");
    out.put(kind.as_bytes());
    out.put(b"\",\"object\":");
}

pub(super) const CLOSE: &[u8] = b"}\n";

/// The content type of a watch.
pub fn content_type(form: Form) -> &'static str {
    match form.encoding {
        Encoding::Json => "application/json",
        Encoding::Yaml => "application/yaml;stream=watch",
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
    }
}

/// Splits consecutive frames into their events, for a transport with framing of its own.
pub fn unframe(mut frames: Bytes, encoding: Encoding) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let (start, end) = match encoding {
            Encoding::Protobuf => (4, 4 + u32::from_be_bytes(*frames.first_chunk()?) as usize),
            Encoding::Json => (0, memchr::memchr(b'\n', &frames)? + 1),
            Encoding::Yaml => (0, memchr::memmem::find(&frames, b"\n---\n")? + 5),
        };
        Some(frames.split_to(end).slice(start..))
    })
}
