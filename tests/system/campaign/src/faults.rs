//! Injects and ends faults on the machines.

use crate::cluster::Cluster;
use crate::damage;
use crate::node::Node;
use crate::schedule::Fault;

/// Matches only the packets of the side that connects, so that connections in the other direction keep working.
const TO_SERVERS: &str = "tcp dport { 2379, 2380, 6443, 10250 }";

pub async fn inject(cluster: &Cluster, node: Node, fault: &Fault) -> anyhow::Result<()> {
    let name = node.name();
    let call = async |words: &[&str]| cluster.call(words).await.map(drop);
    match fault {
        Fault::PowerOff => {
            cluster.leaders.lock().remove(&node);
            call(&["machine_off", name]).await
        }
        Fault::Kill(unit) => call(&["signal_unit", name, unit, "KILL"]).await,
        Fault::Freeze => call(&["machine_freeze", name]).await,
        Fault::FreezeUnit(unit) => call(&["signal_unit", name, unit, "STOP"]).await,
        Fault::Partition(_) | Fault::BlockOutgoing(_) | Fault::BlockIncoming(_) => {
            call(&["drop_packets", name, &rules(node, fault).join("\n")]).await
        }
        Fault::ClockJump(seconds) => call(&["set_clock", name, &seconds.to_string()]).await,
        Fault::FullDisk => call(&["fill_disk", name]).await,
        Fault::Damage(kind) => {
            call(&["crash_unit", name, "kube-store"]).await?;
            damage::apply(&cluster.work.join(name).join("var/lib/etcd"), *kind)?;
            call(&["machine", name, "systemctl", "start", "--no-block", "kube-store"]).await
        }
        Fault::NewAddress => cluster.change_address(node).await,
    }
}

/// Damage and a new address stay: repairing them is the product's job.
pub async fn heal(cluster: &Cluster, node: Node, fault: &Fault) -> anyhow::Result<()> {
    let name = node.name();
    let call = async |words: &[&str]| cluster.call(words).await.map(drop);
    match fault {
        Fault::PowerOff => {
            call(&["machine_boot", name]).await?;
            cluster.find_leader(node).await
        }
        Fault::Freeze => call(&["machine_thaw", name]).await,
        Fault::FreezeUnit(unit) => call(&["signal_unit", name, unit, "CONT"]).await,
        Fault::Partition(_) | Fault::BlockOutgoing(_) | Fault::BlockIncoming(_) => {
            call(&["pass_packets", name]).await
        }
        Fault::ClockJump(_) => call(&["set_clock", name, "0"]).await,
        Fault::FullDisk => call(&["free_disk", name]).await,
        Fault::Kill(_) | Fault::Damage(_) | Fault::NewAddress => Ok(()),
    }
}

/// The nftables rules of a partition, for the machines' bridge.
fn rules(node: Node, fault: &Fault) -> Vec<String> {
    let rule = |from: Node, to: Node, only: &str| format!("iifname vb-{from} oifname vb-{to} {only} drop");
    match fault {
        Fault::Partition(peers) => peers
            .iter()
            .flat_map(|peer| [rule(node, *peer, ""), rule(*peer, node, "")])
            .collect(),
        Fault::BlockOutgoing(peers) => peers.iter().map(|peer| rule(node, *peer, TO_SERVERS)).collect(),
        Fault::BlockIncoming(peers) => peers.iter().map(|peer| rule(*peer, node, TO_SERVERS)).collect(),
        _ => Vec::new(),
    }
}
