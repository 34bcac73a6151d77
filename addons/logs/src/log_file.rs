//! One open log file. It stays readable when it is renamed or deleted.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use nix::fcntl::OFlag;

use crate::checkpoint::Position;
use crate::limits::{CHUNK_BYTES, SETTLE};
use crate::lines;
use crate::record::{Origin, Record};

/// Bytes that [`Position::head`] covers. They include the first line's timestamp.
const HEAD_BYTES: u64 = 256;

pub struct LogFile {
    file: File,
    /// The name up to its first dot.
    stem: OsString,
    /// As of the last `refresh`.
    pub metadata: Metadata,
    /// After what was read.
    pub position: Position,
    /// After what the sink has taken.
    pub delivered: Position,
}

impl LogFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags.bits()).open(path)?;
        Ok(Self {
            metadata: file.metadata()?,
            position: Position::default(),
            delivered: Position::default(),
            stem: path.file_prefix().unwrap_or_default().to_owned(),
            file,
        })
    }

    /// Starts over if the content is no longer what was read.
    pub fn refresh(&mut self) -> io::Result<()> {
        self.metadata = self.file.metadata()?;
        let offset = self.position.offset;
        if self.metadata.len() < offset || self.position_at(offset)? != self.position {
            (self.position, self.delivered) = Default::default();
        }
        Ok(())
    }

    pub fn is_deleted(&self) -> bool {
        self.metadata.nlink() == 0
    }

    pub fn unread_bytes(&self) -> u64 {
        self.metadata.len().saturating_sub(self.position.offset)
    }

    /// Whether `next` replaced this file in a rotation, as opposed to a container restart.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        self.stem == next.stem
    }

    /// The next chunk's records; none while its only line is unfinished. A rotation can split a line, so the chunk extends
    /// into the `next` file.
    pub fn read(&mut self, origin: &Arc<Origin>, next: Option<&mut Self>) -> io::Result<Vec<Record>> {
        let (start, modified) = (self.position.offset, self.metadata.modified()?);
        let mut chunk = self.peek(CHUNK_BYTES)?;
        let own_bytes = chunk.len();
        let (mut lines, mut taken) = lines::split(&chunk, false);
        let next = next.filter(|_| taken == 0 && chunk.ends_with(b"\n"));
        if let Some(next) = &next {
            chunk.extend(next.peek(CHUNK_BYTES - own_bytes)?);
        }
        if taken == 0 {
            let is_settled = modified.elapsed().unwrap_or_else(|ahead| ahead.duration()) >= SETTLE;
            (lines, taken) = lines::split(
                &chunk,
                is_settled || self.is_deleted() || chunk.len() == CHUNK_BYTES,
            );
        }
        let end = self.position_at(start + taken.min(own_bytes) as u64)?;
        if let Some(next) = next {
            next.position =
                next.position_at(next.position.offset + taken.saturating_sub(own_bytes) as u64)?;
        }
        self.position = end;
        let fallback = Timestamp::try_from(modified).unwrap_or_default();
        let records = lines.into_iter().map(|line| Record {
            origin: origin.clone(),
            position: format!("{}:{}", self.metadata.ino(), start + line.offset as u64),
            time: line.time.unwrap_or(fallback),
            is_stderr: line.is_stderr,
            message: String::from_utf8_lossy(&line.text).into_owned(),
        });
        Ok(records.collect())
    }

    fn peek(&self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut chunk = vec![0; self.unread_bytes().min(bytes_max as u64) as usize];
        self.file.read_exact_at(&mut chunk, self.position.offset)?;
        Ok(chunk)
    }

    fn position_at(&self, offset: u64) -> io::Result<Position> {
        let mut head = vec![0; offset.min(HEAD_BYTES) as usize];
        self.file.read_exact_at(&mut head, 0)?;
        Ok(Position {
            offset,
            head: crc32fast::hash(&head),
        })
    }
}
