//! Reads tables from the output of `nft --json`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::ruleset::{BaseChain, Condition, Hook, Rule, Table, Tool, Verdict};
use super::{Ports, parse_network};

/// The tables in a listing that filter input or forwarding, without Keelson's own and the chains of iptables.
pub fn parse(listing: &Value) -> Vec<Table> {
    let tool = |object: &Value| Tool::Nft {
        family: text(&object["family"]).to_owned(),
        table: text(&object["table"]).to_owned(),
    };
    let mut tables = BTreeMap::new();
    for chain in list(&listing["nftables"]).iter().map(|item| &item["chain"]) {
        let (table, name) = (text(&chain["table"]), text(&chain["name"]));
        let is_iptables =
            table == "filter" && chain["family"] != "inet" && ["INPUT", "FORWARD"].contains(&name);
        let hook = match text(&chain["hook"]) {
            _ if is_iptables || table.starts_with("keelson-") || table.starts_with("kube-") => continue,
            "input" if chain["type"] == "filter" => Hook::Input,
            "forward" => Hook::Forward,
            _ => continue,
        };
        let table = tables
            .entry(tool(chain))
            .or_insert_with(|| Table::new(tool(chain)));
        table.base_chains.push(BaseChain {
            name: name.to_owned(),
            hook,
            accepts_by_default: chain["policy"] != "drop",
        });
    }
    for rule in list(&listing["nftables"]).iter().map(|item| &item["rule"]) {
        if let Some(table) = tables.get_mut(&tool(rule)) {
            let chain = table.chains.entry(text(&rule["chain"]).to_owned()).or_default();
            chain.extend(rules(list(&rule["expr"])));
        }
    }
    tables.into_values().collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The elements of an array or anonymous set, or else the value itself.
fn list(value: &Value) -> &[Value] {
    let elements = value.get("set").unwrap_or(value);
    elements
        .as_array()
        .map_or(std::slice::from_ref(elements), Vec::as_slice)
}

/// A verdict map gives one rule for each element.
fn rules(statements: &[Value]) -> Vec<Rule> {
    let mut conditions = Vec::new();
    for statement in statements {
        if let Some(verdict) = verdict(statement) {
            return vec![Rule { conditions, verdict }];
        } else if let Some(map) = statement.get("vmap") {
            let rule = |element: &Value| Rule {
                conditions: [conditions.clone(), comparison(&map["key"], "==", &element[0])].concat(),
                // The elements of a named map are unknown.
                verdict: verdict(&element[1]).unwrap_or(Verdict::Accept),
            };
            return list(&map["data"]).iter().map(rule).collect();
        } else if let Some(test) = statement.get("match") {
            conditions.extend(comparison(&test["left"], text(&test["op"]), &test["right"]));
        } else if statement.get("counter").or(statement.get("log")).is_none() {
            conditions.push(Condition::Unknown);
        }
    }
    Vec::new()
}

fn verdict(statement: &Value) -> Option<Verdict> {
    let (name, argument) = statement.as_object()?.iter().next()?;
    Some(match name.as_str() {
        "accept" | "queue" | "synproxy" => Verdict::Accept,
        "drop" | "reject" => Verdict::Drop,
        "return" => Verdict::Return,
        "jump" => Verdict::Jump(text(&argument["target"]).to_owned()),
        "goto" => Verdict::Goto(text(&argument["target"]).to_owned()),
        _ => return None,
    })
}

/// A comparison with a header's field also requires that header.
fn comparison(left: &Value, operator: &str, right: &Value) -> Vec<Condition> {
    let header = match text(&left["payload"]["protocol"]) {
        name @ ("ip" | "ip6") => Some(Condition::Ipv6(name == "ip6")),
        name @ ("tcp" | "udp" | "sctp" | "icmp" | "icmpv6" | "igmp") => {
            Some(Condition::Protocol(name.to_owned()))
        }
        _ => None,
    };
    let each = list(right)
        .iter()
        .map(|value| condition(left, value).unwrap_or(Condition::Unknown));
    let any = Condition::Any(each.collect());
    let compared = match operator {
        "==" | "in" => any,
        "!=" => Condition::Not(any.into()),
        _ => Condition::Unknown,
    };
    header.into_iter().chain([compared]).collect()
}

fn condition(left: &Value, value: &Value) -> Option<Condition> {
    let name = || {
        value
            .as_str()
            .filter(|name| !name.starts_with('@'))
            .map(str::to_owned)
    };
    let network = || match value.get("prefix") {
        Some(prefix) => parse_network(&format!("{}/{}", text(&prefix["addr"]), prefix["len"])).ok(),
        None => parse_network(text(value)).ok(),
    };
    let fields = (
        text(&left["payload"]["field"]),
        text(&left["meta"]["key"]),
        text(&left["ct"]["key"]),
    );
    Some(match fields {
        ("saddr", ..) => Condition::Source(network()?),
        ("daddr", ..) => Condition::Destination(network()?),
        ("dport", ..) => Condition::Port(match value.get("range") {
            Some(range) => Ports::parse(&format!("{}-{}", range[0], range[1]))?,
            None => Ports::parse(&value.to_string())?,
        }),
        // Without /etc/protocols, nft prints numbers.
        ("protocol" | "nexthdr", ..) | (_, "l4proto", _) => Condition::Protocol(match value.as_u64() {
            Some(6) => "tcp".to_owned(),
            Some(17) => "udp".to_owned(),
            Some(other) => other.to_string(),
            None => name()?,
        }),
        (_, "iif" | "iifname", _) => Condition::Input(name()?),
        (_, "oif" | "oifname", _) => Condition::Output(name()?),
        (_, "nfproto", _) => Condition::Ipv6(name()? == "ipv6"),
        (.., "state" | "status") => Condition::State(name()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::ruleset::query_from_pod;
    use super::*;

    #[test]
    fn drop_policy_blocks_unless_a_rule_may_accept() {
        let accept =
            |left, right| json!([{"match": {"op": "==", "left": left, "right": right}}, {"accept": null}]);
        let field = |protocol, field| json!({"payload": {"protocol": protocol, "field": field}});
        let by_interface = |data| json!([{"vmap": {"key": {"meta": {"key": "iifname"}}, "data": data}}]);
        for (statements, is_blocked) in [
            (
                accept(json!({"ct": {"key": "state"}}), json!(["established", "related"])),
                true,
            ),
            (
                accept(json!({"meta": {"key": "l4proto"}}), json!({"set": [1, 58]})),
                true,
            ),
            (accept(field("icmp", "type"), json!("echo-request")), true),
            (accept(field("tcp", "dport"), json!(53)), true),
            (accept(field("ip6", "saddr"), json!("@friends")), true),
            (by_interface(json!({"set": [["lo", {"accept": null}]]})), true),
            (accept(field("ip", "saddr"), json!("@friends")), false),
            (
                accept(
                    field("ip", "saddr"),
                    json!({"prefix": {"addr": "10.0.0.0", "len": 8}}),
                ),
                false,
            ),
            (
                accept(field("udp", "dport"), json!({"set": [22, {"range": [50, 60]}]})),
                false,
            ),
            (by_interface(json!({"set": [["cni*", {"accept": null}]]})), false),
            (by_interface(json!("@zones")), false),
        ] {
            let listing = json!({"nftables": [
                {"chain": {"family": "inet", "table": "t", "name": "in", "type": "filter", "hook": "input",
                    "policy": "drop"}},
                {"rule": {"family": "inet", "table": "t", "chain": "in", "expr": statements}},
            ]});
            assert_eq!(
                parse(&listing)[0].blockers(&query_from_pod()) == ["in"],
                is_blocked,
                "{statements}"
            );
        }
    }
}
