//! The write-ahead log: segments of checksummed frames, with one frame and one fsync per batch.
//!
//! A frame holds the records of one `append`; `frame` describes the layout. Frames are numbered without gaps across
//! segments, so a missing, swapped or foreign one is detected. Each append waits for the previous one, so only the last
//! frame of the last segment can be incomplete after a crash. It is truncated if the file ends in it or one of its
//! sectors was never written. Any other mismatch is reported as corruption and not repaired, because the data may have
//! been acknowledged. A segment may end with preallocated zeros, so that an append changes no file metadata.
//!
//! Payloads are opaque: the Raft layer encodes the genesis record, the hard state and entries. An entry whose index is
//! not above the last one replaces the log from there, as Raft's conflict rule requires.

mod decompress;
mod frame;
mod salvage;
mod scan;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use bytes::Bytes;

pub use decompress::decompress;
pub use frame::Record;
pub use salvage::{Salvaged, salvage};
pub use scan::{Inspected, Recovered, Report, inspect, recover, verify};

use crate::fs::temporary;
use crate::{Disk, DiskError, DiskFile};

/// A segment is closed when it has passed this size, counted before compression.
pub const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// Longest frame that is written or believed; a longer length is damage. Whoever appends cuts before: see
/// `WalBatch::bytes`.
pub const FRAME_BYTES_MAX: usize = 256 << 20;

/// Room reserved at a time, and the share of a disk's free bytes it may be.
const RESERVED_BYTES: u64 = 16 << 20;
const RESERVED_SHARE: u64 = 16;
/// Room that is kept from one append to the next.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Where the entries of one frame are.
#[derive(Debug, Clone, Copy)]
struct FrameRef {
    first_index: u64,
    segment: u64,
    offset: u64,
    length: u32,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    /// Index of the first entry that was appended to this or a later segment.
    first_index: u64,
    bytes: u64,
    /// Bytes that compression has saved.
    saved: u64,
}

/// The open log. One writer; readers go through it.
pub struct Wal {
    disk: std::sync::Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes_max: u64,
    segments: VecDeque<Segment>,
    active: Box<dyn DiskFile>,
    /// Up to where the active segment has its room; nothing is reserved before an append passes it.
    reserved: u64,
    next_frame: u64,
    frames: VecDeque<FrameRef>,
    first_index: u64,
    last_index: u64,
    genesis: Bytes,
    state: Bytes,
    buffer: Vec<u8>,
    /// A failed write leaves the tail in doubt; the next append starts by cutting it.
    dirty_tail: bool,
    compresses: bool,
}

/// Records collected for one append.
#[derive(Debug, Default)]
pub struct WalBatch {
    records: Vec<u8>,
    first_index: Option<u64>,
    last_index: Option<u64>,
    state: Option<Bytes>,
}

impl WalBatch {
    /// Adds an entry; indexes within a batch ascend by one.
    pub fn entry(&mut self, index: u64, encoded_len: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        frame::put_entry(&mut self.records, index, encoded_len, encode);
        self.first_index.get_or_insert(index);
        self.last_index = Some(index);
    }

    /// Sets the hard state.
    pub fn state(&mut self, state: Bytes) {
        frame::put_state(&mut self.records, &state);
        self.state = Some(state);
    }

    /// Makes the batch empty, and keeps its room for the next.
    pub fn clear(&mut self) {
        let mut records = std::mem::take(&mut self.records);
        records.clear();
        records.shrink_to(KEPT_BYTES_MAX);
        *self = Self {
            records,
            ..Self::default()
        };
    }

