//! One function per decoder of untrusted input, shared by the mutation tests and the fuzzer.
//!
//! A function must not panic, loop forever, or allocate out of proportion to its input.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::{v3electionpb as election, v3lockpb as lock};
use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::{Disk, Engine, RealDisk, snapshot, wal};
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::backend::Backend;
use keelson_store_mvcc::block::Block;
use keelson_store_mvcc::command::{Command, Op};
use keelson_store_mvcc::image::Source;
use keelson_store_mvcc::{Mvcc, backend, heads, validate};
use kube_store::jwt::Jwt;
use kube_store::limits::{HELLO_BYTES_MAX, PEER_FRAME_BYTES_MAX, TXN_OPS_MAX};
use kube_store::peer::frame;
use kube_store::server::gateway::{schema::SCHEMA, transcode};
use kube_store::tls::Admission;
use prost::Message;

/// Requests that are read and passed on as they are.
const PLAIN: &[fn(&Bytes)] = &[
    read::<pb::WatchRequest>,
    read::<pb::CompactionRequest>,
    read::<pb::LeaseGrantRequest>,
    read::<pb::LeaseRevokeRequest>,
    read::<pb::LeaseKeepAliveRequest>,
    read::<pb::LeaseTimeToLiveRequest>,
    read::<pb::MemberAddRequest>,
    read::<pb::MemberRemoveRequest>,
    read::<pb::MemberUpdateRequest>,
    read::<pb::MemberPromoteRequest>,
    read::<pb::AlarmRequest>,
    read::<pb::AuthenticateRequest>,
    read::<pb::AuthUserAddRequest>,
    read::<pb::AuthUserChangePasswordRequest>,
    read::<pb::AuthUserGrantRoleRequest>,
    read::<pb::AuthRoleGrantPermissionRequest>,
    read::<pb::AuthRoleRevokePermissionRequest>,
    read::<lock::LockRequest>,
    read::<lock::UnlockRequest>,
    read::<election::CampaignRequest>,
    read::<election::ProclaimRequest>,
];

fn read<M: Message + Default>(bytes: &Bytes) {
    let _ = M::decode(bytes.clone());
}

/// gRPC requests, and their forms for the JSON gateway.
pub fn requests(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(request) = pb::RangeRequest::decode(bytes.clone()) {
        let _ = validate::range(&request);
    }
    if let Ok(request) = pb::PutRequest::decode(bytes.clone()) {
        let _ = validate::put(&request);
    }
    if let Ok(request) = pb::DeleteRangeRequest::decode(bytes.clone()) {
        let _ = validate::delete_range(&request);
    }
    if let Ok(request) = pb::TxnRequest::decode(bytes.clone()) {
        let _ = validate::txn(&request, TXN_OPS_MAX);
    }
    for read in PLAIN {
        read(&bytes);
    }
    let _ = Command::decode(bytes.clone());
    for message in [
        "etcdserverpb.TxnRequest",
        "etcdserverpb.WatchResponse",
        "etcdserverpb.RangeResponse",
    ] {
        let _ = transcode::to_json(&SCHEMA, message, bytes.clone());
    }
}

/// Requests of the JSON gateway.
pub fn json(bytes: &[u8]) {
    if let Ok(value) = serde_json::from_slice(bytes) {
        for message in [
            "etcdserverpb.RangeRequest",
            "etcdserverpb.TxnRequest",
            "etcdserverpb.WatchRequest",
            "etcdserverpb.AuthRoleGrantPermissionRequest",
            "v3electionpb.ProclaimRequest",
        ] {
            let _ = transcode::to_protobuf(&SCHEMA, message, &value);
        }
    }
}

/// Commands as they are in the log, each behind its length: those that a client's request can become are applied. One that
/// panics would end every member, and again at each start. What was applied is read from the disk as it was in memory.
pub fn commands(bytes: &[u8]) {
    let mut rest = Bytes::copy_from_slice(bytes);
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
    let mut backend = Backend::new(engine.clone()).expect("an empty engine can be written");
    let mut state = Mvcc::open(engine.clone()).expect("an empty engine is a state");
    for index in 1.. {
        let Ok(command) = Command::decode_length_delimited(&mut rest) else {
            break;
        };
        if is_proposed(&command) {
            let outcome = state.apply(index, 1, command);
            let _ = outcome.expect("a state in memory can be read");
        }
    }
    state.flush_all(&mut backend).expect("memory can be written");
    let again = Mvcc::open(engine).expect("what was written can be read");
    let hash = |state: &Mvcc| state.hash_kv(0).expect("all records are there");
    assert_eq!(hash(&again), hash(&state), "something else was written");
    assert_eq!(again.auth().users(), state.auth().users());
    assert_eq!(again.members().list(), state.members().list());
}

/// What the services refuse or complete before they propose it.
fn is_proposed(command: &Command) -> bool {
    match &command.op {
        Some(Op::Put(put)) => validate::put(put).is_ok(),
        Some(Op::DeleteRange(range)) => validate::delete_range(range).is_ok(),
        Some(Op::Txn(txn)) => validate::txn(txn, TXN_OPS_MAX).is_ok(),
        Some(Op::LeaseGrant(grant)) => grant.id != 0 && grant.ttl > 0,
        _ => true,
    }
}

