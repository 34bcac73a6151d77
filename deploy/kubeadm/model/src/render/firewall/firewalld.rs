//! The commands that give firewalld a node's rules. They are in two policies of kubeadm's own, so no zone changes.

use ipnet::IpNet;

use super::{Obsolete, Rule, Words, split};

/// A positive priority lets the rules of zones decide first.
const PRIORITY: u16 = 100;

/// The output of `--list-all-policies`.
pub struct Listings {
    pub permanent: String,
    /// `None` while firewalld is stopped.
    pub runtime: Option<String>,
}

/// Only a new policy needs a reload, which discards the administrator's rules that are not permanent.
pub fn plan(listings: &Listings, rules: &[Rule], obsolete: Obsolete) -> Vec<Words> {
    let permanent = match listings.runtime {
        Some(_) => "firewall-cmd --permanent",
        None => "firewall-offline-cmd",
    };
    let (mut commands, mut reloads) = (Vec::new(), false);
    for (name, egress) in [("keelson-input", "HOST"), ("keelson-forward", "ANY")] {
        let own = rules
            .iter()
            .filter(|rule| matches!(rule, Rule::Input(..)) == (egress == "HOST"));
        let wanted = Vec::from_iter(own.flat_map(render));
        let is_complete = |lines: &[&str]| lines.contains(&format!("egress-zones: {egress}").as_str());
        let (stored, edit) = (
            policy(&listings.permanent, name),
            format!("{permanent} --policy={name}"),
        );
        if !wanted.is_empty() {
            commands.extend(
                stored
                    .is_empty()
                    .then(|| split(&format!("{permanent} --new-policy={name}"))),
            );
            if !is_complete(&stored) {
                commands.push(split(&format!("{edit} --set-priority={PRIORITY}")));
                commands.push(split(&format!("{edit} --add-ingress-zone=ANY")));
                commands.push(split(&format!("{edit} --add-egress-zone={egress}")));
            }
            commands.extend(edits(&edit, &stored, &wanted, obsolete));
        } else if !stored.is_empty() && obsolete == Obsolete::Remove {
            commands.push(split(&format!("{permanent} --delete-policy={name}")));
        }
        match listings.runtime.as_deref().map(|listing| policy(listing, name)) {
            Some(active) if is_complete(&active) => {
                commands.extend(edits(
                    &format!("firewall-cmd --policy={name}"),
                    &active,
                    &wanted,
                    obsolete,
                ));
            }
            Some(_) => reloads |= !wanted.is_empty(),
            None => {}
        }
    }
    commands.extend(reloads.then(|| split("firewall-cmd --reload")));
    commands
}

/// Whether kubeadm's policies have this part, both permanently and now.
pub fn admits(listings: &Listings, part: &Rule) -> bool {
    let name = if matches!(part, Rule::Input(..)) {
        "keelson-input"
    } else {
        "keelson-forward"
    };
    let mut all = [&listings.permanent].into_iter().chain(&listings.runtime);
    all.all(|listing| {
        render(part)
            .iter()
            .all(|rule| policy(listing, name).contains(&rule.as_str()))
    })
}

/// The lines below a policy's name.
fn policy<'a>(listing: &'a str, name: &str) -> Vec<&'a str> {
    let rest = listing
        .lines()
        .skip_while(|line| line.split(' ').next() != Some(name))
        .skip(1);
    rest.take_while(|line| line.starts_with([' ', '\t']))
        .map(str::trim)
        .collect()
}

fn edits(command: &str, lines: &[&str], wanted: &[String], obsolete: Obsolete) -> Vec<Words> {
    let missing = wanted.iter().filter(|rule| !lines.contains(&rule.as_str()));
    let unwanted = lines.iter().filter(|line| {
        obsolete == Obsolete::Remove && line.starts_with("rule ") && !wanted.iter().any(|rule| rule == *line)
    });
    let batches: [Words; 2] = [
        missing.map(|rule| format!("--add-rich-rule={rule}")).collect(),
        unwanted
            .map(|rule| format!("--remove-rich-rule={rule}"))
            .collect(),
    ];
    let needed = batches.into_iter().filter(|options| !options.is_empty());
    needed.map(|options| [split(command), options].concat()).collect()
}

/// Rich rules, in the form in which firewalld lists them.
fn render(rule: &Rule) -> Vec<String> {
    let address = |side: &str, network: IpNet| {
        let version = if network.addr().is_ipv6() { 6 } else { 4 };
        format!(r#"family="ipv{version}" {side} address="{network}" "#)
    };
    match rule {
        Rule::Input(source, protocol, ports) => {
            let source = source.map(|source| address("source", source)).unwrap_or_default();
            let ranges = ports.iter().map(|range| range.render('-'));
            ranges
                .map(|range| format!(r#"rule {source}port port="{range}" protocol="{protocol}" accept"#))
                .collect()
        }
        Rule::ForwardFrom(pods) => vec![format!("rule {}accept", address("source", *pods))],
        Rule::ForwardTo(pods) => vec![format!("rule {}accept", address("destination", *pods))],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::firewall::Ports;

    const WITH_HTTP: &str = "keelson-input (active)\n  egress-zones: HOST\n  rich rules: \n\
        \trule port port=\"80\" protocol=\"tcp\" accept\n\nown\n  rich rules: \n\trule service name=\"ssh\" accept\n";

    /// The last option of each command.
    fn options(permanent: &str, runtime: Option<&str>, ports: &[u16]) -> String {
        let listings = Listings {
            permanent: permanent.to_owned(),
            runtime: runtime.map(str::to_owned),
        };
        let rules = Vec::from_iter(
            ports
                .iter()
                .map(|port| Rule::Input(None, "tcp", vec![Ports(*port, *port)])),
        );
        let commands = plan(&listings, &rules, Obsolete::Remove);
        Vec::from_iter(
            commands
                .iter()
                .filter_map(|words| words.last()?.split('=').next()),
        )
        .join(" ")
    }

    #[test]
    fn reloads_only_for_a_new_policy() {
        assert_eq!(options(WITH_HTTP, Some(WITH_HTTP), &[80]), "");
        assert_eq!(
            options(WITH_HTTP, Some(WITH_HTTP), &[80, 443]),
            "--add-rich-rule --add-rich-rule"
        );
        assert_eq!(
            options(WITH_HTTP, Some(WITH_HTTP), &[]),
            "--delete-policy --remove-rich-rule"
        );
        assert_eq!(options(WITH_HTTP, None, &[]), "--delete-policy");
        assert_eq!(options("", Some(""), &[]), "");
    }

    #[test]
    fn completes_an_interrupted_creation() {
        let rest = "--set-priority --add-ingress-zone --add-egress-zone --add-rich-rule --reload";
        assert_eq!(options("", Some(""), &[80]), format!("--new-policy {rest}"));
        assert_eq!(
            options("keelson-input\n  egress-zones: \n", Some(""), &[80]),
            rest
        );
        assert_eq!(options(WITH_HTTP, Some(""), &[80]), "--reload");
    }
}