    /// Bytes collected so far.
    pub fn bytes(&self) -> usize {
        self.records.len()
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Wal {
    /// Makes a new log whose entries start after `last_index` (what a snapshot holds).
    pub fn create(
        disk: std::sync::Arc<dyn Disk>,
        dir: &Path,
        genesis: Bytes,
        state: Bytes,
        last_index: u64,
    ) -> Result<Self, DiskError> {
        disk.create_dir(dir).map_err(DiskError::io("create", dir))?;
        let path = temporary(&segment_path(dir, 1));
        let active = disk.open(&path, true).map_err(DiskError::io("create", &path))?;
        let mut wal = Self {
            disk,
            dir: dir.to_owned(),
            segment_bytes_max: SEGMENT_BYTES_MAX,
            segments: VecDeque::new(),
            active,
            reserved: 0,
            next_frame: 1,
            frames: VecDeque::new(),
            first_index: last_index + 1,
            last_index,
            genesis,
            state,
            buffer: Vec::new(),
            dirty_tail: false,
            compresses: false,
        };
        wal.start_segment(1)?;
        Ok(wal)
    }

    /// Index of the oldest entry that can be read.
    pub fn first_index(&self) -> u64 {
        self.first_index
    }

    /// Index of the newest entry; one less than `first_index` when there is none.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// The record the log was created with.
    pub fn genesis(&self) -> &Bytes {
        &self.genesis
    }

    /// The last hard state.
    pub fn state(&self) -> &Bytes {
        &self.state
    }

    /// Bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Bytes that all segments would have without compression.
    pub fn plain_bytes(&self) -> u64 {
        self.segments
            .iter()
            .map(|segment| segment.bytes + segment.saved)
            .sum()
    }

    /// Bytes of the segments that began after entry `after` and not after entry `until`, as stored and without compression.
    pub fn bytes_between(&self, after: u64, until: u64) -> (u64, u64) {
        let later = self
            .segments
            .iter()
            .filter(|segment| (after + 1..=until).contains(&segment.first_index));
        later.fold((0, 0), |(stored, plain), segment| {
            (stored + segment.bytes, plain + segment.bytes + segment.saved)
        })
    }

    /// The index at which to compact so that the fewest segments up to entry `index` stay that have `plain_bytes`
    /// without compression; 0 if all of them have less.
    pub fn compaction_keeping(&self, index: u64, plain_bytes: u64) -> u64 {
        let mut earlier = self
            .segments
            .iter()
            .rev()
            .filter(|segment| segment.first_index <= index);
        let mut kept = 0;
        let oldest = earlier.find(|segment| {
            kept += segment.bytes + segment.saved;
            kept >= plain_bytes
        });
        oldest.map_or(0, |segment| segment.first_index.saturating_sub(1))
    }

    /// Whether later appends are compressed. Both forms are always read, but 0.2.0 reads only plain frames.
    pub fn set_compression(&mut self, compresses: bool) {
        self.compresses = compresses;
    }

    /// Writes a batch and makes it durable. After an error nothing of it counts, and the call may be repeated.
    pub fn append(&mut self, batch: &WalBatch) -> Result<(), DiskError> {
        if self.tail().bytes + self.tail().saved >= self.segment_bytes_max {
            let (number, bytes) = (self.tail().number + 1, self.tail().bytes);
            self.start_segment(number)?;
            self.give_back(number - 1, bytes);
        }
        let (offset, length) = self.write_frame(&batch.records)?;
        let segment = self.tail().number;
        if let (Some(first), Some(last)) = (batch.first_index, batch.last_index) {
            while self.frames.back().is_some_and(|frame| frame.first_index >= first) {
                self.frames.pop_back();
            }
            self.frames.push_back(FrameRef {
                first_index: first,
                segment,
                offset,
                length,
            });
            self.last_index = last;
        }
        if let Some(state) = &batch.state {
            self.state = state.clone();
        }
        Ok(())
    }

    /// Reads entries from `low` up to but not including `high`, at least one and about `bytes_max`.
    pub fn read(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<(u64, Bytes)>, DiskError> {
        assert!(
            low >= self.first_index && high <= self.last_index + 1,
            "entries {low}..{high} are not in the log"
        );
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut place = self
            .frames
            .partition_point(|frame| frame.first_index <= low)
            .saturating_sub(1);
        let mut next = low;
        while next < high && (entries.is_empty() || bytes < bytes_max) {
            let Some(frame) = self.frames.get(place) else {
                return Err(DiskError::corrupt(
                    &self.dir,
                    0,
                    format!("entry {next} is not in any frame"),
                ));
            };
            let end = self
                .frames
                .get(place + 1)
                .map_or(high, |after| after.first_index.min(high));
            for (index, data) in self.read_frame(frame)? {
                if index == next && index < end && (entries.is_empty() || bytes < bytes_max) {
                    bytes += data.len() as u64;
                    entries.push((index, data));
                    next += 1;
                }
            }
            place += 1;
        }
        Ok(entries)
    }

    /// Forgets entries up to and including `index`, which a durable snapshot holds; removes whole segments.
    pub fn compact(&mut self, index: u64) -> Result<(), DiskError> {
        if index < self.first_index {
            return Ok(());
        }
        self.first_index = index + 1;
        self.last_index = self.last_index.max(index);
        while self.frames.len() > 1 && self.frames[1].first_index <= self.first_index {
            self.frames.pop_front();
        }
        while self.segments.len() > 1 && self.segments[1].first_index <= index + 1 {
            let path = segment_path(&self.dir, self.segments[0].number);
            self.disk.remove(&path).map_err(DiskError::io("remove", &path))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Starts over after a snapshot that is ahead of, or conflicts with, the whole log.
    pub fn reset(&mut self, state: Bytes, last_index: u64) -> Result<(), DiskError> {
        self.state = state;
        self.frames.clear();
        self.first_index = last_index + 1;
        self.last_index = last_index;
        let number = self.tail().number + 1;
        self.start_segment(number)?;
        while self.segments.len() > 1 {
            let path = segment_path(&self.dir, self.segments[0].number);
            self.disk.remove(&path).map_err(DiskError::io("remove", &path))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    /// For tests: smaller segments.
    #[must_use]
    pub fn with_segment_bytes_max(mut self, bytes: u64) -> Self {
        self.segment_bytes_max = bytes;
        self
    }

    fn tail(&self) -> &Segment {
        self.segments.back().expect("a log has at least one segment")
    }

    /// Opens a new segment, whose first frame repeats what is needed without the older ones. It has its name when that
    /// frame is durable: a crash must not leave a log that has no frame at all.
    fn start_segment(&mut self, number: u64) -> Result<(), DiskError> {
        // Only the last segment may end in an incomplete frame.
        self.cut_tail()?;
        let path = segment_path(&self.dir, number);
        let unfinished = temporary(&path);
        let active = self
            .disk
            .open(&unfinished, true)
            .map_err(DiskError::io("create", &path))?;
        active.truncate(0).map_err(DiskError::io("truncate", &path))?;
        let mut records = Vec::new();
        frame::put_head(&mut records, self.first_index, self.last_index, &self.genesis);
        frame::put_state(&mut records, &self.state);
        let mut buffer = Vec::new();
        frame::seal(&mut buffer, 0, self.next_frame, &records);
        let write = || {
            active.write_at(&buffer, 0)?;
            active.sync()?;
            self.disk.rename(&unfinished, &path)?;
            self.disk.sync_dir(&self.dir)
        };
        if let Err(source) = write() {
            // An unfinished segment must not be found by the next start.
            let _ = self.disk.remove(&unfinished);
            let _ = self.disk.remove(&path);
            return Err(DiskError::io("write", &path)(source));
        }
        self.active = active;
        self.reserved = 0;
        self.next_frame += 1;
        self.segments.push_back(Segment {
            number,
            first_index: self.last_index + 1,
            bytes: buffer.len() as u64,
            saved: 0,
        });
        Ok(())
    }

    /// Cuts what a failed write has left behind the last frame.
    fn cut_tail(&mut self) -> Result<(), DiskError> {
        if !self.dirty_tail {
            return Ok(());
        }
        let (number, offset) = (self.tail().number, self.tail().bytes);
        let path = segment_path(&self.dir, number);
        self.active
            .truncate(offset)
            .map_err(DiskError::io("truncate", &path))?;
        self.active.sync().map_err(DiskError::io("sync", &path))?;
        self.reserved = offset;
        self.dirty_tail = false;
        Ok(())
    }

    fn write_frame(&mut self, records: &[u8]) -> Result<(u64, u32), DiskError> {
        self.cut_tail()?;
        let tail = self.tail();
        let (number, offset) = (tail.number, tail.bytes);
        let path = segment_path(&self.dir, number);
        let compressed = self.compresses.then(|| frame::compress(records)).flatten();
        let stored = compressed.as_deref().unwrap_or(records);
        frame::seal(&mut self.buffer, offset, self.next_frame, stored);
        let end = offset + self.buffer.len() as u64;
        if end > self.reserved {
            self.reserve(end);
        }
        self.dirty_tail = true;
        self.active
            .write_at(&self.buffer, offset)
            .and_then(|()| self.active.sync())
            .map_err(DiskError::io("write", &path))?;
        self.dirty_tail = false;
        self.next_frame += 1;
        let length = self.buffer.len();
        self.buffer.clear();
        self.buffer.shrink_to(KEPT_BYTES_MAX);
        let tail = self.segments.back_mut().expect("a log has at least one segment");
        tail.bytes += length as u64;
        tail.saved += (records.len() - stored.len()) as u64;
        Ok((
            offset,
            u32::try_from(length).expect("frames are bounded by FRAME_BYTES_MAX"),
        ))
    }

    /// Has the disk keep room for what comes after `end`, if it has plenty: then a sync need not write the file's length
    /// and places. Otherwise the file grows with each append.
    fn reserve(&mut self, end: u64) {
        let step = RESERVED_BYTES.min(self.segment_bytes_max);
        let free = self.disk.free_bytes(&self.dir);
        self.reserved = end + step;
        if free.is_ok_and(|free| free / RESERVED_SHARE >= step) {
            // Some file systems cannot.
            let _ = self.active.reserve(self.reserved);
        }
    }

    /// Cuts what a full segment has reserved and not used.
    fn give_back(&self, number: u64, bytes: u64) {
        let file = self.disk.open(&segment_path(&self.dir, number), false);
        // Zeros at its end do no harm.
        let _ = file.and_then(|file| file.truncate(bytes));
    }

    fn read_frame(&self, place: &FrameRef) -> Result<Vec<(u64, Bytes)>, DiskError> {
        let path = segment_path(&self.dir, place.segment);
        let mut bytes = vec![0; place.length as usize];
        let read = if place.segment == self.tail().number {
            self.active.read_at(&mut bytes, place.offset)
        } else {
            self.disk
                .open(&path, false)
                .and_then(|file| file.read_at(&mut bytes, place.offset))
        };
        read.map_err(DiskError::io("read", &path))?;
        let bytes = Bytes::from(bytes);
        let found = frame::check(&bytes, place.offset)
            .map_err(|broken| DiskError::corrupt(&path, place.offset, broken.what()))?;
        let mut entries = Vec::new();
        for record in frame::records(&found.records) {
            match record.map_err(|error| DiskError::corrupt(&path, place.offset, error.to_string()))? {
                Record::Entry { index, data } => entries.push((index, data)),
                Record::State(_) | Record::Head { .. } => {}
            }
        }
        Ok(entries)
    }
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.wal"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::RealDisk;

    fn new(dir: &Path) -> Wal {
        Wal::create(Arc::new(RealDisk), dir, "genesis".into(), "s0".into(), 1)
            .unwrap()
            .with_segment_bytes_max(400)
    }

    fn batch(entries: &[(u64, &str)], state: &'static str) -> WalBatch {
        let mut batch = WalBatch::default();
        for (index, data) in entries {
            batch.entry(*index, data.len(), |buffer| {
                buffer.extend_from_slice(data.as_bytes())
            });
        }
        batch.state(Bytes::from_static(state.as_bytes()));
        batch
    }

    fn read_all(wal: &Wal) -> Vec<(u64, Bytes)> {
        let (mut low, high) = (wal.first_index(), wal.last_index() + 1);
        let mut all = Vec::new();
        while low < high {
            let part = wal.read(low, high, 10).unwrap();
            low += part.len() as u64;
            all.extend(part);
        }
        all
    }

    fn reopen(dir: &Path) -> Result<Wal, DiskError> {
        recover(Arc::new(RealDisk), dir).map(|recovered| recovered.wal)
    }

    #[test]
    fn entries_survive_reopening_segments_conflicts_and_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = new(dir.path());
        for index in 2..40 {
            wal.append(&batch(&[(index, "first entry of many")], "s1"))
                .unwrap();
        }
        wal.append(&batch(&[(30, "x30"), (31, "x31")], "s2")).unwrap();
        let expect = read_all(&wal);
        assert_eq!(expect.len(), 30);
        assert_eq!(expect[28..], [(30, "x30".into()), (31, "x31".into())]);
        drop(wal);
        let mut wal = reopen(dir.path()).unwrap();
        assert_eq!(read_all(&wal), expect);
        assert_eq!(
            (&wal.genesis()[..], &wal.state()[..]),
            (&b"genesis"[..], &b"s2"[..])
        );
        let before = wal.segments.len();
        wal.compact(20).unwrap();
        assert!(wal.segments.len() < before);
        assert_eq!(read_all(&wal), expect[19..]);
        drop(wal);
        let mut wal = reopen(dir.path()).unwrap();
        wal.compact(20).unwrap();
        assert_eq!(read_all(&wal), expect[19..]);
        wal.reset("s3".into(), 100).unwrap();
        assert_eq!((wal.first_index(), wal.last_index()), (101, 100));
        drop(wal);
        let wal = reopen(dir.path()).unwrap();
        assert_eq!(
            (wal.first_index(), wal.last_index(), &wal.state()[..]),
            (101, 100, &b"s3"[..])
        );
    }

    /// A log whose last frame has several sectors, one of them zeros: its segment's path and content, and where that
    /// frame starts.
    fn with_long_frame(dir: &Path) -> (PathBuf, Vec<u8>, usize) {
        let mut wal = new(dir).with_segment_bytes_max(1 << 20);
        wal.append(&batch(&[(2, "two")], "s1")).unwrap();
        let kept = wal.bytes() as usize;
        let long = format!("{}{}", "three".repeat(120), "\0".repeat(1_200));
        wal.append(&batch(&[(3, &long)], "s2")).unwrap();
        let written = wal.bytes() as usize;
        drop(wal);
        let path = segment_path(dir, 1);
        let mut bytes = std::fs::read(&path).unwrap();
        assert!(bytes.len() > written, "nothing was reserved");
        bytes.truncate(written);
        (path, bytes, kept)
    }

    #[test]
    fn every_cut_of_the_last_frame_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let (path, whole, kept) = with_long_frame(dir.path());
        std::fs::write(&path, &whole).unwrap();
        let file = RealDisk.open(&path, false).unwrap();
        for cut in (kept..whole.len()).rev() {
            file.truncate(cut as u64).unwrap();
            let report = verify(&RealDisk, dir.path()).unwrap();
            assert_eq!(report.last_index, 2, "cut at {cut}");
        }
        // A disk writes whole sectors: what follows them is as it was before, room that was reserved.
        for cut in (kept..whole.len()).filter(|cut| *cut == kept || cut.is_multiple_of(512)) {
            std::fs::write(&path, [&whole[..cut], &[0; 2_000]].concat()).unwrap();
            assert_eq!(reopen(dir.path()).unwrap().last_index(), 2, "cut at {cut}");
            assert_eq!(std::fs::metadata(&path).unwrap().len(), kept as u64);
        }
    }

    #[test]
    fn detects_corruption_of_any_byte_outside_preallocated_space() {
        let dir = tempfile::tempdir().unwrap();
        let (path, whole, _) = with_long_frame(dir.path());
        for reserved in [0, 2_000] {
            let bytes = [&whole[..], &vec![0; reserved]].concat();
            std::fs::write(&path, &bytes).unwrap();
            let file = RealDisk.open(&path, false).unwrap();
            for (place, byte) in bytes.iter().enumerate() {
                file.write_at(&[byte ^ 0x10], place as u64).unwrap();
                match verify(&RealDisk, dir.path()) {
                    Err(DiskError::Corrupt { path: named, .. }) if place < whole.len() => {
                        assert_eq!(named, path);
                    }
                    Ok(report) if place >= whole.len() => {
                        assert_eq!((report.last_index, report.torn_bytes), (3, 0), "byte {place}");
                    }
                    other => panic!("byte {place}: {other:?}"),
                }
                file.write_at(&[*byte], place as u64).unwrap();
            }
        }
        // The log goes on over the damaged room.
        let mut bytes = [&whole[..], &[0; 2_000]].concat();
        bytes[whole.len() + 40] = 1;
        std::fs::write(&path, &bytes).unwrap();
        let mut wal = reopen(dir.path()).unwrap();
        wal.append(&batch(&[(4, "four")], "s3")).unwrap();
        drop(wal);
        assert_eq!(reopen(dir.path()).unwrap().last_index(), 4);
    }

    #[test]
    fn a_lost_sector_before_other_frames_is_damage() {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = new(dir.path()).with_segment_bytes_max(1 << 20);
        // The second of these frames starts where a sector does.
        for (index, length) in [(2, 399), (3, 1_000), (4, 1_000), (5, 1_000)] {
            wal.append(&batch(&[(index, &"x".repeat(length))], "s1")).unwrap();
            assert!(index != 2 || wal.bytes() == 512);
        }
        drop(wal);
        let path = segment_path(dir.path(), 1);
        let whole = std::fs::read(&path).unwrap();
        // The last frame starts in the sector after these.
        for sector in 0..5 {
            let mut bytes = whole.clone();
            bytes[sector * 512..][..512].fill(0);
            std::fs::write(&path, &bytes).unwrap();
            let outcome = reopen(dir.path()).map(|wal| wal.last_index());
            assert!(
                matches!(outcome, Err(DiskError::Corrupt { .. })),
                "sector {sector}: {outcome:?}"
            );
        }
    }

    #[test]
    fn reports_an_older_log_format() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(segment_path(dir.path(), 1), b"KSF1 and more").unwrap();
        let refused = reopen(dir.path()).map(drop).unwrap_err().to_string();
        assert!(
            refused.contains("holds the log of another program or version"),
            "{refused}"
        );
    }

    #[test]
    fn a_missing_segment_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = new(dir.path());
        for index in 2..40 {
            wal.append(&batch(&[(index, "first entry of many")], "s1"))
                .unwrap();
        }
        drop(wal);
        std::fs::remove_file(segment_path(dir.path(), 2)).unwrap();
        assert!(matches!(reopen(dir.path()), Err(DiskError::Corrupt { .. })));
    }
}
