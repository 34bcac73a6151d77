//! Images of the whole state: snapshot files in etcd's backend format, written from and loaded into an engine.
//!
//! Our images hold Raft's metadata in the bucket `keelson`. etcd's have no such bucket; they provide keys, users and
//! leases, without members, to start a new cluster from.
//!
//! A packed image, which only members read, has the engine's blocks in place of the records: see `packed`.

mod packed;

use std::collections::BTreeMap;

use bytes::Bytes;
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_store_disk::bbolt::{Reader, Writer};
use keelson_store_disk::{DiskError, Engine};
use prost::Message;

use crate::backend::{Meta, ReadError};
use crate::block::{Block, Record};
use crate::changes::{Changes, Sums, sum_of};
use crate::compression::{Compression, VERSION_KEY};
use crate::hash::stored_form;
use crate::limits::FLUSH_BYTES;
use crate::rows::{self, Dirty, Table};
use crate::{Revision, backend};

const META_BUCKET: &str = "meta";
const KEY_BUCKET: &str = "key";
const OWN_META: &[u8] = b"meta";

/// What an image of the engine's content is made from: rows now, blocks later. Blocks may be added meanwhile, not
/// rewritten.
#[derive(Debug)]
pub struct Snapshot {
    pub meta: Meta,
    rows: BTreeMap<Table, Vec<(Vec<u8>, Bytes)>>,
    /// Records in blocks that are no longer part of history.
    dead: BTreeMap<Revision, Vec<Revision>>,
}

impl Snapshot {
    /// Takes the rows and notes how far the blocks count.
    pub fn take(engine: &dyn Engine) -> Result<Self, ReadError> {
        let meta = backend::read_meta(engine)?.unwrap_or_default();
        let mut rows: BTreeMap<Table, Vec<(Vec<u8>, Bytes)>> = BTreeMap::new();
        engine.scan(&[rows::ROW], &[rows::ROW + 1], &mut |key, value| {
            if let Some((table, key)) = Table::parse(key) {
                rows.entry(table).or_default().push((key.to_vec(), value));
            }
            true
        })?;
        let dead = backend::read_dead(engine, &mut 0)?;
        Ok(Self { meta, rows, dead })
    }

    /// The setting that the image holds.
    pub fn compression(&self) -> Compression {
        let mut rows = self.rows.get(&Table::Cluster).into_iter().flatten();
        let version = rows.find(|(key, _)| key == VERSION_KEY);
        version.map_or(Compression::Unset, |(_, version)| Compression::of(version))
    }

    /// Leaves the compression setting out, for an image that etcd may read.
    pub fn unset_compression(&mut self) {
        let mut rows = self.rows.get_mut(&Table::Cluster).into_iter().flatten();
        if let Some((_, version)) = rows.find(|(key, _)| key == VERSION_KEY) {
            version.truncate(Compression::version_len(version));
        }
    }

    /// Writes the image's buckets in etcd's format.
    pub fn write(&self, engine: &dyn Engine, writer: &mut Writer) -> Result<(), DiskError> {
        self.write_rows(writer)?;
        self.scan_blocks(engine, |_, stored, dead| write_records(stored, dead, writer))
    }

    /// Writes a member's own image: packed if compression is on, which copies blocks without decoding them.
    pub fn write_local(&self, engine: &dyn Engine, writer: &mut Writer) -> Result<(), DiskError> {
        if self.compression() != Compression::On {
            return self.write(engine, writer);
        }
        self.write_rows(writer)?;
        let mut run = packed::Run::default();
        self.scan_blocks(engine, |key, stored, dead| run.add(key, &stored, dead, writer))?;
        run.finish(writer)
    }

    /// Writes all buckets but the last, and starts that one.
    fn write_rows(&self, writer: &mut Writer) -> Result<(), DiskError> {
        for table in Table::ALL {
            writer.bucket(table.bucket().as_bytes())?;
            let mut rows: Vec<(&[u8], &[u8])> = Vec::new();
            rows.extend(
                self.rows
                    .get(&table)
                    .into_iter()
                    .flatten()
                    .map(|(key, value)| (&key[..], &value[..])),
            );
            let own = (table == Table::Keelson).then(|| self.meta.seal());
            if let Some(own) = &own {
                rows.push((OWN_META, own));
            }
            rows.sort_unstable();
            for (key, value) in rows {
                writer.put(key, value)?;
            }
        }
        self.write_meta(writer)?;
        writer.bucket(KEY_BUCKET.as_bytes())
    }

