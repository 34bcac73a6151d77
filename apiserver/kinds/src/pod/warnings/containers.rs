//! Warnings about duplicate environment variables and ports.

use std::collections::HashMap;

use keelson_machinery::Cursor;

use super::WARNINGS_MAX;
use crate::pod::all_containers;
use crate::warnings::add;

/// A redefinition is fine if it extends the earlier value, as in `PATH=$(PATH):/opt`.
pub fn hidden_variables(out: &mut Vec<String>, env: &Cursor) {
    let mut seen = std::collections::HashSet::new();
    for variable in env.items() {
        let (name, value) = (variable.child("name").str(), variable.child("value").str());
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        if !value.contains(&reference) || value == reference {
            add(
                out,
                &variable,
                format!("hides previous definition of {name:?}, which may be dropped when using apply"),
            );
        }
    }
}

pub fn ports(out: &mut Vec<String>, spec: &Cursor) {
    let mut by_number: HashMap<_, Vec<Cursor>> = HashMap::new();
    let mut by_name = HashMap::new();
    for port in all_containers(spec).flat_map(|container| container.child("ports").items()) {
        if out.len() >= WARNINGS_MAX {
            return;
        }
        let (name, protocol) = (port.child("name").str(), port.child("protocol").str());
        let number = port.child("containerPort").i64().unwrap_or(0);
        if let (ip, 0) = host(&port)
            && !ip.is_empty()
        {
            let shown =
                format!("Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}");
            add(out, &port, format!("hostIP set without hostPort: {{{shown}}}"));
        }
        let earlier = by_number.entry((number, protocol)).or_default();
        for other in earlier.iter().take(WARNINGS_MAX) {
            if let Some(relation) = relation(host(&port), host(other)) {
                add(
                    out,
                    &port,
                    format!("{relation} port definition with {}", other.path()),
                );
            }
        }
        earlier.push(port.clone());
        if let Some(first) = by_name.get(name) {
            let effect = format!("services and probes that select ports by name will use {first}");
            add(
                out,
                &port,
                format!("duplicate port name {name:?} with {first}, {effect}"),
            );
        } else if !name.is_empty() {
            by_name.insert(name, port.path().clone());
        }
    }
}

fn host<'a>(port: &Cursor<'a>) -> (&'a str, i64) {
    (
        port.child("hostIP").str(),
        port.child("hostPort").i64().unwrap_or(0),
    )
}

/// How two host bindings of one container port conflict.
fn relation((ip, port): (&str, i64), (other_ip, other_port): (&str, i64)) -> Option<&'static str> {
    if (ip, port) == (other_ip, other_port) {
        Some("duplicate")
    } else if port == 0 || other_port == 0 {
        Some("overlapping")
    } else {
        (port == other_port && ip.is_empty() != other_ip.is_empty()).then_some("dangerously ambiguous")
    }
}