/// Tokens that say themselves whose they are: anybody may send one, and only what was signed here is believed.
pub struct Tokens {
    readers: Vec<Jwt>,
    /// One of each kind.
    pub signed: Vec<String>,
}

impl Tokens {
    /// A time at which the signed ones are good.
    const NOW_S: u64 = 1_700_000_000;

    /// With keys in a directory.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        let key = dir.join("token.key");
        std::fs::write(
            &key,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
        )?;
        let mut tokens = Self {
            readers: Vec::new(),
            signed: Vec::new(),
        };
        for method in ["ES256", "HS256"] {
            let options = format!("priv-key={},sign-method={method}", key.display());
            let jwt = Jwt::new(&options, |_| Some(Duration::from_secs(300)))?;
            let signed = jwt.sign("ann", 7, Self::NOW_S).context("there is a key")??;
            tokens.signed.push(signed);
            tokens.readers.push(jwt);
        }
        Ok(tokens)
    }

    /// How many kinds take these bytes for a token.
    pub fn read(&self, bytes: &[u8]) -> usize {
        let Ok(text) = std::str::from_utf8(bytes) else {
            return 0;
        };
        let signed = Caller {
            user: "ann".to_owned(),
            revision: 7,
        };
        let believed = self.readers.iter().filter_map(|jwt| jwt.read(text, Self::NOW_S));
        believed
            .inspect(|caller| assert_eq!(*caller, signed, "nobody has signed this"))
            .count()
    }
}

/// Lists of revoked certificates, as they are read for every TLS connection: a file, and a certificate that is judged.
pub struct RevocationLists {
    runtime: tokio::runtime::Runtime,
    admission: Admission,
    file: PathBuf,
    certificate: rcgen::Certificate,
}

impl RevocationLists {
    /// In a directory.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        let file = dir.join("crl");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Self {
            runtime: tokio::runtime::Builder::new_current_thread().build()?,
            admission: Admission {
                crl: Some(file.clone()),
                ..Default::default()
            },
            file,
            certificate: rcgen::CertificateParams::new(Vec::new())?.self_signed(&key)?,
        })
    }

    /// Whether the certificate is let in by this list.
    pub fn admits(&self, bytes: &[u8]) -> bool {
        std::fs::write(&self.file, bytes).expect("a file of a temporary directory can be written");
        let certificate = std::slice::from_ref(self.certificate.der());
        self.runtime
            .block_on(self.admission.check(certificate, None))
            .is_ok()
    }
}

/// Frames of a peer's stream, and Raft's messages in them. What is read is there already, so nothing waits.
pub fn peer_frames(runtime: &tokio::runtime::Runtime, bytes: &[u8]) {
    let (mut first, mut second) = (bytes, bytes);
    let hello = frame::read::<frame::Hello>(&mut first, HELLO_BYTES_MAX);
    let _ = runtime.block_on(hello);
    let read = frame::read::<frame::Frame>(&mut second, PEER_FRAME_BYTES_MAX);
    if let Ok(frame) = runtime.block_on(read) {
        for message in frame.raft {
            let _ = keelson_store_raft::decode::<keelson_store_raft::Message>(&message);
        }
    }
}

/// A block of records.
pub fn block(bytes: &[u8]) {
    let _ = heads::decode(Bytes::copy_from_slice(bytes));
    let Ok(block) = Block::new(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    for record in block.records() {
        let Ok((revision, _)) = record else { break };
        let _ = block.get(revision);
    }
}

/// A log's only segment, written to a file; `check` looks at each entry that is taken for good.
pub fn log(dir: &Path, segment: &Path, bytes: &[u8], check: &dyn Fn(u64, &[u8])) {
    std::fs::write(segment, bytes).expect("a file of a temporary directory can be written");
    let verified = wal::verify(&RealDisk, dir);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let recovered = match wal::recover(disk, dir) {
        Ok(recovered) => recovered,
        Err(error) => {
            assert!(verified.is_err(), "verify says it is well: {error}");
            return;
        }
    };
    let wal = recovered.wal;
    for index in wal.first_index()..=wal.last_index() {
        let read = wal.read(index, index + 1, 1 << 20);
        for (index, data) in read.expect("a recovered log can be read") {
            check(index, &data);
        }
    }
}

/// A snapshot's file. As with --skip-hash-check: only the database itself protects from what is in it.
pub fn snapshot_file(path: &Path, bytes: &[u8]) {
    std::fs::write(path, bytes).expect("a file of a temporary directory can be written");
    let _ = snapshot::check(&RealDisk, path);
    if let Ok(reader) = Reader::open(&RealDisk, path) {
        for fresh in [true, false] {
            let source = Source {
                reader: &reader,
                fresh,
            };
            let engine = Arc::new(MemoryEngine::default());
            if backend::fill(engine.as_ref(), &source).is_ok()
                && let Ok(state) = Mvcc::open(engine)
            {
                let _ = state.hash_kv(0);
            }
        }
    }
}
