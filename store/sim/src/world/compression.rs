//! Turns compression on and off during a run, and writes values that are long enough to be compressed.

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::command::Op;
use keelson_store_mvcc::compression::Compression;

use super::World;

impl World {
    /// Perhaps proposes a switch or a long value. The clients' records share frames and blocks with these.
    pub(super) fn exercise_compression(&mut self) -> Result<(), String> {
        let host = self.chance.place(self.hosts.len());
        if !self.is_awake(host) {
            return Ok(());
        }
        let op = match self.chance.below(1000) {
            0..6 => Compression::On.command("3.6.0"),
            6..8 => Compression::Off.command("3.6.0"),
            8..50 => Op::Put(pb::PutRequest {
                key: format!("long/{}", self.chance.below(8)).into(),
                value: format!("{:9} ", self.id())
                    .repeat(60 + self.chance.place(400))
                    .into(),
                ..Default::default()
            }),
            _ => return Ok(()),
        };
        let wait = self.propose(host, op)?;
        self.forgotten.push(wait);
        Ok(())
    }
}
