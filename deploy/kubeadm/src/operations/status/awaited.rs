//! What `status --wait` still expects of the enabled add-ons. A node reports them only once its agent has caught up.

use kube::Client;

use super::verdict::Verdict;
use crate::host::{health, services};
use crate::model::addons::optional::{INGRESS, Optional};
use crate::model::addons::placement::Placement;
use crate::model::settings::Settings;
use crate::model::{checks, holds};
use crate::operations::addons::{placement, selection};

#[derive(Default)]
pub(crate) struct Awaited {
    enabled: Vec<Optional>,
    placement: Placement,
    /// The ingress has a check only once it has opened its ports, which all nodes do for the same Ingress.
    is_ingress_open: bool,
}

impl Awaited {
    /// `own` is the node on which the command runs. What the client may not read is not awaited.
    pub(crate) async fn observe(client: &Client, own: Option<&Settings>) -> Self {
        Self {
            enabled: selection::fetch(client).await.ok().flatten().unwrap_or_default(),
            placement: placement::fetch(client).await.unwrap_or_default(),
            is_ingress_open: match own {
                Some(settings) => ingress_ports(settings).await.as_deref() == Some("open"),
                None => false,
            },
        }
    }

    pub(crate) fn is_reported(&self, verdict: &Verdict) -> bool {
        let has_check = |name: &String| {
            let details = verdict.details.get(name);
            details.is_some_and(|details| details.facts.checks.contains_key(checks::INGRESS))
        };
        let is_open = self.is_ingress_open || verdict.nodes.keys().any(has_check);
        verdict.nodes.iter().all(|(name, node)| {
            let runs = |unit: &str| node.report.components.contains_key(unit);
            let belongs_here = |addon: &&Optional| {
                runs("kube-apiserver") || (addon.on_workers && self.placement.admits(addon.unit, name))
            };
            let is_held = |unit: &str| {
                let held = verdict.details.get(name).map(|details| &details.facts.holds);
                held.is_some_and(|held| held.contains_key(unit) || held.contains_key(holds::ADDONS))
            };
            self.enabled
                .iter()
                .filter(belongs_here)
                .all(|addon| runs(addon.unit) || is_held(addon.unit))
                && (!is_open || !runs(INGRESS.unit) || has_check(name))
        })
    }
}

async fn ingress_ports(settings: &Settings) -> Option<String> {
    let running = services::running(settings.manager, &settings.layout).ok()?;
    let command = health::command_line(*running.get(INGRESS.unit)?);
    let endpoint = health::Endpoint::of(INGRESS.unit, &command, &Default::default())?;
    endpoint.get("/ports").await.ok().map(|(_, state)| state)
}

#[cfg(test)]
mod tests {
    use super::super::Health;
    use super::*;
    use crate::model::addons::optional::METRICS;

    #[test]
    fn waits_for_each_unit_and_then_for_its_check() {
        let mut awaited = Awaited {
            enabled: vec![INGRESS, METRICS],
            ..Awaited::default()
        };
        let mut verdict = Verdict::default();
        verdict.nodes.insert("worker".into(), Default::default());
        assert!(!awaited.is_reported(&verdict));
        let report = &mut verdict.nodes.get_mut("worker").unwrap().report;
        report.components.insert(INGRESS.unit.into(), Health::Healthy);
        assert!(awaited.is_reported(&verdict));
        awaited.is_ingress_open = true;
        assert!(!awaited.is_reported(&verdict));
        let facts = &mut verdict.details.entry("worker".into()).or_default().facts;
        facts
            .checks
            .insert(checks::INGRESS.into(), checks::Check::passed());
        assert!(awaited.is_reported(&verdict));
    }

    #[test]
    fn does_not_wait_for_a_held_addon() {
        let awaited = Awaited {
            enabled: vec![INGRESS],
            ..Awaited::default()
        };
        for hold in [INGRESS.unit, holds::ADDONS] {
            let mut verdict = Verdict::default();
            verdict.nodes.insert("worker".into(), Default::default());
            let facts = &mut verdict.details.entry("worker".into()).or_default().facts;
            facts.holds.insert(hold.into(), String::new());
            assert!(awaited.is_reported(&verdict), "{hold}");
        }
    }
}
