//! Restores the host ports of running pods after a firewall reload has removed their rules.
//!
//! The rules belong to the `portmap` plugin, so it is called again with what the runtime has cached of its first call.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use keelson_base::health::Condition;
use keelson_hostnet::command;
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::{self, Family};
use serde_json::{Value, json};

use crate::cni::{self, items};
use crate::takeover;
use crate::wake::SLOW_PASS_INTERVAL;

/// Rules must be missing for this long, because they also go just before their pod does.
const PAUSE: Duration = Duration::from_secs(1);
/// Legacy iptables has no change notifications.
const INTERVAL: Duration = Duration::from_secs(5);
/// The table of the plugin's nftables backend.
const TABLE: &str = "cni_hostport";

/// The plugin's call for one sandbox.
#[derive(Clone)]
struct Call {
    environment: [String; 3],
    input: Value,
}

/// Calls by the ID of their sandbox.
type Calls = BTreeMap<String, Call>;

/// Keeps the rules in place.
pub async fn keep(conf_dir: &Path, state_dir: &Path, ready: &Condition) -> Result<()> {
    let (monitor, mut restored) = (Monitor::nftables()?, Calls::new());
    loop {
        if let Err(error) = reconcile(conf_dir, state_dir, &mut restored).await {
            ready.fail(format!(
                "cannot restore host ports; recreate their pods: {error:#}"
            ));
            tokio::time::sleep(INTERVAL).await;
            continue;
        }
        ready.pass();
        tokio::time::sleep(PAUSE).await;
        let slow_pass = Instant::now() + SLOW_PASS_INTERVAL;
        while tokio::time::timeout(INTERVAL, monitor.changed()).await.is_err() {
            if has_legacy_nat("ip")
                || has_legacy_nat("ip6")
                || has_ended(&restored)
                || Instant::now() >= slow_pass
            {
                break;
            }
        }
    }
}

fn has_ended(calls: &Calls) -> bool {
    calls.values().any(|call| !call.is_running())
}

async fn reconcile(conf_dir: &Path, state_dir: &Path, restored: &mut Calls) -> Result<()> {
    // The runtime may have removed a sandbox's rules just before they were restored.
    for (_, call) in Vec::from_iter(restored.extract_if(.., |_, call| !call.is_running())) {
        call.run("DEL").await?;
    }
    let results = Vec::from_iter(cni::cached_results(state_dir));
    let suspects = without_rules(calls(&results, &cni::read_conf(conf_dir))).await?;
    if suspects.is_empty() {
        return Ok(());
    }
    tokio::time::sleep(PAUSE).await;
    let (lost, mut outcome) = (without_rules(suspects).await?, Ok(()));
    for (sandbox, call) in &lost {
        tracing::warn!(
            sandbox,
            "the rules for a pod's host ports are missing; restoring them"
        );
        crate::repairs::note(
            "HostPortsRestored",
            "Restoring the missing rules of pods' host ports",
        );
        restored.insert(sandbox.clone(), call.clone());
        // The nftables backend would duplicate the rules that are left. It fails if none is.
        _ = call.run("DEL").await;
        outcome = outcome.and(call.run("ADD").await);
    }
    outcome?;
    ensure!(
        without_rules(lost).await?.is_empty(),
        "their rules are gone again"
    );
    Ok(())
}

/// A delegating plugin that takes host ports but caches no call of its own has passed them to `own_list`.
fn calls(results: &[Value], own_list: &Value) -> Calls {
    let mut calls = Calls::new();
    for cached in results {
        let Some(list) = cached_list(cached) else { continue };
        let mut plugins = items(&list["plugins"]).iter().chain([&list]);
        if let Some((sandbox, call)) = Call::new(cached, &list) {
            calls.insert(sandbox, call);
        } else if plugins.any(|plugin| plugin["capabilities"]["portMappings"] == true)
            && let Some((sandbox, call)) = Call::new(cached, own_list)
        {
            calls.entry(sandbox).or_insert(call);
        }
    }
    calls
}

/// The configuration that a result was made with.
fn cached_list(cached: &Value) -> Option<Value> {
    serde_json::from_slice(&BASE64_STANDARD.decode(cached["config"].as_str()?).ok()?).ok()
}

/// Those of the running sandboxes that lack rules in one of their families.
async fn without_rules(mut calls: Calls) -> Result<Calls> {
    calls.retain(|_, call| call.is_running());
    let mut lost = Calls::new();
    for (family, ip) in [(Family::Ip, "ip"), (Family::Ip6, "ip6")] {
        if calls.values().any(|call| call.uses(family)) {
            let rules = active_rules(family, ip).await?;
            lost.extend(calls.extract_if(.., |sandbox, call| call.uses(family) && !rules.contains(sandbox)));
        }
    }
    Ok(lost)
}

