//! Says which nodes are reached through VXLAN, and which have changed between that and a direct route.

use crate::plan::{Desired, Member, Via};

const NAMED_MAX: usize = 3;

/// `None` if there is no route to the member.
fn is_tunnelled(desired: &Desired, member: &Member) -> Option<bool> {
    let routes = member
        .pod_cidrs
        .iter()
        .filter_map(|range| desired.routes.get(range));
    routes.map(|via| matches!(via, Via::Tunnel { .. })).max()
}

fn list(members: &[Member], test: impl Fn(&Member) -> bool) -> Option<String> {
    let mut names = Vec::from_iter(
        members
            .iter()
            .filter(|member| test(member))
            .map(|member| member.name.as_str()),
    );
    names.sort_unstable();
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(names.join(", ")),
        count => Some(format!(
            "{} and {} more",
            names[..NAMED_MAX].join(", "),
            count - NAMED_MAX
        )),
    }
}

/// Empty if every route is direct.
pub fn describe(desired: &Desired, members: &[Member]) -> String {
    let names = list(members, |member| is_tunnelled(desired, member) == Some(true));
    names.map(|names| format!("VXLAN to {names}")).unwrap_or_default()
}

/// The reason and the message of an event for each direction of change.
pub fn switches(old: &Desired, new: &Desired, members: &[Member]) -> Vec<(&'static str, String)> {
    let kinds = [
        (true, "SwitchedToVXLAN", "VXLAN instead of direct routes"),
        (false, "SwitchedToDirectRoutes", "direct routes instead of VXLAN"),
    ];
    let event = |(now, reason, way): (bool, &'static str, &str)| {
        let names = list(members, |member| {
            is_tunnelled(old, member) == Some(!now) && is_tunnelled(new, member) == Some(now)
        })?;
        Some((reason, format!("Pods on {names} are now reached through {way}")))
    };
    kinds.into_iter().filter_map(event).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_switch_in_either_direction() {
        let (range, gateway) = ("10.244.1.0/24".parse().unwrap(), "192.0.2.2".parse().unwrap());
        let members = [Member {
            name: "two".to_owned(),
            pod_cidrs: vec![range],
            addresses: vec![gateway],
        }];
        let tunnel = Via::Tunnel {
            gateway,
            mac: [0; 6],
            remote: gateway,
        };
        let [direct, tunnelled] = [Via::Direct { gateway }, tunnel].map(|via| Desired {
            pod_cidrs: Vec::new(),
            mtu: 1500,
            routes: [(range, via)].into(),
            tunnel: None,
        });
        assert_eq!(switches(&direct, &tunnelled, &members)[0].0, "SwitchedToVXLAN");
        assert_eq!(
            switches(&tunnelled, &direct, &members)[0].0,
            "SwitchedToDirectRoutes"
        );
        assert!(switches(&direct, &direct, &members).is_empty());
        assert_eq!(describe(&tunnelled, &members), "VXLAN to two");
        assert_eq!(describe(&direct, &members), "");
    }
}
