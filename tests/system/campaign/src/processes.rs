//! Finds the StatefulSet's processes and their addresses in each machine's `/proc`, without the API or the runtime.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::history::{Claim, Snapshot};

const PAUSE: Duration = Duration::from_millis(400);

pub async fn run(cluster: Arc<Cluster>) {
    let mut last = Vec::new();
    loop {
        let claims = scan(&cluster);
        if claims != last {
            last.clone_from(&claims);
            cluster.history.lock().pods.push(Snapshot {
                at: cluster.now(),
                claims,
            });
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The names and addresses of the pods that run at one instant.
pub fn scan(cluster: &Cluster) -> Vec<Claim> {
    let mut found: Vec<(PathBuf, Vec<Claim>)> = Vec::new();
    for (node, leader) in cluster.leaders.lock().clone() {
        for entry in fs::read_dir(format!("/proc/{leader}/root/proc"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let process = entry.path();
            let Some(pod) = pod_name(&process) else { continue };
            let holder = format!(
                "{pod} as process {} on {node}",
                entry.file_name().to_string_lossy()
            );
            let routes = fs::read_to_string(process.join("net/fib_trie")).unwrap_or_default();
            let addresses = local_addresses(&routes)
                .into_iter()
                .map(|address| format!("pod address {address}"));
            let resources = addresses.chain([format!("pod name {pod}")]);
            found.push((
                process,
                resources
                    .map(|resource| Claim {
                        holder: holder.clone(),
                        resource,
                    })
                    .collect(),
            ));
        }
    }
    // Those that are still there were all alive between the two passes.
    found.retain(|(process, _)| pod_name(process).is_some());
    found.into_iter().flat_map(|(_, claims)| claims).collect()
}

/// The pod of a live process that is the first of its container.
fn pod_name(process: &Path) -> Option<String> {
    let read = |file| fs::read_to_string(process.join(file)).ok();
    read("comm").filter(|name| name == "httpd\n")?;
    read("status")?
        .lines()
        .find(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))?;
    read("environ")?
        .split('\0')
        .find_map(|variable| variable.strip_prefix("CAMPAIGN_POD="))
        .map(str::to_owned)
}

fn local_addresses(fib_trie: &str) -> BTreeSet<&str> {
    let pairs = fib_trie.lines().zip(fib_trie.lines().skip(1));
    let local = pairs.filter(|(_, next)| next.trim() == "/32 host LOCAL");
    local
        .filter_map(|(line, _)| line.trim().strip_prefix("|-- "))
        .filter(|address| !address.starts_with("127."))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_pod_address_among_routes() {
        let fib_trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 10.244.3.0\n        /24 link UNICAST\n     \
            |-- 10.244.3.7\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        assert_eq!(local_addresses(fib_trie), BTreeSet::from(["10.244.3.7"]));
    }
}
