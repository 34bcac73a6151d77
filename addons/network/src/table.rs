//! An nftables table that is rewritten when its desired content changes or another program has removed it.
//!
//! An edit of single rules or elements cannot be detected cheaply, so the slow pass writes the table again.

use std::time::Instant;

use keelson_hostnet::Error;
use keelson_hostnet::nft::{self, Family, Sentinel};

use crate::wake::SLOW_PASS_INTERVAL;

pub struct Table {
    sentinel: Sentinel,
    written: String,
    written_at: Instant,
}

impl Table {
    /// `chain` must always contain a rule.
    pub fn new(family: Family, name: &'static str, chain: &'static str) -> Self {
        Self {
            sentinel: Sentinel::new(family, name, chain),
            written: String::new(),
            written_at: Instant::now(),
        }
    }

    /// Applies `transaction` unless it is already in effect.
    pub async fn ensure(&mut self, transaction: &str) -> Result<(), Error> {
        if self.written == transaction && self.sentinel.is_intact() {
            if self.written_at.elapsed() < SLOW_PASS_INTERVAL {
                return Ok(());
            }
        } else if self.written == transaction {
            tracing::warn!("the nftables rules are missing or were replaced; restoring them");
            crate::repairs::note(
                "NetworkRulesRestored",
                "Restoring nftables rules that another program removed",
            );
        }
        nft::apply(transaction).await?;
        transaction.clone_into(&mut self.written);
        self.written_at = Instant::now();
        self.sentinel.record().map(drop)
    }

    /// Accepts whatever is in the kernel, and returns whether there are rules.
    pub fn adopt(&mut self) -> Result<bool, Error> {
        self.written.clear();
        self.sentinel.record()
    }

    /// Whether the rules last written or adopted are still in the kernel.
    pub fn is_intact(&self) -> bool {
        self.sentinel.is_intact()
    }
}
