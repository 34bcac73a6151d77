//! Finds the rules that an operator has deleted or denied, so that they are not added again.
//!
//! Ports share rules in changing groups, so everything here is about parts: one source, protocol and range of ports.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use crate::model::firewall::Ports;

/// The names of parts, by the firewall that admits them.
pub type Admitted = BTreeMap<String, BTreeSet<String>>;

fn parts(rule: &Rule) -> Vec<Rule> {
    match rule {
        Rule::Input(source, protocol, ports) => {
            let part = |range: &Ports| Rule::Input(*source, protocol, vec![*range]);
            ports.iter().map(part).collect()
        }
        other => vec![other.clone()],
    }
}

/// The name is stored, so its form must not change.
fn name(part: &Rule) -> String {
    match part {
        Rule::Input(source, protocol, ports) => {
            let source = source.map_or_else(|| "anywhere".to_owned(), |source| source.to_string());
            format!("{}/{protocol} from {source}", super::port_list(ports, '-'))
        }
        Rule::ForwardFrom(pods) => format!("forwarding from {pods}"),
        Rule::ForwardTo(pods) => format!("forwarding to {pods}"),
    }
}

/// The names of the parts that pass a test.
pub fn names(rules: &[Rule], test: impl Fn(&Rule) -> bool) -> BTreeSet<String> {
    rules
        .iter()
        .flat_map(parts)
        .filter(test)
        .map(|part| name(&part))
        .collect()
}

/// kubeadm removes the parts that it no longer wants, which must not look like the operator's deletion.
pub fn forget_unwanted(admitted: &mut Admitted, rules: &[Rule]) {
    let wanted = names(rules, |_| true);
    for parts in admitted.values_mut() {
        parts.retain(|name| wanted.contains(name));
    }
}

/// Adds to `closed` what a firewall admitted `before` and does not `now`, and drops what every firewall admits again.
/// A firewall that has been uninstalled closes nothing.
pub fn update(closed: &mut BTreeSet<String>, before: &Admitted, now: &Admitted) {
    closed.retain(|name| now.is_empty() || now.values().any(|admitted| !admitted.contains(name)));
    for (firewall, admitted) in now {
        let earlier = before.get(firewall).into_iter().flatten();
        closed.extend(earlier.filter(|name| !admitted.contains(*name)).cloned());
    }
}

pub fn without(rules: &[Rule], closed: &BTreeSet<String>) -> Vec<Rule> {
    let rest = |rule: &Rule| match rule {
        Rule::Input(source, protocol, ports) => {
            let mut ports = ports.clone();
            ports.retain(|range| !closed.contains(&name(&Rule::Input(*source, protocol, vec![*range]))));
            (!ports.is_empty()).then_some(Rule::Input(*source, protocol, ports))
        }
        other => (!closed.contains(&name(other))).then(|| other.clone()),
    };
    rules.iter().filter_map(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{Obsolete, ufw};
    use super::*;

    #[test]
    fn deleted_or_denied_port_stays_closed_in_any_group() {
        let rules = [Rule::Input(None, "tcp", vec![Ports(80, 80), Ports(6443, 6443)])];
        let admitted = |listing: &str| {
            let found = names(&rules, |part| ufw::admits(listing, part));
            Admitted::from([("ufw".to_owned(), found)])
        };
        let before = admitted("ufw allow 80,443,6443/tcp comment 'keelson-kubeadm'");
        for listing in ["ufw allow 80/tcp", "ufw allow 80/tcp\nufw deny 6443/tcp"] {
            let mut closed = BTreeSet::new();
            update(&mut closed, &before, &admitted(listing));
            update(&mut closed, &admitted(listing), &admitted(listing));
            assert_eq!(Vec::from_iter(&closed), ["6443/tcp from anywhere"]);
            assert!(ufw::plan(listing, &without(&rules, &closed), Obsolete::Remove).is_empty());
            update(&mut closed, &admitted(listing), &before);
            assert!(closed.is_empty());
        }
    }

    #[test]
    fn new_or_removed_firewall_closes_nothing() {
        let of = |firewall: &str, names: &[&str]| {
            Admitted::from([(
                firewall.to_owned(),
                names.iter().map(|&name| name.to_owned()).collect(),
            )])
        };
        let mut closed = BTreeSet::new();
        update(
            &mut closed,
            &of("ufw", &["80/tcp from anywhere"]),
            &of("firewalld", &[]),
        );
        assert!(closed.is_empty());
    }
}
