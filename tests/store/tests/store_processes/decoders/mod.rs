//! Feeds mutated input to every decoder: none may panic, loop forever, or allocate out of proportion to its input.
//!
//! Valid inputs are mutated with a fixed and a random seed; a failure prints the seed, and `KEELSON_SEED` replays it.
//! If `KEELSON_CORPUS` names a directory, the valid inputs are written there for the fuzzer.

mod inputs;

use std::alloc::{GlobalAlloc, Layout, System};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use inputs::{database, life, packed_database, pair, requests};
use keelson_store_disk::wal::{Wal, WalBatch};
use keelson_store_disk::{Disk, RealDisk};
use keelson_store_mvcc::Revision;
use keelson_store_mvcc::block::{self, Record};
use keelson_store_mvcc::command::Command;
use keelson_store_sim::chance::Chance;
use keelson_store_tests::certificates::Authority;
use keelson_store_tests::decode;
use kube_store::peer::frame;
use prost::Message;

/// Mutations of each input by each seed.
const ROUNDS: usize = 400;
/// Memory one decoding may take, whatever its input says.
const MEMORY_MAX: usize = 32 << 20;

/// Tests and the fuzz targets that take the same input.
const TARGETS: [(&str, &str); 9] = [
    ("requests_are_decoded_and_checked", "requests"),
    ("commands_are_applied_or_refused", "commands"),
    ("accepts_only_signed_tokens", "tokens"),
    ("json_is_transcoded", "json"),
    ("revocation_lists_are_read_or_fail_closed", "revocation_lists"),
    ("peers_frames_are_read", "peer_frames"),
    ("blocks_are_read", "blocks"),
    ("logs_are_recovered_or_refused", "logs"),
    ("snapshots_are_loaded_or_refused", "snapshots"),
];

/// Counts what the whole process allocates, so these tests need a process each, as nextest gives them.
struct Counting;

static IN_USE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

#[expect(unsafe_code, reason = "the one way to see allocations; it only counts")]
// SAFETY: every call is passed on to the system's allocator as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let now = IN_USE.fetch_add(layout.size(), Ordering::Relaxed) + layout.size();
        PEAK.fetch_max(now, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        IN_USE.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Changes some bytes as damage, and as malice, would.
fn mutate(chance: &mut Chance, input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=chance.below(4) {
        if bytes.is_empty() {
            bytes.push(0);
        }
        let place = chance.place(bytes.len());
        match chance.below(8) {
            0 => bytes[place] ^= 1 << chance.below(8),
            1 => bytes[place] = chance.bits() as u8,
            2 => bytes.truncate(place),
            // Lengths and counts at their extremes.
            3 => bytes[place] = 0xff,
            4 => {
                let end = bytes.len().min(place + 4);
                bytes[place..end].fill(0xff);
            }
            5 => {
                let end = bytes.len().min(place + 8);
                bytes[place..end].fill(0);
            }
            6 => bytes.insert(place, chance.bits() as u8),
            _ => {
                let other = chance.place(bytes.len());
                let length = chance.place(bytes.len() - other.max(place) + 1);
                let piece = bytes[other..other + length].to_vec();
                bytes.splice(place..place, piece);
            }
        }
    }
    bytes
}

/// Says which seed it was.
struct Named(&'static str, u64);

impl Drop for Named {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "replay: KEELSON_SEED={} cargo nextest run -p keelson-store-tests {}",
                self.1, self.0
            );
        }
    }
}

/// Leaves a test's inputs for the fuzz target that takes the same, if they are asked for.
fn leave(name: &str, inputs: &[Vec<u8>]) {
    let target = TARGETS.iter().find(|(test, _)| *test == name);
    let (Some(corpus), Some((_, target))) = (std::env::var_os("KEELSON_CORPUS"), target) else {
        return;
    };
    let dir = Path::new(&corpus).join(target);
    std::fs::create_dir_all(&dir).expect("the corpus can be written");
    for (number, input) in inputs.iter().enumerate() {
        let file = dir.join(format!("{number}-{}", input.len()));
        std::fs::write(file, input).expect("the corpus can be written");
    }
}

