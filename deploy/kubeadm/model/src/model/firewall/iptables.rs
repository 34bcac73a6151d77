//! Reads the filter table from the output of `iptables -S`.

use super::ruleset::{BaseChain, Condition, Hook, Rule, Table, Tool, Verdict};
use super::{Ports, parse_network};

pub fn parse(program: &str, listing: &str) -> Table {
    let mut table = Table::new(Tool::Iptables(program.to_owned()));
    for line in listing.lines() {
        let (name, hook, accepts_by_default) = match words(line)[..] {
            ["-P", "INPUT", policy] => ("INPUT", Hook::Input, policy == "ACCEPT"),
            // Pod networks append their own rules to this chain, so its policy does not reach pods.
            ["-P", "FORWARD", _] => ("FORWARD", Hook::Forward, true),
            ["-N" | "-A", chain, ref rest @ ..] => {
                table
                    .chains
                    .entry(chain.to_owned())
                    .or_default()
                    .extend(rule(rest));
                continue;
            }
            _ => continue,
        };
        table.base_chains.push(BaseChain {
            name: name.to_owned(),
            hook,
            accepts_by_default,
        });
    }
    table
}

/// A quoted comment is one word.
fn words(line: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let separates = |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    };
    line.split(separates).filter(|word| !word.is_empty()).collect()
}

fn rule(words: &[&str]) -> Option<Rule> {
    let (mut conditions, mut words) = (Vec::new(), words.iter().copied().peekable());
    let verdict = loop {
        let is_negated = words.next_if_eq(&"!").is_some();
        let option = words.next()?;
        let value = words.next_if(|word| option == "--comment" || !word.starts_with(['-', '!']));
        match (option, value.unwrap_or_default()) {
            ("-j", "ACCEPT" | "NFQUEUE" | "QUEUE" | "SYNPROXY") => break Verdict::Accept,
            ("-j", "DROP" | "REJECT") => break Verdict::Drop,
            ("-j", "RETURN") => break Verdict::Return,
            ("-j", target) => break Verdict::Jump(target.to_owned()),
            ("-g", target) => break Verdict::Goto(target.to_owned()),
            ("-m", "tcp" | "udp" | "multiport" | "state" | "conntrack" | "comment") | ("--comment", _) => {}
            (_, list) => {
                let each = list
                    .split(',')
                    .map(|value| condition(option, value).unwrap_or(Condition::Unknown));
                let any = Condition::Any(each.collect());
                conditions.push(if is_negated {
                    Condition::Not(any.into())
                } else {
                    any
                });
            }
        }
    };
    Some(Rule { conditions, verdict })
}

fn condition(option: &str, value: &str) -> Option<Condition> {
    Some(match option {
        "-p" => Condition::Protocol(value.to_owned()),
        "-s" => Condition::Source(parse_network(value).ok()?),
        "-d" => Condition::Destination(parse_network(value).ok()?),
        "-i" => Condition::Input(value.to_owned()),
        "-o" => Condition::Output(value.to_owned()),
        "--dport" | "--dports" => Condition::Port(Ports::parse(value)?),
        // Clients do not send from a privileged port.
        "--sport" | "--sports" if Ports::parse(value)?.1 < 1024 => Condition::Any(Vec::new()),
        "--state" | "--ctstate" => Condition::State(value.to_lowercase()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::ruleset::{Packet, query_from_pod};
    use super::*;

    #[test]
    fn final_reject_blocks_unless_an_earlier_rule_may_accept() {
        for (rules, is_blocked) in [
            ("-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT", true),
            (
                "-A INPUT -i lo -j ACCEPT\n-A INPUT -p icmp -j ACCEPT\n-A INPUT -j LOG",
                true,
            ),
            ("-A INPUT -p udp -m udp --sport 123 -j ACCEPT", true),
            ("-A INPUT -p tcp -m tcp --dport 53 -j ACCEPT", true),
            ("-A INPUT ! -s 10.0.0.0/8 -j ACCEPT", true),
            (r#"-A INPUT -m comment --comment "a \" -j ACCEPT b" -j LOG"#, true),
            ("-A INPUT -j own\n-A own -j RETURN\n-A own -j ACCEPT", true),
            ("-A INPUT -j own\n-A own -j DROP\n-A INPUT -j ACCEPT", true),
            ("-A INPUT -g empty", false),
            ("-A INPUT -i cni+ -j ACCEPT", false),
            ("-A INPUT -s 10.244.1.0/24 -j ACCEPT", false),
            (
                "-A INPUT -j own\n-A own -p udp -m multiport --dports 22,50:60 -j ACCEPT",
                false,
            ),
            ("-A INPUT -m set --match-set friends src -j ACCEPT", false),
            (
                "-A INPUT -m set --match-set banned src -j DROP\n-A INPUT -j ACCEPT",
                false,
            ),
            ("-A INPUT -j INPUT\n-A INPUT -j INPUT", false),
        ] {
            let listing =
                format!("-P INPUT ACCEPT\n{rules}\n-A INPUT -j REJECT --reject-with icmp-host-prohibited");
            assert_eq!(
                parse("iptables", &listing).blockers(&query_from_pod()) == ["INPUT"],
                is_blocked,
                "{rules}"
            );
        }
    }

    #[test]
    fn dockers_forward_policy_is_no_obstacle_but_a_reject_rule_is() {
        let packet = Packet {
            hook: Hook::Forward,
            ..query_from_pod()
        };
        assert!(parse("iptables", "-P FORWARD DROP").blockers(&packet).is_empty());
        let rejecting = "-P FORWARD ACCEPT\n-A FORWARD -j REJECT";
        assert_eq!(parse("iptables", rejecting).blockers(&packet), ["FORWARD"]);
        assert!(parse("ip6tables", rejecting).blockers(&packet).is_empty());
    }
}
