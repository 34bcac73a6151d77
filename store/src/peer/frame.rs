//! Peer protocol framing: a big-endian length of four bytes, then a protobuf message.

use bytes::{Buf, Bytes, BytesMut};
use keelson_proto::etcd::etcdserverpb as pb;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Room taken before a frame's bytes have come.
const FIRST_BYTES: usize = 64 << 10;
/// Bytes read at once from a stream of messages, so that a short frame takes one read.
pub const READ_BYTES: usize = 64 << 10;

/// First bytes of every stream, so that anything else that connects is told what this port is.
pub const MAGIC: &[u8; 8] = b"KSPEER1\n";

/// What a stream is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Purpose {
    /// Raft messages and questions.
    Messages = 0,
    /// One snapshot.
    Snapshot = 1,
    /// Who are you, and who are the members?
    Introduce = 2,
    /// What do you hold?
    Hash = 3,
}

/// The first frame of a stream.
#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(enumeration = "Purpose", tag = "1")]
    pub purpose: i32,
    /// 0 when introducing itself without belonging to a cluster yet.
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    #[prost(fixed64, tag = "3")]
    pub from: u64,
    #[prost(fixed64, tag = "4")]
    pub to: u64,
    /// Raft's message that goes with a snapshot.
    #[prost(bytes = "bytes", tag = "5")]
    pub message: Bytes,
    /// Size of the snapshot's file.
    #[prost(uint64, tag = "6")]
    pub size: u64,
    /// At which revision to hash.
    #[prost(int64, tag = "7")]
    pub revision: i64,
}

/// Its answer.
#[derive(Clone, PartialEq, Message)]
pub struct Welcome {
    /// Why not; empty when welcome.
    #[prost(string, tag = "1")]
    pub refused: String,
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    #[prost(fixed64, tag = "3")]
    pub member_id: u64,
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<pb::Member>,
    /// Bytes of the snapshot that are here already.
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    /// To one that introduces itself: the last committed entry that it has told to be on its disk, as far as is known.
    #[prost(uint64, tag = "6")]
    pub acknowledged: u64,
}

/// What a member holds, as HashKV tells it.
#[derive(Clone, PartialEq, Message)]
pub struct Hashed {
    /// Why that cannot be told; empty when it can.
    #[prost(string, tag = "1")]
    pub refused: String,
    #[prost(uint32, tag = "2")]
    pub hash: u32,
    #[prost(int64, tag = "3")]
    pub compact_revision: i64,
    #[prost(int64, tag = "4")]
    pub hash_revision: i64,
    #[prost(int64, tag = "5")]
    pub revision: i64,
}

/// One message of an open stream.
#[derive(Clone, PartialEq, Message)]
pub struct Frame {
    /// Raft's messages, encoded by its own library.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub raft: Vec<Bytes>,
    #[prost(message, repeated, tag = "2")]
    pub asks: Vec<Ask>,
    #[prost(message, repeated, tag = "3")]
    pub told: Vec<Told>,
}

impl Frame {
    /// Length of Raft's messages.
    pub fn raft_bytes(&self) -> u64 {
        self.raft.iter().map(|message| message.len() as u64).sum()
    }
}

/// A question to the leader.
#[derive(Clone, PartialEq, Message)]
pub struct Ask {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "AskKind", tag = "2")]
    pub kind: i32,
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

impl Ask {
    /// A question about a lease (or none).
    pub fn lease(kind: AskKind, lease: i64) -> Self {
        Self {
            id: 0,
            kind: kind as i32,
            lease,
        }
    }
}

/// Kinds of questions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum AskKind {
    LeaseRenew = 0,
    LeaseRemaining = 1,
    Progress = 2,
    /// Nothing but an answer.
    Ping = 3,
}

/// The answer.
#[derive(Clone, PartialEq, Message)]
pub struct Told {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bool, tag = "2")]
    pub not_leader: bool,
    /// Whether the lease exists. For a ping: whether the member reads compressed data, which 0.2.0 does not.
    #[prost(bool, tag = "3")]
    pub known: bool,
    #[prost(int64, tag = "4")]
    pub seconds: i64,
    #[prost(message, repeated, tag = "5")]
    pub progress: Vec<Progress>,
}

/// How far a member's log is.
#[derive(Clone, PartialEq, Message)]
pub struct Progress {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(bool, tag = "3")]
    pub active: bool,
}

/// Writes a frame.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> std::io::Result<()> {
    let mut bytes = BytesMut::with_capacity(4 + message.encoded_len());
    let length = u32::try_from(message.encoded_len()).map_err(|_| std::io::ErrorKind::InvalidInput)?;
    bytes.extend_from_slice(&length.to_be_bytes());
    message.encode(&mut bytes).map_err(std::io::Error::other)?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads a frame of at most so many bytes. Memory is taken as bytes come, not as their number is told.
pub async fn read<M: Message + Default>(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> std::io::Result<M> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = (&length[..]).get_u32() as usize;
    if length > bytes_max {
        let what = format!("a frame of {length} bytes is too long: at most {bytes_max}");
        return Err(std::io::Error::new(std::io::ErrorKind::FileTooLarge, what));
    }
    let mut bytes = Vec::with_capacity(length.min(FIRST_BYTES));
    stream.take(length as u64).read_to_end(&mut bytes).await?;
    if bytes.len() < length {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    M::decode(Bytes::from(bytes)).map_err(std::io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frame with one Raft message, by the documented layout alone: field 1, its length as a varint, and its bytes.
    fn as_documented(raft: &[u8]) -> Vec<u8> {
        let (mut message, mut length) = (vec![0x0a], raft.len());
        while length >= 0x80 {
            message.push(length as u8 | 0x80);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(raft);
        [&(message.len() as u32).to_be_bytes()[..], &message[..]].concat()
    }

    #[tokio::test]
    async fn frames_of_any_size_and_entropy_follow_the_layout() {
        for raft in keelson_testkit::sweep::bytes(&[0, 128, 256, 16_384, FIRST_BYTES - 4, 2 * READ_BYTES], 4)
        {
            let (size, expected) = (raft.len(), as_documented(&raft));
            let frame = Frame {
                raft: vec![raft.into()],
                ..Frame::default()
            };
            let mut written: Vec<u8> = Vec::new();
            write(&mut written, &frame).await.unwrap();
            assert!(written == expected, "{size} bytes");

            let (limit, twice) = (expected.len() - 4, expected.repeat(2));
            let mut stream = tokio::io::BufReader::with_capacity(READ_BYTES, twice.as_slice());
            for _ in 0..2 {
                assert!(
                    read::<Frame>(&mut stream, limit).await.unwrap() == frame,
                    "{size} bytes"
                );
            }
            let (mut whole, mut cut) = (expected.as_slice(), &expected[..expected.len() - 1]);
            assert!(read::<Frame>(&mut whole, limit - 1).await.is_err());
            assert!(read::<Frame>(&mut cut, limit).await.is_err());
        }
    }
}
