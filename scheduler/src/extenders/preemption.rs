//! `preemptVerb`: each extender in turn may drop candidate nodes and change their victims.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use k8s_openapi::api::core::v1 as api;
use serde_json::{Map, Value, json};

use super::advice::{field, items};
use super::{Extender, ExtenderError, Extenders, log_skipped};
use crate::cache::cluster::{Cluster, NodeIndex};
use crate::model::pod::Pod;

/// The candidates for preemption.
pub(crate) type Proposal = BTreeMap<NodeIndex, Victims>;

/// The pods to delete on one node.
#[derive(Clone, Debug)]
pub(crate) struct Victims {
    pub pods: Vec<Arc<Pod>>,
    /// How many of them violate a disruption budget.
    pub violations: usize,
}

impl Extenders {
    /// The extenders that review the preemptions of a pod.
    pub(crate) fn reviewers(&self, pod: &Pod) -> Vec<&Extender> {
        let reviews =
            |extender: &&Extender| !extender.config.preempt_verb.is_empty() && extender.is_interested(pod);
        self.all.iter().filter(reviews).collect()
    }

    /// What the extenders leave of a proposal. Fails if one that is not ignorable gives no valid answer.
    pub(crate) async fn review(
        &self,
        pod: &Pod,
        mut proposal: Proposal,
        cluster: &Cluster,
    ) -> Result<Proposal, ExtenderError> {
        if proposal.is_empty() {
            return Ok(proposal);
        }
        let object = self.fetch_pod(pod, &[]).await.map_err(ExtenderError::Pod)?;
        for extender in self.reviewers(pod) {
            match self.review_by(extender, &object, &proposal, cluster).await {
                Ok(left) if left.is_empty() => return Ok(left),
                Ok(left) => proposal = left,
                Err(error @ ExtenderError::Call { .. }) if extender.config.ignorable => log_skipped(error),
                Err(error) => return Err(error),
            }
        }
        Ok(proposal)
    }

    async fn review_by(
        &self,
        extender: &Extender,
        pod: &api::Pod,
        proposal: &Proposal,
        cluster: &Cluster,
    ) -> Result<Proposal, ExtenderError> {
        let verb = &extender.config.preempt_verb;
        let arguments = if extender.config.node_cache_capable {
            let victims = render_victims(proposal, cluster, |victim| Some(json!({"UID": victim.uid.0})));
            json!({"Pod": pod, "NodeNameToVictims": null, "NodeNameToMetaVictims": victims})
        } else {
            let whole = |victim: &Pod| {
                let cached = self.pods.as_ref()?.get(&victim.class.namespace, &victim.name)?;
                (cached.metadata.uid.as_deref() == Some(&*victim.uid.0)).then(|| json!(*cached))
            };
            // Even an ignorable extender is not skipped for this: the pod is retried soon.
            let victims = render_victims(proposal, cluster, whole).context("the pod cache is not synced");
            let victims = victims.map_err(ExtenderError::Pod)?;
            json!({"Pod": pod, "NodeNameToVictims": victims, "NodeNameToMetaVictims": null})
        };
        let result = extender.call(verb, &arguments).await?;
        parse_victims(&result, cluster, extender.config.ignorable)
            .map_err(|source| extender.failure(verb, source))
    }
}

/// Victims by node name; `None` if `render` lacks one.
fn render_victims(
    proposal: &Proposal,
    cluster: &Cluster,
    render: impl Fn(&Pod) -> Option<Value>,
) -> Option<Map<String, Value>> {
    let entry = |(node, victims): (&NodeIndex, &Victims)| {
        let pods: Option<Vec<Value>> = victims.pods.iter().map(|pod| render(pod)).collect();
        let victims = json!({"Pods": pods?, "NumPDBViolations": victims.violations});
        Some((cluster.node(*node).name.to_string(), victims))
    };
    proposal.iter().map(entry).collect()
}

/// Reads an `ExtenderPreemptionResult`. As upstream, only an ignorable extender may list a node without victims.
fn parse_victims(result: &Value, cluster: &Cluster, is_ignorable: bool) -> anyhow::Result<Proposal> {
    let mut proposal = Proposal::new();
    for (name, victims) in field(result, "NodeNameToMetaVictims")
        .as_object()
        .into_iter()
        .flatten()
    {
        let node = cluster
            .find(name)
            .with_context(|| format!("node {name} is not known"))?;
        let find = |victim: &Value| {
            let uid = field(victim, "UID").as_str().unwrap_or_default();
            let pod = cluster.node(node).pods.iter().find(|pod| *pod.uid.0 == *uid);
            pod.cloned()
                .with_context(|| format!("a victim is not on node {name}"))
        };
        let mut pods = items(field(victims, "Pods"))
            .map(find)
            .collect::<anyhow::Result<Vec<_>>>()?;
        pods.sort_by(|a, b| a.uid.cmp(&b.uid));
        pods.dedup_by(|a, b| a.uid == b.uid);
        if pods.is_empty() {
            anyhow::ensure!(is_ignorable, "node {name} has no victims");
            continue;
        }
        let violations = field(victims, "NumPDBViolations").as_u64().unwrap_or(0) as usize;
        proposal.insert(node, Victims { pods, violations });
    }
    Ok(proposal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, placed};

    #[test]
    fn sends_victims_in_the_form_in_which_they_return() {
        let (mut cluster, victim) = (Cluster::default(), placed("low", "n", "{}"));
        cluster.set_node(node("n", "{}"));
        cluster.add_pod(victim.clone());
        let proposal = Proposal::from([(
            0,
            Victims {
                pods: vec![victim],
                violations: 1,
            },
        )]);
        let sent = render_victims(&proposal, &cluster, |pod| Some(json!({"UID": pod.uid.0})));
        assert_eq!(
            json!(sent),
            json!({"n": {"Pods": [{"UID": "low"}], "NumPDBViolations": 1}})
        );
        let returned = parse_victims(&json!({"nodeNameToMetaVictims": sent}), &cluster, false).unwrap();
        assert_eq!((&*returned[&0].pods[0].name, returned[&0].violations), ("low", 1));
        assert_eq!(render_victims(&proposal, &cluster, |_| None), None);
    }
}
