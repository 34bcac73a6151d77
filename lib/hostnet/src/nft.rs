//! Applies nftables transactions, and detects that another program has deleted, flushed or replaced a table.
//!
//! Detection asks the kernel for two handles over netlink, so its cost does not depend on the size of the table.

use std::io;

use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NlasIterator,
};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use crate::{Error, command};

// From linux/netfilter/nf_tables.h. The high byte of a message type is NFNL_SUBSYS_NFTABLES.
const NFT_MSG_GETTABLE: u16 = 0x0a01;
const NFT_MSG_GETRULE: u16 = 0x0a07;
const NFTA_TABLE_HANDLE: u16 = 4;
const NFTA_RULE_HANDLE: u16 = 3;
const NETLINK_HEADER_BYTES: usize = 16;
const NETFILTER_HEADER_BYTES: usize = 4;

/// Applies one atomic transaction.
pub async fn apply(text: &str) -> Result<(), Error> {
    command::run("nft", &["-f", "-"], text).await.map(drop)
}

/// The family of a table, with the kernel's `NFPROTO_` numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Inet = 1,
    Ip = 2,
    Ip6 = 10,
}

/// Whether a table exists.
pub fn has_table(family: Family, table: &str) -> Result<bool, Error> {
    Ok(table_handle(family, table)?.is_some())
}

/// Remembers the handles of a table and of the first rule in one of its chains. The kernel does not reuse handles.
#[derive(Debug)]
pub struct Sentinel {
    family: Family,
    table: &'static str,
    chain: &'static str,
    handles: Option<(u64, u64)>,
}

impl Sentinel {
    /// `chain` must always contain a rule.
    pub fn new(family: Family, table: &'static str, chain: &'static str) -> Self {
        Self {
            family,
            table,
            chain,
            handles: None,
        }
    }

    /// Accepts the table as it is now, and returns whether it has rules. Call this after rewriting the chain.
    pub fn record(&mut self) -> Result<bool, Error> {
        self.handles = self.read()?;
        Ok(self.handles.is_some())
    }

    /// Whether the recorded table is still in the kernel.
    pub fn is_intact(&self) -> bool {
        self.handles.is_some() && self.read().is_ok_and(|handles| handles == self.handles)
    }

    fn read(&self) -> io::Result<Option<(u64, u64)>> {
        let rules = request(
            NFT_MSG_GETRULE,
            NLM_F_DUMP,
            self.family,
            &[self.table, self.chain],
        );
        Ok(table_handle(self.family, self.table)?.zip(first_handle(&rules, NFTA_RULE_HANDLE)?))
    }
}

fn table_handle(family: Family, table: &str) -> io::Result<Option<u64>> {
    first_handle(&request(NFT_MSG_GETTABLE, 0, family, &[table]), NFTA_TABLE_HANDLE)
}

/// Encodes a request whose attributes 1, 2, ... are `names`.
fn request(message_type: u16, flags: u16, family: Family, names: &[&str]) -> Vec<u8> {
    let mut bytes = vec![0; NETLINK_HEADER_BYTES + NETFILTER_HEADER_BYTES];
    bytes[NETLINK_HEADER_BYTES] = family as u8;
    for (attribute, name) in (1u16..).zip(names) {
        // Length, type, text and its terminating zero.
        bytes.extend((4 + name.len() as u16 + 1).to_ne_bytes());
        bytes.extend(attribute.to_ne_bytes());
        bytes.extend(name.as_bytes());
        bytes.resize((bytes.len() + 1).next_multiple_of(4), 0);
    }
    let length = bytes.len() as u32;
    let mut header = NetlinkBuffer::new(&mut bytes[..]);
    header.set_length(length);
    header.set_message_type(message_type);
    header.set_flags(NLM_F_REQUEST | flags);
    bytes
}

/// Returns an attribute of the first object in the response. The kernel responds during `send`, so this does not block.
fn first_handle(request: &[u8], attribute: u16) -> io::Result<Option<u64>> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.send(request, 0)?;
    let (bytes, _) = socket.recv_from_full()?;
    let message = NetlinkBuffer::new_checked(&bytes[..]).map_err(io::Error::other)?;
    if matches!(message.message_type(), NLMSG_ERROR | NLMSG_DONE) {
        return Ok(None);
    }
    let attributes = message
        .payload()
        .get(NETFILTER_HEADER_BYTES..)
        .unwrap_or_default();
    let found = NlasIterator::new(attributes)
        .map_while(Result::ok)
        .find(|found| found.kind() == attribute);
    Ok(found
        .and_then(|found| found.value().try_into().ok())
        .map(u64::from_be_bytes))
}
