//! The commands that give ufw a node's rules. A comment marks them as kubeadm's.

use ipnet::IpNet;

use super::{Obsolete, Rule, Words, port_list, split};

const MARK: &str = "keelson-kubeadm";

/// `listing` is the output of `ufw show added`. New rules come before removals, so no needed port closes in between.
pub fn plan(listing: &str, rules: &[Rule], obsolete: Obsolete) -> Vec<Words> {
    let present = Vec::from_iter(listing.lines().filter_map(|line| {
        let rule = line.strip_prefix("ufw ")?;
        Some(rule.split_once(" comment ").unwrap_or((rule, "")))
    }));
    let wanted = Vec::from_iter(rules.iter().map(render));
    // ufw would replace an administrator's rule for the same traffic, even one that denies it.
    let missing = wanted
        .iter()
        .filter(|rule| !present.iter().any(|(other, _)| traffic(other).eq(traffic(rule))));
    let mut commands = Vec::from_iter(missing.map(|rule| format!("ufw {rule} comment {MARK}")));
    for (rule, comment) in &present {
        if obsolete == Obsolete::Remove
            && comment.trim_matches('\'') == MARK
            && !wanted.iter().any(|one| one == rule)
        {
            commands.push(match rule.strip_prefix("route ") {
                Some(rule) => format!("ufw route delete {rule}"),
                None => format!("ufw delete {rule}"),
            });
        }
    }
    commands.iter().map(|line| split(line)).collect()
}

/// Whether a rule of anyone's allows exactly this part, alone or in a list of ports.
pub fn admits(listing: &str, part: &Rule) -> bool {
    let wanted = render(part);
    let covers = |(listed, wanted): (&str, &str)| {
        let (listed, protocol) = listed.split_once('/').unwrap_or((listed, ""));
        let (wanted, wanted_protocol) = wanted.split_once('/').unwrap_or((wanted, ""));
        protocol == wanted_protocol && listed.split(',').any(|one| one == wanted)
    };
    listing
        .lines()
        .filter_map(|line| line.strip_prefix("ufw "))
        .any(|rule| {
            let (rule, _) = rule.split_once(" comment ").unwrap_or((rule, ""));
            !rule.split(' ').any(|word| word == "deny" || word == "reject")
                && traffic(rule).count() == traffic(&wanted).count()
                && traffic(rule).zip(traffic(&wanted)).all(covers)
        })
}

fn traffic(rule: &str) -> impl Iterator<Item = &str> {
    rule.split(' ')
        .filter(|word| !["allow", "deny", "reject", "limit", "log", "log-all"].contains(word))
}

/// The form in which ufw lists the rule.
fn render(rule: &Rule) -> String {
    let address = |network: &IpNet| match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    };
    match rule {
        Rule::Input(None, protocol, ports) => format!("allow {}/{protocol}", port_list(ports, ':')),
        Rule::Input(Some(source), protocol, ports) => {
            format!(
                "allow from {} to any port {} proto {protocol}",
                address(source),
                port_list(ports, ':')
            )
        }
        Rule::ForwardFrom(pods) => format!("route allow from {pods}"),
        Rule::ForwardTo(pods) => format!("route allow to {pods}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::firewall::Ports;

    #[test]
    fn changes_only_marked_rules_and_adds_first() {
        let listing = "Added user rules (see 'ufw status' for running firewall):\nufw allow 22/tcp\n\
            ufw limit 6443/tcp comment 'mine'\nufw allow 80/tcp comment 'keelson-kubeadm'\n\
            ufw route allow to 10.1.0.0/16 comment 'keelson-kubeadm'";
        let rules = [6443, 80, 443].map(|port| Rule::Input(None, "tcp", vec![Ports(port, port)]));
        let [add, remove] = [
            "ufw allow 443/tcp comment keelson-kubeadm",
            "ufw route delete allow to 10.1.0.0/16",
        ];
        assert_eq!(plan(listing, &rules, Obsolete::Keep), [add].map(split));
        assert_eq!(plan(listing, &rules, Obsolete::Remove), [add, remove].map(split));
        assert_eq!(
            plan(listing, &[], Obsolete::Remove),
            ["ufw delete allow 80/tcp", remove].map(split)
        );
    }
}