/// The rules of both backends, whose comments name the sandboxes.
async fn active_rules(family: Family, ip: &str) -> Result<String> {
    let mut rules = String::new();
    if nft::has_table(family, "nat")? || has_legacy_nat(ip) {
        // Where iptables is missing or cannot read the table, the plugin has not used it either.
        let listed = command::run(&format!("{ip}tables"), &["-w", "5", "-t", "nat", "-S"], "").await;
        rules.extend(listed.ok().filter(|listed| is_entered(listed)));
    }
    if nft::has_table(family, TABLE)? {
        rules += &command::run("nft", &["list", "table", ip, TABLE], "").await?;
    }
    Ok(rules)
}

/// Some firewalls flush only the built-in chains.
fn is_entered(listing: &str) -> bool {
    let jumps = |chain| {
        listing
            .lines()
            .any(|rule| rule.starts_with(chain) && rule.contains("-j CNI-HOSTPORT-"))
    };
    ["-A PREROUTING ", "-A OUTPUT ", "-A POSTROUTING "]
        .into_iter()
        .all(jumps)
}

fn has_legacy_nat(ip: &str) -> bool {
    std::fs::read_to_string(format!("/proc/self/net/{ip}_tables_names"))
        .is_ok_and(|names| names.contains("nat"))
}

impl Call {
    /// With the sandbox's ID. `None` if it has no host ports, or `list` lacks the plugin.
    fn new(cached: &Value, list: &Value) -> Option<(String, Self)> {
        let mappings = &cached["capabilityArgs"]["portMappings"];
        items(mappings).first()?;
        let mut input = items(&list["plugins"])
            .iter()
            .find(|plugin| plugin["type"] == "portmap")?
            .clone();
        (input["name"], input["cniVersion"]) = (list["name"].clone(), list["cniVersion"].clone());
        input["runtimeConfig"] = json!({"portMappings": mappings});
        input["prevResult"] = cached["result"].clone();
        let netns = items(&cached["result"]["interfaces"])
            .iter()
            .find_map(|link| link["sandbox"].as_str())?;
        let sandbox = cached["containerId"].as_str()?;
        let environment = [
            format!("CNI_CONTAINERID={sandbox}"),
            format!("CNI_IFNAME={}", cached["ifName"].as_str()?),
            format!("CNI_NETNS={netns}"),
        ];
        Some((sandbox.to_owned(), Self { environment, input }))
    }

    /// A cached result outlives a reboot, but the host's end of the pod's link does not.
    fn is_running(&self) -> bool {
        let links = items(&self.input["prevResult"]["interfaces"]).iter();
        let mut names = links.filter_map(|link| link["name"].as_str());
        names.any(|name| name.starts_with("veth") && nix::net::if_::if_nametoindex(name).is_ok())
    }

    fn uses(&self, family: Family) -> bool {
        let fits = |address: &str| address.is_empty() || address.contains(':') == (family == Family::Ip6);
        let mut addresses = items(&self.input["prevResult"]["ips"]).iter();
        // containerd and CRI-O spell the key differently.
        let is_mapped = |port: &Value| {
            port["HostIP"]
                .as_str()
                .or(port["hostIP"].as_str())
                .is_none_or(fits)
        };
        addresses.any(|ip| ip["address"].as_str().is_some_and(fits))
            && items(&self.input["runtimeConfig"]["portMappings"])
                .iter()
                .any(is_mapped)
    }

    async fn run(&self, verb: &str) -> Result<()> {
        let dir = takeover::runtime_plugin_dirs()
            .into_iter()
            .find(|dir| dir.join("portmap").exists());
        let dir = dir
            .context("the portmap plugin is not installed")?
            .display()
            .to_string();
        let rest = [
            format!("CNI_COMMAND={verb}"),
            format!("CNI_PATH={dir}"),
            format!("{dir}/portmap"),
        ];
        let words = Vec::from_iter(self.environment.iter().chain(&rest).map(String::as_str));
        Ok(command::run("env", &words, &self.input.to_string())
            .await
            .map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_the_call_that_a_delegating_plugin_made() {
        let cached = |list: Value| {
            json!({"containerId": "a", "ifName": "eth0", "config": BASE64_STANDARD.encode(list.to_string()),
                "capabilityArgs": {"portMappings": [{"hostPort": 8080}]},
                "result": {"interfaces": [{"name": "eth0", "sandbox": "/run/netns/a"}]}})
        };
        let list = |name: &str| json!({"name": name, "plugins": [{"type": "portmap"}]});
        let outer = |takes_ports: bool| {
            let plugin = json!({"type": "multus", "capabilities": {"portMappings": takes_ports}});
            cached(json!({"name": "outer", "plugins": [plugin]}))
        };
        for (results, expected) in [
            (vec![cached(list("inner")), outer(true)], Some("inner")),
            (vec![outer(true)], Some("own")),
            (vec![outer(false)], None),
        ] {
            let found = calls(&results, &list("own"));
            assert_eq!(
                found.get("a").and_then(|call| call.input["name"].as_str()),
                expected
            );
        }
    }
}
