//! A ufw on each node, in which the operator deletes a rule. The product's procedure keeps the rules current.

use anyhow::Result;
use ipnet::IpNet;

use super::host::{Fault, SimHost};
use super::world::World;
use crate::engine::Host;
use crate::model::firewall::{Networks, Opening, Permission};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::operations::firewall::{Change, FirewallHost};
use crate::render::firewall::{self as render, Obsolete, Words, firewalld};
use crate::render::openings;

const API_RULE: &str = "ufw allow 6443/tcp";

#[derive(Clone, Default)]
pub(super) struct Firewall {
    /// Computed once, because that renders all units.
    openings: Vec<Opening>,
    /// The lines of `ufw show added`.
    lines: Vec<String>,
    /// What the operator relies on.
    is_api_closed: bool,
}

impl Firewall {
    /// Returns whether it had the rule.
    fn delete(&mut self, rule: &str) -> bool {
        let before = self.lines.len();
        self.lines
            .retain(|line| line.split(" comment ").next() != Some(rule));
        self.lines.len() < before
    }
}

impl FirewallHost for SimHost<'_> {
    fn list_ufw(&self) -> Option<Result<String>> {
        Some(Ok(self.world.borrow().firewalls[&self.node].lines.join("\n")))
    }

    fn list_firewalld(&self) -> Option<Result<firewalld::Listings>> {
        None
    }

    fn change_rules(&self, words: &Words) -> Result<()> {
        self.change(|world| {
            let (firewall, line) = (world.firewalls.entry(self.node).or_default(), words.join(" "));
            if line.contains(" delete ") {
                firewall.delete(&line.replace(" delete ", " "));
            } else {
                firewall.lines.push(line);
            }
            Ok(())
        })
    }
}

impl World {
    /// The replay's machines have no ufw, so the script does not have this event.
    pub fn close_api_port(&mut self, node: usize) {
        let firewall = self.firewalls.entry(node).or_default();
        if firewall.delete(API_RULE) {
            firewall.is_api_closed = true;
            self.outcomes.push("firewall: closed".to_owned());
        }
    }

    /// Each agent that is not held admits the current nodes.
    pub fn follow_firewalls(&mut self) {
        let (layout, permission) = (Layout::default(), Permission::default());
        let networks = Networks {
            nodes: Vec::from_iter(
                self.nodes()
                    .into_iter()
                    .map(|node| IpNet::from(self.machines[node].address)),
            ),
            pods: vec!["10.244.0.0/16".parse().unwrap()],
            api_clients: Vec::new(),
            peers: Vec::new(),
        };
        for node in self.agents() {
            let firewall = self.firewalls.entry(node).or_default();
            if firewall.openings.is_empty() {
                firewall.openings = openings::of(&self.machines[node].settings(), &[]).unwrap();
            }
            let rules = render::rules(&firewall.openings, &networks);
            let host = SimHost::new(self, node, Fault::None);
            let is_idle = || {
                let change = Change::new(&layout, Some(&permission), rules.clone(), Obsolete::Remove);
                change.run(&host, false).unwrap().is_empty()
            };
            if !host.exists(&holds::path(&layout, holds::FIREWALL)) && !is_idle() && !is_idle() {
                self.violate(format!("a second pass changes the firewall of machine {node}"));
            }
            let firewall = self.firewalls.entry(node).or_default();
            if firewall.is_api_closed && firewall.delete(API_RULE) {
                self.violate(format!("the closed API port of machine {node} is open again"));
            }
        }
    }
}
