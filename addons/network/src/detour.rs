//! Routes traffic between the pods of this node through the host, where `br_netfilter` is missing or cannot be enabled.
//!
//! Services and policies need to see that traffic. A container such as a kind node cannot load the module, but the
//! kernel loads nftables' bridge family on demand. Frames that cannot be routed, such as multicast, are dropped.

use anyhow::{Context, Result};
use ipnet::IpNet;
use keelson_hostnet::nft::{self, Family};

use crate::netlink::bridge::LastSeen;
use crate::render::{BRIDGE, keyword};
use crate::sysctl;
use crate::table::Table;

/// The name of one table in the `bridge` family and one in `inet`. They are written and removed together.
const TABLE: &str = "keelson-bridge";
const NEIGHBOURS: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept";

pub struct Detour(Table);

impl Detour {
    pub fn new() -> Self {
        Self(Table::new(Family::Inet, TABLE, "redirects"))
    }

    /// Writes the rules if they are needed, and removes them otherwise.
    pub async fn apply(&mut self, pod_cidrs: &[IpNet], bridge: &LastSeen) -> Result<()> {
        if sysctl::filter_bridge(pod_cidrs).is_ok() {
            return remove().await;
        }
        let Some(mac) = bridge.mac() else { return Ok(()) };
        let written = self.0.ensure(&render(pod_cidrs, mac, bridge.ports())).await;
        written.context(
            "cannot filter traffic between this node's pods; run `modprobe br_netfilter` on the host, outside any \
             container",
        )
    }
}

/// Removes the rules if they exist.
pub async fn remove() -> Result<()> {
    if nft::has_table(Family::Inet, TABLE)? {
        nft::apply(&deletion()).await?;
    }
    Ok(())
}

fn deletion() -> String {
    ["inet", "bridge"]
        .map(|family| format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n"))
        .concat()
}

/// The hooks serve every bridge, and not every kernel can match one by name. So the rules name addresses and ports.
/// Either port suffices for a drop, because a new pod's is not listed yet.
fn render<'a>(pod_cidrs: &[IpNet], mac: &[u8], ports: impl Iterator<Item = &'a str>) -> String {
    let mac = Vec::from_iter(mac.iter().map(|octet| format!("{octet:02x}"))).join(":");
    let to_host = pod_cidrs.iter().map(|cidr| {
        let ip = keyword(cidr.addr());
        format!("{ip} saddr {cidr} {ip} daddr {cidr} meta pkttype set host ether daddr set {mac}")
    });
    let to_host = Vec::from_iter(to_host).join("\n");
    let is_plain = |name: &&str| {
        name.chars()
            .all(|one| one.is_ascii_alphanumeric() || "._-".contains(one))
    };
    // The bridge is never a port; it keeps the set from being empty.
    let ports = ports
        .filter(is_plain)
        .chain([BRIDGE])
        .map(|name| format!("\"{name}\""));
    let (ports, deletion) = (Vec::from_iter(ports).join(", "), deletion());
    format!(
        r#"{deletion}table inet {TABLE} {{
  chain redirects {{
    type filter hook output priority filter; policy accept;
    oifname "{BRIDGE}" icmp type redirect drop
    oifname "{BRIDGE}" icmpv6 type nd-redirect drop
  }}
}}
table bridge {TABLE} {{
  chain to-host {{
    type filter hook prerouting priority dstnat; policy accept;
    {NEIGHBOURS}
    {to_host}
  }}
  chain between-pods {{
    type filter hook forward priority filter; policy accept;
    ether type arp accept
    {NEIGHBOURS}
    iifname {{ {ports} }} counter drop
    oifname {{ {ports} }} counter drop
  }}
}}
"#
    )
}
