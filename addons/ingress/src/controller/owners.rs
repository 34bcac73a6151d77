//! Plans the writes that keep the record of host owners current.

use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_controller::Plan;
use keelson_machinery::time::format_rfc3339;
use kube::ResourceExt;

use super::holds::{Holds, NamespaceState};
use super::plans::{write_config_map, write_record};
use crate::ingress::record::{self, HOSTLESS_ANNOTATION, NAME_PREFIX, SUMMARY};
use crate::ingress::{Owner, Table};
use crate::limits::RECORD_BYTES_MAX;
use crate::limits::namespace::RECORDED_HOSTS;

type Data = BTreeMap<String, String>;

/// Records the owner of each host and reports the table's warnings.
///
/// Every write is based on the record that the table was compiled from, so one from an outdated table fails.
pub(super) fn plan(table: &Table, state_of: impl Fn(&str) -> NamespaceState, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    plan.report.notes = table.warnings().collect();
    let recorded = table.record.by_namespace.keys();
    let mut hosts: BTreeMap<&str, Vec<_>> = recorded
        .map(|namespace| (namespace.as_str(), Vec::new()))
        .collect();
    for (host, owner) in BTreeMap::from_iter(&table.owners) {
        hosts
            .entry(&owner.namespace)
            .or_default()
            .push((record::key(host), owner));
    }
    let awaited = table.awaited();
    for (namespace, hosts) in &mut hosts {
        // Each entry costs every proxy memory, and a namespace can release hosts at any rate.
        hosts.sort_by_key(|(_, owner)| (!owner.is_served, !owner.is_named));
        hosts.truncate(RECORDED_HOSTS * table.settings.limit_factor(namespace));
        let current = table.record.by_namespace.get(*namespace).map(AsRef::as_ref);
        let holds = Holds {
            settings: &table.settings,
            state: state_of(namespace),
            now,
        };
        let data = entries(hosts, &awaited, current, &holds, &mut plan);
        plan.actions
            .extend(write_record(format!("{NAME_PREFIX}{namespace}"), current, data));
    }
    let established = Vec::from_iter(table.unlisted.established.iter().map(String::as_str)).join(",");
    plan.actions.extend(write_config_map(
        SUMMARY.to_owned(),
        table.record.summary.as_deref(),
        |map| {
            map.data = Some(summary(&hosts)).filter(|data| !data.is_empty());
            map.annotations_mut()
                .insert(HOSTLESS_ANNOTATION.to_owned(), established);
        },
    ));
    plan
}

/// One namespace's entries. Hosts that it no longer names stay for a while, if there is room.
fn entries(
    hosts: &[(String, &Owner)],
    awaited: &HashMap<&str, Timestamp>,
    current: Option<&ConfigMap>,
    holds: &Holds,
    plan: &mut Plan,
) -> Data {
    let named = hosts.iter().filter(|(_, owner)| owner.is_named);
    let mut entries: Vec<_> = named.map(|(key, _)| (key.clone(), String::new())).collect();
    for (key, _) in hosts.iter().filter(|(_, owner)| !owner.is_named) {
        let recorded = current.and_then(|map| map.data.as_ref()?.get(key)?.parse().ok());
        let awaited_since = awaited.get(record::host(key).as_str()).copied();
        if let Some(released) = holds.plan(recorded, awaited_since, plan) {
            entries.push((key.clone(), format_rfc3339(released)));
        }
    }
    fitting(entries.into_iter())
}

/// The hosts in use. Namespaces with few bytes go first, so a large one displaces only itself.
fn summary(hosts: &BTreeMap<&str, Vec<(String, &Owner)>>) -> Data {
    let mut namespaces: Vec<_> = hosts.values().collect();
    namespaces.sort_by_cached_key(|hosts| hosts.iter().map(|(key, _)| key.len()).sum::<usize>());
    let named = namespaces
        .into_iter()
        .flatten()
        .filter(|(_, owner)| owner.is_named);
    fitting(named.map(|(key, owner)| (key.clone(), owner.namespace.clone())))
}