    /// Visits each block with its key and its dead records, and verifies the sum over all of them.
    fn scan_blocks(
        &self,
        engine: &dyn Engine,
        mut visit: impl FnMut(&[u8], Bytes, &[Revision]) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let mut failed = None;
        let mut sum = 0_u64;
        engine.scan(&[rows::BLOCK], &[rows::BLOCK + 1], &mut |key, stored| {
            let first = Revision::from_bytes(&key[1..]).unwrap_or_default();
            // A later one, written meanwhile.
            if first.main > self.meta.revision {
                return false;
            }
            sum = sum.wrapping_add(sum_of(key, &stored));
            let dead = self.dead.get(&first).map_or(&[][..], Vec::as_slice);
            failed = visit(key, stored, dead).err();
            failed.is_none()
        })?;
        // What is missing here would be missing for ever.
        if failed.is_none() && sum != self.meta.blocks_sum {
            failed = Some(damaged("checksum mismatch over its records".to_owned()));
        }
        failed.map_or(Ok(()), Err)
    }

    fn write_meta(&self, writer: &mut Writer) -> Result<(), DiskError> {
        writer.bucket(META_BUCKET.as_bytes())?;
        writer.put(b"consistent_index", &self.meta.applied_index.to_be_bytes())?;
        if self.meta.compacted > 0 {
            let compacted = Revision::new(self.meta.compacted, 0).to_etcd_bytes(false);
            writer.put(b"scheduledCompactRev", &compacted)?;
        }
        writer.put(b"term", &self.meta.applied_term.to_be_bytes())
    }
}

/// Writes the live records of a block as etcd stores them. Only deletions differ from the form in the block.
fn write_records(stored: Bytes, dead: &[Revision], writer: &mut Writer) -> Result<(), DiskError> {
    for record in Block::new(stored).map_err(damaged)?.stored_records() {
        let (revision, tombstone, mut value) = record.map_err(damaged)?;
        if dead.binary_search(&revision).is_ok() {
            continue;
        }
        if tombstone {
            let kv = KeyValue::decode(value).map_err(|error| damaged(error.to_string()))?;
            value = stored_form(&Record { kv, tombstone }).encode_to_vec().into();
        }
        writer.put(&revision.to_etcd_bytes(tombstone), &value)?;
    }
    Ok(())
}

fn damaged(what: String) -> DiskError {
    DiskError::Engine {
        step: "read",
        path: "the state".into(),
        what,
    }
}

/// An image file to load.
pub struct Source<'a> {
    pub reader: &'a Reader,
    /// Members, Raft state and alarms are left out: the image starts a new cluster.
    pub fresh: bool,
}

