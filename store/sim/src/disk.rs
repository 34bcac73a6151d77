//! A simulated disk: unsynced data may be lost or torn in a crash, bits may flip, and space may run out.
//!
//! `arm` schedules a crash at any mutating step. That step and all later ones fail until `crash` decides which data
//! survives, or `kill` keeps all of it. Writes are torn at 512-byte sectors. Directory entries are lost newest first,
//! per directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_store_disk::{Disk, DiskFile};
use parking_lot::Mutex;

use crate::chance::Chance;

const SECTOR_BYTES: usize = 512;

enum Write {
    At(usize, Vec<u8>),
    Cut(usize),
}

#[derive(Default)]
struct File {
    live: Vec<u8>,
    synced: Vec<u8>,
    pending: Vec<Write>,
}

enum Name {
    Create(PathBuf, u64),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf, u64),
}

impl Name {
    fn dir(&self) -> Option<&Path> {
        match self {
            Self::Create(path, _) | Self::Remove(path) | Self::Rename(path, _, _) => path.parent(),
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create(path, file) => {
                names.insert(path.clone(), *file);
            }
            Self::Remove(path) => {
                names.remove(path);
            }
            Self::Rename(from, to, file) => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
        }
    }
}

struct Core {
    chance: Chance,
    names: BTreeMap<PathBuf, u64>,
    durable: BTreeMap<PathBuf, u64>,
    pending: Vec<Name>,
    files: BTreeMap<u64, File>,
    next_file: u64,
    /// Changing steps left until the crash.
    fuse: Option<u64>,
    dead: bool,
    /// Whether writes find no room.
    full: bool,
    free_bytes: u64,
    loses_syncs: bool,
}

/// One member's disk; clones are the same disk.
#[derive(Clone)]
pub struct SimDisk {
    /// Guards everything; taken for one call.
    core: Arc<Mutex<Core>>,
}

impl SimDisk {
    /// An empty disk. One that `loses_syncs` acknowledges them and does nothing.
    pub fn new(chance: Chance, loses_syncs: bool) -> Self {
        Self {
            core: Arc::new(Mutex::new(Core {
                chance,
                names: BTreeMap::new(),
                durable: BTreeMap::new(),
                pending: Vec::new(),
                files: BTreeMap::new(),
                next_file: 1,
                fuse: None,
                dead: false,
                full: false,
                free_bytes: 1 << 40,
                loses_syncs,
            })),
        }
    }

    /// The machine stops at the changing step after so many more.
    pub fn arm(&self, steps: u64) {
        self.core.lock().fuse = Some(steps);
    }

    /// The machine does not stop by itself any more.
    pub fn disarm(&self) {
        self.core.lock().fuse = None;
    }

    /// Whether the machine has stopped.
    pub fn is_dead(&self) -> bool {
        self.core.lock().dead
    }

    /// From now on writes find no room, or find some again.
    pub fn set_full(&self, full: bool) {
        self.core.lock().full = full;
    }

    /// Whether writes find no room.
    pub fn is_full(&self) -> bool {
        self.core.lock().full
    }

    /// From now on so much is said to be free. With little, no log reserves room.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.core.lock().free_bytes = bytes;
    }

    /// From now on syncs are honest.
    pub fn be_honest(&self) {
        self.core.lock().loses_syncs = false;
    }

    /// Whether the last write or name is durable.
    pub fn everything_is_durable(&self) -> bool {
        let core = self.core.lock();
        core.pending.is_empty() && core.files.values().all(|file| file.pending.is_empty())
    }

    /// The process is killed, and the machine goes on: everything written is there, though it need not be durable.
    pub fn kill(&self) {
        let core = &mut *self.core.lock();
        core.dead = false;
        core.fuse = None;
    }

    /// Power is lost and comes back: decides what is left.
    pub fn crash(&self) {
        let core = &mut *self.core.lock();
        let mut kept: BTreeMap<PathBuf, usize> = BTreeMap::new();
        for name in &core.pending {
            *kept
                .entry(name.dir().unwrap_or(Path::new("")).to_owned())
                .or_default() += 1;
        }
        for count in kept.values_mut() {
            *count = core.chance.place(*count + 1);
        }
        for name in std::mem::take(&mut core.pending) {
            if let Some(left) = kept.get_mut(name.dir().unwrap_or(Path::new("")))
                && *left > 0
            {
                *left -= 1;
                name.apply(&mut core.durable);
            }
        }
        core.names = core.durable.clone();
        let used: Vec<u64> = core.names.values().copied().collect();
        core.files.retain(|number, _| used.contains(number));
        for file in core.files.values_mut() {
            for write in std::mem::take(&mut file.pending) {
                land(&mut core.chance, &mut file.synced, write);
            }
            file.live = file.synced.clone();
        }
        core.dead = false;
        core.fuse = None;
    }

    /// Flips one bit of a durable file whose name ends so; false when there is none.
    pub fn flip(&self, suffix: &str) -> bool {
        let core = &mut *self.core.lock();
        let names = core
            .names
            .iter()
            .filter(|(path, _)| path.to_string_lossy().ends_with(suffix));
        let numbers: Vec<u64> = names.map(|(_, number)| *number).collect();
        if numbers.is_empty() {
            return false;
        }
        let number = numbers[core.chance.place(numbers.len())];
        let Some(file) = core.files.get_mut(&number).filter(|file| !file.synced.is_empty()) else {
            return false;
        };
        let place = core.chance.place(file.synced.len());
        file.synced[place] ^= 1 << core.chance.below(8);
        file.live = file.synced.clone();
        true
    }
}