/// As many of the first entries as fit a ConfigMap.
fn fitting(entries: impl Iterator<Item = (String, String)>) -> Data {
    /// JSON's quotes and separators.
    const ENTRY_OVERHEAD: usize = 6;
    let mut bytes = 0;
    entries
        .take_while(|(key, value)| {
            bytes += key.len() + value.len() + ENTRY_OVERHEAD;
            bytes <= RECORD_BYTES_MAX
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_controller::{Action, Verb};
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::ingress::tests::{Objects, compile, edited, ingress, lookup, objects, with_hosts};

    /// The add-on's ConfigMaps, under a controller that restarts before every table.
    #[derive(Default)]
    struct Cluster(BTreeMap<String, Arc<ConfigMap>>);

    impl Cluster {
        fn settle(&mut self, ingresses: &[Value], second: i64) -> Table {
            self.settle_with(ingresses, NamespaceState::Active, second)
        }

        fn settle_with(&mut self, ingresses: &[Value], state: NamespaceState, second: i64) -> Table {
            for _ in 0..5 {
                let table = compile(Objects {
                    record: self.0.values().cloned().collect(),
                    ..objects(ingresses)
                });
                let actions = plan(&table, |_| state, Timestamp::from_second(second).unwrap()).actions;
                if actions.is_empty() {
                    return table;
                }
                for Action {
                    verb, target, body, ..
                } in actions
                {
                    assert!(body.to_string().len() < 1 << 20, "{} is too large", target.name);
                    match verb {
                        Verb::Delete => self.0.remove(&target.name),
                        _ => self.0.insert(target.name, Arc::new(from_value(body).unwrap())),
                    };
                }
            }
            panic!("the record does not settle");
        }
    }

    #[test]
    fn namespaces_at_their_limits_do_not_overflow_the_record() {
        let long = vec!["x".repeat(57); 4].join(".");
        let large = |namespace: &str| {
            let hosts = (0..2000).map(|number| format!("{number}.{long}.{namespace}"));
            with_hosts(ingress(&format!("{namespace}/large"), "", &[]), hosts)
        };
        let mut ingresses = vec![
            ingress("b/old", "old.test", &["/"]),
            large("b"),
            large("c"),
            large("d"),
            large("e"),
        ];
        ingresses.push(ingress("a/web", "a.test", &["/"]));
        let mut cluster = Cluster::default();
        cluster.settle(&ingresses, 0);
        assert_eq!(cluster.0[SUMMARY].data.as_ref().unwrap()["a.test"], "a");
        cluster.0.remove(SUMMARY);
        ingresses[0] = edited(ingress("b/old", "a.test", &["/"]));
        assert_eq!(lookup(&cluster.settle(&ingresses, 0), "a.test", "/"), "a /");
    }

    #[test]
    fn released_hosts_do_not_accumulate() {
        let mut cluster = Cluster::default();
        for round in 0..3 {
            let hosts = (0..2000).map(|number| format!("{round}-{number}.test"));
            cluster.settle(&[with_hosts(ingress("b/many", "", &[]), hosts)], 0);
        }
        let entries = cluster.0["hosts.b"].data.as_ref().unwrap();
        assert_eq!(entries.len(), RECORDED_HOSTS);
        assert_eq!(entries["2-1999.test"], "");
    }

    #[test]
    fn waiting_claim_wins_only_after_the_hold() {
        let [owner, waiting] = ["a/web", "b/web"].map(|key| ingress(key, "a.test", &["/"]));
        let mut cluster = Cluster::default();
        for (ingresses, second, expected) in [
            (vec![&owner, &waiting], 0, "a /"),
            (vec![&waiting], 1000, "404"),
            (vec![&waiting, &owner], 1299, "a /"),
            (vec![&waiting], 2000, "404"),
            (vec![&waiting], 2299, "404"),
            (vec![&waiting], 2300, "b /"),
            (vec![&owner, &waiting], 2301, "b /"),
        ] {
            let table = cluster.settle(&Vec::from_iter(ingresses.into_iter().cloned()), second);
            assert_eq!(lookup(&table, "a.test", "/"), expected, "{second}");
        }
        assert_eq!(Vec::from_iter(cluster.0.keys()), [SUMMARY, "hosts.b"]);
    }

    #[test]
    fn deleted_namespace_holds_a_host_only_against_earlier_claims() {
        let [owner, next] = ["a/web", "b/web"].map(|key| ingress(key, "a.test", &["/"]));
        // The other Ingress was created in the year 2000.
        let [before, after] = [0, 1_000_000_000];
        let terminating = |second| NamespaceState::Terminating {
            since: Timestamp::from_second(second).unwrap(),
        };
        for (claim, state, second, expected) in [
            (next.clone(), terminating(before), after, "b /"),
            (next.clone(), terminating(after), after, "404"),
            (edited(next.clone()), terminating(before), after, "404"),
            (next.clone(), NamespaceState::Gone, before, "b /"),
            (next, NamespaceState::Gone, after, "404"),
        ] {
            let mut cluster = Cluster::default();
            cluster.settle(std::slice::from_ref(&owner), 0);
            assert_eq!(
                lookup(&cluster.settle_with(&[claim], state, second), "a.test", "/"),
                expected
            );
        }
    }

    #[test]
    fn summary_of_release_0_2_is_honoured_also_after_a_rollback() {
        let ingresses = ["b/web", "a/web"].map(|key| ingress(key, "*.a.test", &["/"]));
        let mut cluster = Cluster::default();
        for owner in ["a", "b"] {
            let summary = json!({"metadata": {"name": SUMMARY}, "data": {"_.a.test": owner}});
            cluster
                .0
                .insert(SUMMARY.to_owned(), Arc::new(from_value(summary).unwrap()));
            assert_eq!(
                lookup(&cluster.settle(&ingresses, 0), "x.a.test", "/"),
                format!("{owner} /")
            );
            assert_eq!(
                Vec::from_iter(cluster.0.keys()),
                [SUMMARY, &format!("hosts.{owner}")]
            );
        }
    }

    #[test]
    fn rules_without_a_host_keep_their_reach_only_if_they_predate_the_upgrade() {
        let mut ingresses = vec![
            ingress("a/shop", "shop.a.test", &["/"]),
            ingress("old/web", "", &["/old"]),
        ];
        let mut cluster = Cluster::default();
        cluster.settle(&ingresses, 0);
        ingresses.push(ingress("new/web", "", &["/new"]));
        let table = cluster.settle(&ingresses, 0);
        assert_eq!(
            ["/old", "/new"].map(|path| lookup(&table, "www.a.test", path)),
            ["old /old", "404"]
        );
    }
}
