//! Reads a log from the start. Recovery truncates a torn tail; verification changes nothing.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::frame::{self, Broken, Record, RecordError};
use super::{FrameRef, SEGMENT_BYTES_MAX, Segment, Wal, segment_path};
use crate::fs::read_all;
use crate::{Disk, DiskError};

/// What a log was found to be.
pub struct Recovered {
    pub wal: Wal,
    /// Bytes of a torn frame that were cut.
    pub cut_bytes: u64,
}

/// Outcome of a verification.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Report {
    pub segments: u64,
    pub frames: u64,
    pub entries: u64,
    pub first_index: u64,
    pub last_index: u64,
    /// The record the log was created with.
    pub genesis: Bytes,
    /// Bytes of a torn last frame; a start would cut them.
    pub torn_bytes: u64,
}

#[derive(Default)]
struct Scan {
    segments: VecDeque<Segment>,
    frames: VecDeque<FrameRef>,
    next_frame: Option<u64>,
    first_index: u64,
    last_index: u64,
    genesis: Bytes,
    state: Bytes,
    report: Report,
}

/// A log that has been read and not yet changed.
pub struct Inspected {
    dir: PathBuf,
    scan: Scan,
}

/// Checks every frame and record without changing anything, so that the caller can decide whether to open the log.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Inspected, DiskError> {
    Ok(Inspected {
        dir: dir.to_owned(),
        scan: scan(disk, dir)?,
    })
}

impl Inspected {
    /// What the log holds.
    pub fn report(&self) -> Report {
        let scan = &self.scan;
        Report {
            segments: scan.segments.len() as u64,
            first_index: scan.first_index,
            last_index: scan.last_index,
            genesis: scan.genesis.clone(),
            ..scan.report
        }
    }

    /// Opens the log as [`recover`] does.
    pub fn recover(self, disk: Arc<dyn Disk>) -> Result<Recovered, DiskError> {
        open(disk, &self.dir, self.scan)
    }
}

/// Opens an existing log, cutting a torn tail. What is left is durable then: a process that was killed may have written
/// its last frame, or given a segment its name, and not have waited for the disk.
pub fn recover(disk: Arc<dyn Disk>, dir: &Path) -> Result<Recovered, DiskError> {
    inspect(disk.as_ref(), dir)?.recover(disk)
}

fn open(disk: Arc<dyn Disk>, dir: &Path, scan: Scan) -> Result<Recovered, DiskError> {
    let torn = scan.report.torn_bytes;
    let last = scan
        .segments
        .back()
        .expect("a log without segments is not scanned");
    let path = segment_path(dir, last.number);
    let active = disk.open(&path, false).map_err(DiskError::io("open", &path))?;
    if active.len().map_err(DiskError::io("stat", &path))? > last.bytes {
        active
            .truncate(last.bytes)
            .map_err(DiskError::io("truncate", &path))?;
    }
    active.sync().map_err(DiskError::io("sync", &path))?;
    disk.sync_dir(dir).map_err(DiskError::io("sync", dir))?;
    let wal = Wal {
        disk,
        dir: dir.to_owned(),
        segment_bytes_max: SEGMENT_BYTES_MAX,
        segments: scan.segments,
        active,
        reserved: 0,
        next_frame: scan.next_frame.unwrap_or(1),
        frames: scan.frames,
        first_index: scan.first_index,
        last_index: scan.last_index,
        genesis: scan.genesis,
        state: scan.state,
        buffer: Vec::new(),
        dirty_tail: false,
        compresses: false,
    };
    Ok(Recovered { wal, cut_bytes: torn })
}

/// Checks every frame and record without changing anything.
pub fn verify(disk: &dyn Disk, dir: &Path) -> Result<Report, DiskError> {
    Ok(inspect(disk, dir)?.report())
}