/// A write that was under way: all of it, nothing, or some of its sectors.
fn land(chance: &mut Chance, content: &mut Vec<u8>, write: Write) {
    let fate = chance.below(3);
    match write {
        Write::Cut(length) if fate > 0 => content.resize(length, 0),
        Write::At(offset, bytes) if fate == 2 => put(content, offset, &bytes),
        Write::At(offset, bytes) if fate == 1 => {
            let mut at = offset;
            while at < offset + bytes.len() {
                let end = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(offset + bytes.len());
                if chance.per_mille(500) {
                    put(content, at, &bytes[at - offset..end - offset]);
                }
                at = end;
            }
            let end = offset + bytes.len();
            if content.len() < end && chance.per_mille(500) {
                content.resize(end, 0);
            }
        }
        Write::Cut(_) | Write::At(..) => {}
    }
}

fn put(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

fn stopped() -> io::Error {
    io::Error::other("the simulated machine has stopped")
}

impl Core {
    fn alive(&self) -> io::Result<()> {
        if self.dead { Err(stopped()) } else { Ok(()) }
    }

    /// One changing step; false when the machine stops during it.
    fn step(&mut self) -> io::Result<bool> {
        self.alive()?;
        match &mut self.fuse {
            Some(0) => {
                self.dead = true;
                Ok(false)
            }
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
            None => Ok(true),
        }
    }

    /// Changes a name; a stop may come before or after.
    fn rename(&mut self, name: Name) -> io::Result<()> {
        let whole = self.step()?;
        if whole || self.chance.per_mille(500) {
            name.apply(&mut self.names);
            self.pending.push(name);
        }
        if whole { Ok(()) } else { Err(stopped()) }
    }

    fn file(&mut self, number: u64) -> io::Result<&mut File> {
        self.files
            .get_mut(&number)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>> {
        let mut core = self.core.lock();
        core.alive()?;
        let number = match core.names.get(path) {
            Some(number) => *number,
            None if create => {
                let number = core.next_file;
                core.next_file += 1;
                core.files.insert(number, File::default());
                core.rename(Name::Create(path.to_owned(), number))?;
                number
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        Ok(Box::new(SimFile {
            core: self.core.clone(),
            number,
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let core = self.core.lock();
        core.alive()?;
        let inside = core.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut core = self.core.lock();
        let number = *core.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        core.rename(Name::Rename(from.to_owned(), to.to_owned(), number))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut core = self.core.lock();
        if !core.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        core.rename(Name::Remove(path.to_owned()))
    }

    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        self.core.lock().alive()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let core = &mut *self.core.lock();
        if !core.step()? {
            return Err(stopped());
        }
        if core.loses_syncs {
            return Ok(());
        }
        let (here, elsewhere) = std::mem::take(&mut core.pending)
            .into_iter()
            .partition(|name| name.dir() == Some(dir));
        core.pending = elsewhere;
        let here: Vec<Name> = here;
        for name in here {
            name.apply(&mut core.durable);
        }
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        Ok(self.core.lock().free_bytes)
    }
}

/// What is written when room runs out. Within a file that ends where a sector does: there the kernel goes by pages.
fn cut_short(bytes: &[u8], offset: usize, file_length: usize) -> &[u8] {
    let half = offset + bytes.len() / 2;
    let end = if half > file_length {
        half
    } else {
        half / SECTOR_BYTES * SECTOR_BYTES
    };
    &bytes[..end.saturating_sub(offset)]
}

struct SimFile {
    core: Arc<Mutex<Core>>,
    number: u64,
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut core = self.core.lock();
        core.alive()?;
        let file = core.file(self.number)?;
        let from = usize::try_from(offset).map_err(io::Error::other)?;
        let found = file
            .live
            .get(from..from + buf.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(found);
        Ok(())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut core = self.core.lock();
        let whole = core.step()?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let full = core.full;
        let file = core.file(self.number)?;
        let bytes = if full {
            cut_short(buf, offset, file.live.len())
        } else {
            buf
        };
        put(&mut file.live, offset, bytes);
        file.pending.push(Write::At(offset, bytes.to_vec()));
        match (whole, full) {
            (false, _) => Err(stopped()),
            (true, true) => Err(io::ErrorKind::StorageFull.into()),
            (true, false) => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut core = self.core.lock();
        let whole = core.step()?;
        let lost = core.loses_syncs || (!whole && core.chance.per_mille(500));
        if !lost {
            let file = core.file(self.number)?;
            file.synced = file.live.clone();
            file.pending.clear();
        }
        if whole { Ok(()) } else { Err(stopped()) }
    }

    fn len(&self) -> io::Result<u64> {
        let mut core = self.core.lock();
        core.alive()?;
        Ok(core.file(self.number)?.live.len() as u64)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut core = self.core.lock();
        let whole = core.step()?;
        let length = usize::try_from(len).map_err(io::Error::other)?;
        let file = core.file(self.number)?;
        file.live.resize(length, 0);
        file.pending.push(Write::Cut(length));
        if whole { Ok(()) } else { Err(stopped()) }
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        if self.core.lock().full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.truncate(len)
    }
}

#[cfg(test)]
mod tests {
    use keelson_store_disk::wal::{Wal, WalBatch, recover};
    use kube_store::member::open::Layout;

    use super::*;

    const SEEDS: u64 = 50;

    fn create(disk: &SimDisk, layout: &Layout) -> Option<Wal> {
        let disk = Arc::new(disk.clone());
        Wal::create(disk, &layout.wal, "genesis".into(), "state".into(), 1).ok()
    }

    #[test]
    fn log_creation_is_atomic() {
        let layout = Layout::new(Path::new("/data"));
        for seed in 0..SEEDS {
            for steps in 0.. {
                let disk = SimDisk::new(Chance::new(seed), false);
                disk.arm(steps);
                let made = create(&disk, &layout).is_some();
                disk.crash();
                if layout.has_member(&disk) {
                    recover(Arc::new(disk), &layout.wal).unwrap();
                } else {
                    assert!(!made, "seed {seed}, step {steps}");
                }
                if made {
                    break;
                }
            }
        }
    }

    /// Appends entries until the disk stops; the last one that was acknowledged. Some of their sectors are zeros.
    fn fill(wal: &mut Wal) -> u64 {
        loop {
            let index = wal.last_index() + 1;
            let value = [vec![7; 700], vec![0; 600 * (index as usize % 3)]].concat();
            let mut batch = WalBatch::default();
            batch.entry(index, value.len(), |buffer| buffer.extend_from_slice(&value));
            if wal.append(&batch).is_err() {
                return index - 1;
            }
        }
    }

    #[test]
    fn truncates_a_torn_append_but_no_acknowledged_data() {
        let layout = Layout::new(Path::new("/data"));
        for (seed, steps, flips) in (0..SEEDS)
            .flat_map(|seed| (0..24).flat_map(move |steps| [false, true].map(|flips| (seed, steps, flips))))
        {
            let disk = SimDisk::new(Chance::new(seed), false);
            let mut wal = create(&disk, &layout).unwrap().with_segment_bytes_max(4_000);
            disk.arm(steps);
            let acknowledged = fill(&mut wal);
            disk.crash();
            // What is damaged as well may be refused.
            let damaged = flips && disk.flip(".wal");
            match recover(Arc::new(disk), &layout.wal) {
                Ok(recovered) => assert!(recovered.wal.last_index() >= acknowledged, "{seed} {steps}"),
                Err(error) => assert!(damaged, "seed {seed}, step {steps}: {error}"),
            }
        }
    }

    #[test]
    fn writes_of_a_killed_process_are_durable_once_recovered() {
        let layout = Layout::new(Path::new("/data"));
        let mut unsynced = 0;
        for (seed, steps, free_bytes) in (0..SEEDS)
            .flat_map(|seed| (0..24).flat_map(move |steps| [0, 1 << 40].map(|free| (seed, steps, free))))
        {
            let disk = SimDisk::new(Chance::new(seed), false);
            disk.set_free_bytes(free_bytes);
            let mut wal = create(&disk, &layout).unwrap().with_segment_bytes_max(4_000);
            disk.arm(steps);
            let acknowledged = fill(&mut wal);
            disk.kill();
            let read = || {
                let recovered = recover(Arc::new(disk.clone()), &layout.wal).unwrap();
                recovered.wal.with_segment_bytes_max(4_000)
            };
            let mut wal = read();
            let trusted = wal.last_index();
            unsynced += u64::from(trusted > acknowledged);
            // Every other time the log has gone on when the power is lost.
            let more = seed % 2;
            if more > 0 {
                let mut batch = WalBatch::default();
                batch.entry(trusted + 1, 1, |buffer| buffer.push(7));
                wal.append(&batch).unwrap();
            }
            disk.crash();
            assert_eq!(read().last_index(), trusted + more, "seed {seed}, step {steps}");
        }
        assert!(unsynced > 0, "every kill came between two appends");
    }

    #[test]
    fn a_log_can_start_over_after_a_failed_write() {
        let layout = Layout::new(Path::new("/data"));
        for seed in 0..SEEDS {
            for steps in 0.. {
                let disk = SimDisk::new(Chance::new(seed), false);
                let mut wal = create(&disk, &layout).unwrap();
                let mut batch = WalBatch::default();
                batch.entry(2, 1_000, |buffer| buffer.extend_from_slice(&[7; 1_000]));
                disk.set_full(true);
                assert!(wal.append(&batch).is_err());
                disk.set_full(false);
                disk.arm(steps);
                let done = wal.reset("state".into(), 9).is_ok();
                disk.crash();
                recover(Arc::new(disk), &layout.wal).unwrap();
                if done {
                    break;
                }
            }
        }
    }
}