/// Gives a decoder mutations of inputs.
fn feed(name: &'static str, inputs: &[Vec<u8>], rounds: usize, decode: &mut dyn FnMut(&[u8])) {
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let fresh = clock.as_micros() as u64;
    let replayed = std::env::var("KEELSON_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seeds = replayed.map_or(vec![1, fresh], |seed| vec![seed]);
    leave(name, inputs);
    for input in inputs {
        decode(input);
    }
    for seed in seeds {
        let _named = Named(name, seed);
        let mut chance = Chance::new(seed);
        for _ in 0..rounds {
            let input = &inputs[chance.place(inputs.len())];
            let bytes = mutate(&mut chance, input);
            PEAK.store(IN_USE.load(Ordering::Relaxed), Ordering::Relaxed);
            let before = IN_USE.load(Ordering::Relaxed);
            decode(&bytes);
            let took = PEAK.load(Ordering::Relaxed).saturating_sub(before);
            assert!(
                took < MEMORY_MAX,
                "{took} bytes for {} bytes of input",
                bytes.len()
            );
        }
    }
}

#[test]
fn requests_are_decoded_and_checked() {
    feed(
        "requests_are_decoded_and_checked",
        &requests(),
        20 * ROUNDS,
        &mut decode::requests,
    );
}

#[test]
fn commands_are_applied_or_refused() {
    let mut log = Vec::new();
    for op in life() {
        let command = Command {
            id: 1,
            op: Some(op),
            ..Default::default()
        };
        command.encode_length_delimited(&mut log).unwrap();
    }
    feed(
        "commands_are_applied_or_refused",
        &[log],
        ROUNDS,
        &mut decode::commands,
    );
}

#[test]
fn accepts_only_signed_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = decode::Tokens::new(dir.path()).unwrap();
    let signed: Vec<Vec<u8>> = tokens.signed.iter().map(|token| token.clone().into()).collect();
    assert!(signed.iter().all(|token| tokens.read(token) == 1));
    feed("accepts_only_signed_tokens", &signed, 5 * ROUNDS, &mut |bytes| {
        tokens.read(bytes);
    });
}

#[test]
fn json_is_transcoded() {
    let inputs = [
        r#"{"key":"YQ==","limit":"3","sort_order":"DESCEND","keysOnly":true}"#,
        r#"{"compare":[{"target":"VALUE","key":"YQ==","value":"Yg"}],"success":[{"requestPut":{"key":"YQ==","lease":"-7"}}]}"#,
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":2}}"#,
        r#"{"name":"app","perm":{"permType":"READWRITE","key":"YQ==","range_end":"AA=="}}"#,
        r#"{"leader":{"name":"dm90ZQ==","key":"dm90ZS83","rev":"6","lease":7},"value":"bWU="}"#,
    ]
    .map(|text| text.as_bytes().to_vec());
    feed("json_is_transcoded", &inputs, 10 * ROUNDS, &mut decode::json);
}

#[test]
fn revocation_lists_are_read_or_fail_closed() {
    let dir = tempfile::tempdir().unwrap();
    let lists = decode::RevocationLists::new(dir.path()).unwrap();
    let list = Authority::new(dir.path()).unwrap().revoke(&[1, 0x1234]).unwrap();
    let list = std::fs::read(list).unwrap();
    assert!(lists.admits(&list) && !lists.admits(&list[..list.len() / 2]));
    feed(
        "revocation_lists_are_read_or_fail_closed",
        &[list],
        5 * ROUNDS,
        &mut |bytes| {
            lists.admits(bytes);
        },
    );
}

#[test]
fn peers_frames_are_read() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let written = |message: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = Vec::new();
        message(&mut bytes);
        bytes
    };
    let entry = keelson_store_raft::Entry {
        data: requests().pop().unwrap(),
        ..Default::default()
    };
    let mut raft = keelson_store_raft::Message {
        to: 1,
        from: 2,
        term: 3,
        index: 4,
        ..Default::default()
    };
    raft.entries.push(entry);
    let hello = frame::Hello {
        cluster_id: 1,
        from: 2,
        to: 3,
        ..Default::default()
    };
    let whole = frame::Frame {
        raft: vec![keelson_store_raft::encode(&raft).into()],
        asks: vec![frame::Ask::lease(frame::AskKind::LeaseRenew, 7)],
        ..Default::default()
    };
    let inputs = [
        written(&|out| runtime.block_on(frame::write(out, &hello)).unwrap()),
        written(&|out| runtime.block_on(frame::write(out, &whole)).unwrap()),
        // A length that nothing follows.
        vec![3, 0xff, 0xff, 0xff, 1, 2],
    ];
    feed("peers_frames_are_read", &inputs, 10 * ROUNDS, &mut |bytes| {
        decode::peer_frames(&runtime, bytes);
    });
}

