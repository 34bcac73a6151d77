//! Response encodings: JSON, YAML, protobuf, Table and PartialObjectMetadata.
//!
//! Cached JSON is sent unchanged. Protobuf messages and table rows are cached per object version; the rest is encoded per
//! response, or once per watch event.

pub(crate) mod beta;
pub mod list;
pub mod metadata;
pub mod object;
pub mod protobuf;
pub(crate) mod shared;
pub mod table;
pub mod watch;

use jiff::Timestamp;
use keelson_machinery::Status;

pub use crate::cache::{message, row};
use crate::wire::negotiate::{Encoding, Form};

/// How much of the object a table's row carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    Metadata,
    Object,
}

/// Per-request options for encoding.
#[derive(Clone, Copy, Debug)]
pub struct View {
    pub include: IncludeObject,
    /// Ages are counted to here.
    pub now: Timestamp,
}

/// The form for the answer to a write that has succeeded, after encoding it in `form` has failed with `error`.
///
/// Only protobuf refuses stored values, and JSON holds them all. A failure in another encoding stays an error.
pub(crate) fn fallback(form: Form, error: Status) -> Result<Form, Status> {
    match form.encoding {
        Encoding::Protobuf => Ok(Form {
            encoding: Encoding::Json,
            ..form
        }),
        Encoding::Json | Encoding::Yaml => Err(error),
    }
}
