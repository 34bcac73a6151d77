//! Lists and watches in gzip that cost no compression for each reader.
//!
//! Each version of an object is compressed once, in JSON without `managedFields`. A response joins those blocks with
//! its own text, which it leaves uncompressed.

use bytes::Bytes;
use flate2::Compression;
use http::{HeaderValue, StatusCode, header};
use keelson_machinery::Status;

use super::list::{self, Entries, Variant};
use super::protobuf::ListMeta;
use super::watch::{self, Framer};
use crate::cache::entry::{Entry, Event, EventType};
use crate::long_work::aside_for_bytes;
use crate::registry::Served;
use crate::wire::Rope;
use crate::wire::body::{self, Body, Response};
use crate::wire::gzip::{Blocks, Member};
use crate::wire::negotiate::{Encoding, Form};

/// Many readers share the result, so it is worth more time than a single response.
const LEVEL: Compression = Compression::new(6);

fn write_object(member: &mut Member, entry: &Entry, out: &mut Rope) {
    let json = || {
        let (short, mut json) = (entry.without_managed_fields(), Rope::default());
        short.as_ref().unwrap_or(entry).write_json(0, &mut json);
        json
    };
    let compress = || aside_for_bytes(entry.text.len(), || Blocks::compress(json(), LEVEL));
    match entry.compressed(compress) {
        Some(blocks) => member.share(blocks, out),
        None => member.store(json().join(), out),
    }
}

/// A response with a body from this module.
pub(crate) fn respond(body: Body) -> Response {
    let mut response = body::response(StatusCode::OK, Encoding::Json.content_type(), body);
    let gzip = HeaderValue::from_static("gzip");
    response.headers_mut().insert(header::CONTENT_ENCODING, gzip);
    response
}

/// A list. Unlike in other lists of built-in kinds, its items have `kind` and `apiVersion`.
pub(crate) fn list(served: &Served, entries: Entries, meta: &ListMeta) -> Body {
    let mut head = list::head(served, meta, Form::PLAIN, Variant::default());
    let (mut member, mut next) = (Some(Member::default()), 0);
    Body::pieces(move |out| {
        let Some(mut open) = member.take() else {
            return false;
        };
        open.store(std::mem::take(&mut head), out);
        if let Some(entry) = entries.get(next) {
            if next > 0 {
                open.store(Bytes::from_static(b","), out);
            }
            write_object(&mut open, entry, out);
            (member, next) = (Some(open), next + 1);
        } else {
            open.store(Bytes::from_static(list::FOOT.as_bytes()), out);
            out.share(open.finish().join());
        }
        true
    })
}

/// The frames of a watch: those of its [`Framer`], or the same events in gzip. Every frame must be sent, in order.
pub(crate) struct Frames {
    pub(crate) framer: Framer,
    member: Option<Box<Member>>,
}

impl Frames {
    pub(crate) fn new(framer: Framer, is_shared: bool) -> Self {
        let member = is_shared.then(Box::default);
        Self { framer, member }
    }

    pub(crate) fn initial(&mut self, served: &Served, entry: &Entry, out: &mut Rope) -> Result<(), Status> {
        let Some(member) = &mut self.member else {
            return self.framer.initial(served, entry, out);
        };
        write_event(member, EventType::Added, entry, out);
        Ok(())
    }

    pub(crate) fn event(
        &mut self,
        served: &Served,
        event: &Event,
        kind: EventType,
    ) -> Result<Option<Bytes>, Status> {
        let Some(member) = &mut self.member else {
            return self.framer.event(served, event, kind);
        };
        Ok(event.object(kind).map(|entry| {
            let mut out = Rope::default();
            write_event(member, kind, entry, &mut out);
            out.join()
        }))
    }

    pub(crate) fn bookmark(&mut self, served: &Served, revision: i64, initial_end: bool) -> Option<Bytes> {
        let frame = self.framer.bookmark(served, revision, initial_end).ok()?;
        Some(self.stored(frame))
    }

    pub(crate) fn error(&mut self, status: &Status) -> Bytes {
        let frame = self.framer.error(status);
        self.stored(frame)
    }

    /// What follows the last frame, if anything. Returns it once.
    pub(crate) fn finish(&mut self) -> Option<Rope> {
        self.member.take().map(|member| member.finish())
    }

    fn stored(&mut self, frame: Bytes) -> Bytes {
        let Some(member) = &mut self.member else {
            return frame;
        };
        let mut out = Rope::default();
        member.store(frame, &mut out);
        out.join()
    }
}

fn write_event(member: &mut Member, kind: EventType, entry: &Entry, out: &mut Rope) {
    let opening = match kind {
        EventType::Added => r#"{"type":"ADDED","object":"#,
        EventType::Modified => r#"{"type":"MODIFIED","object":"#,
        EventType::Deleted => r#"{"type":"DELETED","object":"#,
    };
    member.store(Bytes::from_static(opening.as_bytes()), out);
    write_object(member, entry, out);
    member.store(Bytes::from_static(watch::CLOSE), out);
}