/// The numbers of the segments in a directory, ascending.
pub(super) fn segment_numbers(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, DiskError> {
    let mut numbers = Vec::new();
    for name in disk.list(dir).map_err(DiskError::io("list", dir))? {
        let number = name
            .strip_suffix(".wal")
            .and_then(|hex| u64::from_str_radix(hex, 16).ok());
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn scan(disk: &dyn Disk, dir: &Path) -> Result<Scan, DiskError> {
    let numbers = segment_numbers(disk, dir)?;
    for pair in numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            let path = segment_path(dir, pair[0] + 1);
            return Err(DiskError::corrupt(&path, 0, "this segment of the log is missing"));
        }
    }
    let Some(last) = numbers.last().copied() else {
        return Err(DiskError::corrupt(dir, 0, "the log has no segment"));
    };
    let mut scan = Scan::default();
    for number in numbers {
        scan.segment(disk, dir, number, number == last)?;
    }
    Ok(scan)
}

impl Scan {
    fn segment(&mut self, disk: &dyn Disk, dir: &Path, number: u64, last: bool) -> Result<(), DiskError> {
        let path = segment_path(dir, number);
        let bytes = Bytes::from(read_all(disk, &path).map_err(DiskError::io("read", &path))?);
        self.segments.push_back(Segment {
            number,
            first_index: self.last_index + 1,
            bytes: 0,
            saved: 0,
        });
        if bytes.starts_with(&frame::MAGIC_BEFORE) {
            return Err(DiskError::OldLog { path });
        }
        let (mut offset, mut saved) = (0, 0);
        // A segment has its name when its first frame is durable, so that one is there.
        while offset < bytes.len() || offset == 0 {
            let rest = bytes.slice(offset..);
            let found = match frame::check(&rest, offset as u64) {
                Ok(found) => found,
                Err(_) if offset > 0 && is_room(&rest) => break,
                Err(broken) if offset > 0 && last && is_torn(&rest, broken, self.next_frame) => {
                    // Without the room behind it.
                    let end = rest.iter().rposition(|byte| *byte != 0);
                    self.report.torn_bytes = end.map_or(0, |end| end as u64 + 1);
                    break;
                }
                Err(broken) => return Err(DiskError::corrupt(&path, offset as u64, broken.what())),
            };
            if self.next_frame.is_some_and(|expected| expected != found.number) {
                let what = format!("found frame {}, expected {:?}", found.number, self.next_frame);
                return Err(DiskError::corrupt(&path, offset as u64, what));
            }
            let place = (number, offset as u64, found.length);
            self.frame(&found, place, offset == 0)
                .map_err(|error| DiskError::corrupt(&path, offset as u64, error.to_string()))?;
            offset += found.length;
            saved += found.saved as u64;
        }
        let segment = self.segments.back_mut().expect("pushed above");
        (segment.bytes, segment.saved) = (offset as u64, saved);
        Ok(())
    }

    fn frame(
        &mut self,
        found: &frame::Frame,
        place: (u64, u64, usize),
        head: bool,
    ) -> Result<(), RecordError> {
        self.next_frame = Some(found.number + 1);
        self.report.frames += 1;
        let mut first = None;
        for (position, record) in frame::records(&found.records).enumerate() {
            match record? {
                Record::Head {
                    first_index,
                    last_index,
                    genesis,
                } if head && position == 0 => self.head(first_index, last_index, genesis)?,
                Record::Head { .. } => return Err(RecordError::UnexpectedHead),
                _ if head && position == 0 => return Err(RecordError::MissingHead),
                Record::State(state) => self.state = state,
                Record::Entry { index, .. } => {
                    if index > self.last_index + 1 || index == 0 {
                        return Err(RecordError::EntryGap(index, self.last_index));
                    }
                    if index < self.first_index {
                        // Entries of a removed segment were replaced by this one and its successors.
                        self.first_index = index;
                        self.frames.clear();
                    }
                    first.get_or_insert(index);
                    self.last_index = index;
                    self.report.entries += 1;
                }
            }
        }
        if let Some(first) = first {
            while self.frames.back().is_some_and(|frame| frame.first_index >= first) {
                self.frames.pop_back();
            }
            self.frames.push_back(FrameRef {
                first_index: first,
                segment: place.0,
                offset: place.1,
                length: u32::try_from(place.2).map_err(|_| RecordError::FrameTooLong)?,
            });
        }
        Ok(())
    }

    fn head(&mut self, first_index: u64, last_index: u64, genesis: Bytes) -> Result<(), RecordError> {
        if self.segments.len() > 1 && genesis != self.genesis {
            return Err(RecordError::ForeignSegment);
        }
        if self.segments.len() == 1 || last_index + 1 == first_index {
            // The oldest segment left, or one that follows a snapshot: the log starts here.
            self.frames.clear();
            self.first_index = if self.segments.len() == 1 {
                last_index + 1
            } else {
                first_index
            };
            self.last_index = last_index;
        } else if last_index != self.last_index {
            return Err(RecordError::SegmentGap(last_index, self.last_index));
        }
        self.genesis = genesis;
        let last = self
            .segments
            .back_mut()
            .expect("pushed before its frames are read");
        last.first_index = last_index + 1;
        Ok(())
    }
}

/// Whether there is nothing but room that was reserved. A byte of it may have been damaged: of a frame there would be more.
pub(super) fn is_room(rest: &[u8]) -> bool {
    const ZEROS: [u8; 4_096] = [0; 4_096];
    let written = rest
        .chunks(ZEROS.len())
        .filter(|part| **part != ZEROS[..part.len()])
        .flat_map(|part| part.iter().filter(|byte| **byte != 0));
    written.take(2).count() < 2
}

/// Whether what is behind the last good frame is an append the crash interrupted: the next frame, incomplete, and nothing
/// after it, since an append waits until the one before is durable.
fn is_torn(rest: &[u8], broken: Broken, next: Option<u64>) -> bool {
    let Some(next) = next else { return false };
    match broken {
        Broken::Torn(Some(header)) => {
            let behind = rest.get(header.frame_bytes()..).unwrap_or_default();
            header.number == next && is_room(behind)
        }
        // Where it would end is not known.
        Broken::Torn(None) => !frame::has_later(rest, next),
        Broken::Damaged(_) => false,
    }
}
