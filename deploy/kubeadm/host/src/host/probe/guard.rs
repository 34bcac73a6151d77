//! Drops probes of a Service address that no rule has translated. They would follow the default route.

use std::net::IpAddr;

use keelson_hostnet::nft::{self, Family, Sentinel};

use super::{Owner, run};

/// The hop limit of probes to Services, which tells them from other traffic.
pub(super) const HOPS: u32 = 37;

/// An nftables table, which is deleted with this value.
pub struct Guard {
    owner: Owner,
    sentinel: Sentinel,
}

impl Guard {
    /// `targets` are the names of checks, with their addresses.
    pub fn new(owner: Owner, targets: &[(&'static str, IpAddr)]) -> anyhow::Result<Self> {
        run("nft", &render(owner.id(), targets))?;
        let mut sentinel = Sentinel::new(Family::Inet, owner.id(), "output");
        sentinel.record()?;
        Ok(Self { owner, sentinel })
    }

    pub fn is_intact(&self) -> bool {
        self.sentinel.is_intact()
    }

    /// Whether a probe of this check was dropped since the last call.
    pub fn has_dropped(&self, check: &'static str) -> bool {
        let listed = run(
            "nft",
            &format!("reset counter inet {} to-{check}", self.owner.id()),
        );
        listed.is_ok_and(|text| !text.contains("packets 0 "))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The next start and a reset remove what is left.
        _ = remove(self.owner);
    }
}

pub fn remove(owner: Owner) -> anyhow::Result<()> {
    if nft::has_table(Family::Inet, owner.id()).unwrap_or(false) {
        run("nft", &format!("delete table inet {}", owner.id()))?;
    }
    Ok(())
}

/// Removes the tables of processes that were killed.
pub fn remove_all() -> anyhow::Result<()> {
    remove(Owner::Agent).and(remove(Owner::Gate))
}

/// The chains run after destination NAT and before the filters.
fn render(table: &str, targets: &[(&str, IpAddr)]) -> String {
    let (mut counters, mut rules) = (String::new(), String::new());
    for (check, address) in targets {
        let (ip, hops) = if address.is_ipv6() {
            ("ip6", "hoplimit")
        } else {
            ("ip", "ttl")
        };
        counters += &format!("counter to-{check} {{ }}; ");
        rules += &format!(
            "{ip} daddr {address} {ip} {hops} {}-{HOPS} oifname != lo counter name to-{check} drop; ",
            HOPS - 1
        );
    }
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority filter - 50; {rules}}}; ");
    let chains = ["forward", "output"].map(chain).concat();
    format!("table inet {table}; delete table inet {table}; table inet {table} {{ {counters}{chains}}}")
}
