//! A ufw on each node, in which the operator deletes a rule. The product's plans decide what the agent changes.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::world::World;
use crate::model::firewall::{Networks, Opening};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::render::firewall::closed::{self, Admitted};
use crate::render::firewall::{self as render, Obsolete, Rule, ufw};
use crate::render::{openings, units};

const API_RULE: &str = "ufw allow 6443/tcp";

#[derive(Clone, Default)]
pub(super) struct Firewall {
    /// Computed once, because that renders all units.
    openings: Vec<Opening>,
    /// The lines of `ufw show added`.
    lines: Vec<String>,
    admitted: Admitted,
    closed: BTreeSet<String>,
    /// What the operator relies on.
    is_api_closed: bool,
}

impl Firewall {
    fn admitted_now(&self, rules: &[Rule]) -> Admitted {
        let listing = self.lines.join("\n");
        Admitted::from([(
            "ufw".to_owned(),
            closed::names(rules, |part| ufw::admits(&listing, part)),
        )])
    }

    fn follow(&mut self, rules: &[Rule]) {
        let now = self.admitted_now(rules);
        closed::forget_unwanted(&mut self.admitted, rules);
        closed::update(&mut self.closed, &self.admitted, &now);
        let open = closed::without(rules, &self.closed);
        for words in ufw::plan(&self.lines.join("\n"), &open, Obsolete::Remove) {
            let line = words.join(" ");
            if line.contains(" delete ") {
                self.delete(&line.replace(" delete ", " "));
            } else {
                self.lines.push(line);
            }
        }
        self.admitted = self.admitted_now(rules);
    }

    /// Returns whether it had the rule.
    fn delete(&mut self, rule: &str) -> bool {
        let before = self.lines.len();
        self.lines
            .retain(|line| line.split(" comment ").next() != Some(rule));
        self.lines.len() < before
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
        let (layout, nodes) = (Layout::default(), self.nodes());
        let networks = Networks {
            nodes: nodes
                .iter()
                .map(|node| IpNet::from(self.machines[*node].address))
                .collect(),
            pods: vec!["10.244.0.0/16".parse().unwrap()],
            api_clients: Vec::new(),
            peers: Vec::new(),
        };
        for node in nodes {
            let machine = &self.machines[node];
            let is_held = machine.read(&holds::path(&layout, holds::FIREWALL)).is_some();
            if is_held
                || !machine.running.contains_key(units::AGENT)
                || machine.read(&layout.record()).is_none()
            {
                continue;
            }
            let firewall = self.firewalls.entry(node).or_default();
            if firewall.openings.is_empty() {
                firewall.openings = openings::of(&machine.settings(), &[]).unwrap();
            }
            let rules = render::rules(&firewall.openings, &networks);
            firewall.follow(&rules);
            if firewall.is_api_closed && firewall.delete(API_RULE) {
                self.violate(format!("the closed API port of machine {node} is open again"));
            }
        }
    }
}