#[test]
fn blocks_are_read() {
    let records: Vec<(Revision, Record)> = (0..20)
        .map(|number| {
            let kv = pair(number);
            let revision = Revision {
                main: kv.mod_revision,
                sub: 0,
            };
            let record = Record {
                kv,
                tombstone: number == 7,
            };
            (revision, record)
        })
        .collect();
    let plain = block::encode(&records);
    let inputs = [plain.to_vec(), block::compress(plain).to_vec()];
    assert!(inputs[1].len() < inputs[0].len());
    feed("blocks_are_read", &inputs, 10 * ROUNDS, &mut decode::block);
}

#[test]
fn logs_are_recovered_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("wal");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let entry = |index: u64| vec![index as u8; if index.is_multiple_of(3) { 600 } else { 30 }];
    let mut wal = Wal::create(disk, &path, "genesis".into(), "state".into(), 1).unwrap();
    for index in 2..12u64 {
        let mut batch = WalBatch::default();
        batch.entry(index, entry(index).len(), |out| out.extend(entry(index)));
        wal.set_compression(index > 4);
        wal.append(&batch).unwrap();
    }
    let written = usize::try_from(wal.bytes()).unwrap();
    drop(wal);
    let segment = std::fs::read_dir(&path).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&segment).unwrap();
    // Some of the room that was reserved behind it.
    bytes.truncate(written + 1_000);
    let inputs = [bytes];
    feed("logs_are_recovered_or_refused", &inputs, ROUNDS, &mut |bytes| {
        // Whatever is taken for good was written.
        decode::log(&path, &segment, bytes, &|index, data| {
            assert_eq!(data, entry(index), "a wrong entry was believed");
        });
    });
}

#[test]
fn snapshots_are_loaded_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let inputs = [database(&path), packed_database(&path)];
    feed("snapshots_are_loaded_or_refused", &inputs, ROUNDS, &mut |bytes| {
        decode::snapshot_file(&path, bytes);
    });
}

#[test]
fn flags_and_config_files_are_read() {
    let lines = [
        "kube-store --name a --data-dir=/d --initial-cluster a=http://h:2380 --quota-backend-bytes=-1",
        "kube-store -auto-compaction-retention 1h30m --election-timeout=500 --cipher-suites=x --snapshot-count 5",
    ]
    .map(|line| line.replace(' ', "\n").into_bytes());
    feed(
        "flags_and_config_files_are_read",
        &lines,
        2 * ROUNDS,
        &mut |bytes| {
            let text = String::from_utf8_lossy(bytes);
            // A file named by a flag would be read.
            if text.contains("config") {
                return;
            }
            if let Ok((cli, _)) = kube_store::flags::parse(text.split('\n').map(str::to_owned)) {
                let _ = kube_store::config::Config::try_from(cli.flags);
            }
        },
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.yaml");
    let texts = [
        "name: b\nquota-backend-bytes: 100\nclient-transport-security:\n  cert-file: /c\n  client-cert-auth: true\n",
        "initial-cluster: a=http://h:2380\nelection-timeout: 500\nlog-outputs: [stderr]\n",
    ]
    .map(|text| text.as_bytes().to_vec());
    feed("flags_and_config_files_are_read", &texts, ROUNDS, &mut |bytes| {
        std::fs::write(&file, bytes).unwrap();
        let flag = format!("--config-file={}", file.display());
        let arguments = ["kube-store".to_owned(), flag].into_iter();
        if let Ok((cli, _)) = kube_store::flags::parse(arguments) {
            let _ = kube_store::config::Config::try_from(cli.flags);
        }
    });
}

/// A frame's length is told before its bytes come: one byte too long is refused without reading on.
#[test]
fn peers_frames_have_a_length() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let most = kube_store::limits::HELLO_BYTES_MAX;
    let with_length = |length: usize| {
        let mut bytes = u32::try_from(length).unwrap().to_be_bytes().to_vec();
        // An unknown field that fills it.
        bytes.extend([0x7a, 0x80, 0x80, 0x40]);
        bytes.resize(4 + most, 0);
        let mut bytes = &bytes[..];
        let read = frame::read::<frame::Hello>(&mut bytes, most);
        runtime.block_on(read).map_err(|error| error.to_string())
    };
    let refused = with_length(most + 1).unwrap_err();
    assert!(refused.contains("is too long: at most"), "{refused}");
    // The last length that is read; the field in it is a little longer than what is left.
    let read = with_length(most);
    assert!(!read.is_err_and(|error| error.contains("too long")));
}