impl Source<'_> {
    /// What an image of ours says about itself; `None` for one made by etcd.
    pub fn own_meta(&self) -> Result<Option<Meta>, ReadError> {
        let mut found = None;
        self.reader
            .scan(Table::Keelson.bucket().as_bytes(), &mut |key, value| {
                if key == OWN_META {
                    found = Some(value.to_vec());
                }
                Ok(())
            })?;
        let Some(bytes) = found else { return Ok(None) };
        Meta::unseal(&bytes).map(Some)
    }

    /// The setting that the image holds. It is packed only if that is on.
    pub fn compression(&self) -> Result<Compression, DiskError> {
        let mut setting = Compression::Unset;
        self.reader
            .scan(Table::Cluster.bucket().as_bytes(), &mut |key, value| {
                if key == VERSION_KEY {
                    setting = Compression::of(value);
                }
                Ok(())
            })?;
        Ok(setting)
    }

    /// Copies an image of ours into etcd's format, for a member of 0.2.0. Its checksum must have been verified. The
    /// setting is left out, so that the member does not compress if it rebuilds its state during its upgrade.
    pub fn unpack(&self, writer: &mut Writer) -> Result<(), DiskError> {
        for bucket in self.reader.buckets()? {
            writer.bucket(&bucket)?;
            self.reader.scan(&bucket, &mut |key, value| {
                if bucket == KEY_BUCKET.as_bytes() && packed::is_run(key) {
                    return packed::scan(value, |stored, dead| write_records(stored, dead, writer));
                }
                if bucket == Table::Cluster.bucket().as_bytes() && key == VERSION_KEY {
                    return writer.put(key, &value[..Compression::version_len(value)]);
                }
                writer.put(key, value)
            })?;
        }
        Ok(())
    }

    /// Fills an empty engine.
    pub(crate) fn load(&self, engine: &dyn Engine) -> Result<Meta, ReadError> {
        let own = self.own_meta()?;
        let mut loader = Loader {
            engine,
            sums: Sums::default(),
            records: Vec::new(),
            bytes: 0,
            last: 1,
            compression: if self.fresh {
                Compression::Unset
            } else {
                self.compression()?
            },
        };
        let mut rows = Dirty::default();
        for table in Table::ALL {
            let belongs_to_the_cluster = matches!(
                table,
                Table::Member | Table::MemberRemoved | Table::Cluster | Table::Alarm | Table::Keelson
            );
            if self.fresh && belongs_to_the_cluster {
                continue;
            }
            self.reader.scan(table.bucket().as_bytes(), &mut |key, value| {
                if !(table == Table::Keelson && key == OWN_META) {
                    rows.put(table, key, Bytes::copy_from_slice(value));
                }
                Ok(())
            })?;
        }
        self.reader.scan(KEY_BUCKET.as_bytes(), &mut |key, value| {
            if packed::is_run(key) {
                return packed::scan(value, |stored, dead| loader.block(stored, dead));
            }
            loader.record(key, value)
        })?;
        loader.flush()?;
        let mut meta = own.unwrap_or_default();
        // An etcd that started from an image of ours keeps our bucket while its key space moves on.
        meta.compacted = meta.compacted.max(self.etcd_compacted()?);
        // Of the last revisions a compaction may have left nothing.
        meta.revision = meta.revision.max(loader.last).max(meta.compacted);
        if self.fresh {
            meta.applied_index = 0;
            meta.applied_term = 0;
            meta.conf_state = Bytes::new();
        }
        let mut changes = Changes::new(engine, loader.sums);
        for (key, value) in rows.into_rows() {
            changes.set_row(key, value)?;
        }
        let (mut batch, sums) = changes.finish()?;
        let meta = meta.with_sums(sums);
        batch.put(vec![rows::META], meta.seal());
        engine.apply(batch)?;
        Ok(meta)
    }

    fn etcd_compacted(&self) -> Result<i64, ReadError> {
        let mut compacted = 0;
        self.reader.scan(META_BUCKET.as_bytes(), &mut |key, value| {
            if matches!(key, b"scheduledCompactRev" | b"finishedCompactRev")
                && let Some((revision, _)) = Revision::from_etcd_bytes(value)
            {
                compacted = compacted.max(revision.main);
            }
            Ok(())
        })?;
        Ok(compacted)
    }
}

/// Puts an image's records into an engine, some at a time.
struct Loader<'a> {
    engine: &'a dyn Engine,
    sums: Sums,
    records: Vec<(Revision, Record)>,
    bytes: usize,
    last: i64,
    compression: Compression,
}

fn damaged_image(what: impl ToString) -> DiskError {
    DiskError::Engine {
        step: "load",
        path: "the image".into(),
        what: what.to_string(),
    }
}

impl Loader<'_> {
    fn block(&mut self, stored: Bytes, dead: &[Revision]) -> Result<(), DiskError> {
        for record in Block::new(stored).map_err(damaged_image)?.stored_records() {
            let (revision, tombstone, value) = record.map_err(damaged_image)?;
            if dead.binary_search(&revision).is_err() {
                self.add(revision, tombstone, &value)?;
            }
        }
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), DiskError> {
        let (revision, tombstone) =
            Revision::from_etcd_bytes(key).ok_or_else(|| damaged_image("malformed revision"))?;
        self.add(revision, tombstone, value)
    }

    fn add(&mut self, revision: Revision, tombstone: bool, value: &[u8]) -> Result<(), DiskError> {
        let mut kv = KeyValue::decode(Bytes::copy_from_slice(value)).map_err(damaged_image)?;
        self.last = self.last.max(revision.main);
        // etcdutl marks a revision it has raised by a record of no key.
        if kv.key.is_empty() {
            return Ok(());
        }
        if tombstone {
            kv.mod_revision = revision.main;
        }
        let record = Record { kv, tombstone };
        self.bytes += record.bytes();
        self.records.push((revision, record));
        if self.bytes < FLUSH_BYTES {
            return Ok(());
        }
        self.flush().map_err(|error| match error {
            ReadError::Disk(error) => error,
            ReadError::Damaged { what } => damaged_image(what),
        })
    }

    fn flush(&mut self) -> Result<(), ReadError> {
        let records = std::mem::take(&mut self.records);
        self.bytes = 0;
        let mut changes = Changes::new(self.engine, self.sums).with_compression(self.compression);
        changes.add_blocks(&records)?;
        let (batch, sums) = changes.finish()?;
        self.engine.apply(batch)?;
        self.sums = sums;
        Ok(())
    }
}
