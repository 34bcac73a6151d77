//! What follows when a pod fits nowhere: its message, its nomination, and the victims or the claim to give up.

use std::sync::Arc;

use k8s_openapi::api::resource::v1::ResourceClaim;

use super::{Decision, Nomination, Scheduler};
use crate::cache::devices::Allocator;
use crate::decision::diagnosis::Diagnosis;
use crate::decision::evaluate::evaluate;
use crate::decision::preemption::{self, Candidate};
use crate::extenders::preemption::{Proposal, Victims};
use crate::extenders::{Advice, PreemptionAdvice};
use crate::framework::plugins::{PLUGINS, PluginSet, dynamic_resources};
use crate::model::pod::{Pod, Uid};
use crate::queue::{Failure, Millis, Popped};

impl Scheduler {
    /// The candidates that the extenders review. There are none if the pod fits or cannot preempt.
    pub(crate) fn propose_victims(
        &mut self,
        pod: &Pod,
        advice: Option<&Advice>,
        on_preemption: &PreemptionAdvice,
    ) -> Proposal {
        let (at, id, columns) = self.take_columns(pod);
        let input = self.input(at, &columns, advice);
        let diagnosis = evaluate(input, pod).err().filter(|_| input.profile.preempts);
        let candidates = diagnosis.and_then(|diagnosis| {
            preemption::candidates(input, pod, &diagnosis, on_preemption, &mut PluginSet::default()).ok()
        });
        self.columns[at].put(id, columns);
        let entry = |candidate: Candidate| {
            let (pods, violations) = (candidate.victims, candidate.violations);
            (candidate.node, Victims { pods, violations })
        };
        candidates.into_iter().flatten().map(entry).collect()
    }

    pub(super) fn refuse(
        &mut self,
        popped: Popped,
        diagnosis: Diagnosis,
        refused_by: PluginSet,
        preempted: Option<Result<Candidate, String>>,
        now: Millis,
    ) -> Decision {
        let pod = popped.pod.clone();
        let mut victims = Vec::new();
        let deallocation = self.deallocation(&pod, &diagnosis);
        let (message, nomination) = match preempted {
            _ if deallocation.is_some() => (
                diagnosis.message(Some("deallocating a ResourceClaim")),
                Nomination::Keep,
            ),
            None => (diagnosis.message(None), Nomination::Clear),
            Some(Ok(candidate)) => {
                let node = self.cluster.node(candidate.node).name.clone();
                // Pods of lower priority that hoped for this node look for another one.
                for other in self.nominations.below(pod.class.priority, &node) {
                    self.end_nomination(&other.uid, None, now);
                    self.queue.activate(&other.uid, now);
                }
                self.end_nomination(&pod.uid, Some(&node), now);
                self.nominations.set(&pod, Some(&node));
                victims = self.assume_preempted(candidate.victims);
                let message = format!(
                    "{} preemption: found a potential placement for pod on node {node}, preempting {} victims",
                    diagnosis.message(None),
                    victims.len()
                );
                (message, Nomination::Node(node))
            }
            Some(Err(why)) => {
                // The first half is the answer of DynamicResources, which has nothing to give back.
                let after = format!("no new claims to deallocate, preemption: {why}");
                let nomination = if why.starts_with("not eligible") {
                    Nomination::Keep
                } else {
                    Nomination::Clear
                };
                (diagnosis.message(Some(&after)), nomination)
            }
        };
        if nomination == Nomination::Clear {
            self.end_nomination(&pod.uid, None, now);
        }
        self.queue.requeue(popped, Failure::Refused(refused_by), now);
        Decision::Refuse {
            pod,
            message,
            nomination,
            victims,
            deallocation,
        }
    }

    /// Marks the victims of an earlier decision as deleting, so that only one deletion of a pod is under way.
    fn assume_preempted(&mut self, mut victims: Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
        for victim in victims.iter_mut().filter(|victim| !victim.deleting) {
            if self
                .cluster
                .details
                .preempted
                .insert(victim.uid.clone(), victim.clone())
                .is_some()
            {
                Arc::make_mut(victim).deleting = true;
            }
        }
        victims
    }

    /// A write for a refused pod failed, and the `spared` victims were not deleted. The pod is tried again after its
    /// backoff, and so are the other pods that waited for these victims.
    pub(crate) fn refusal_failed(&mut self, uid: &Uid, spared: &[Arc<Pod>], now: Millis) {
        for victim in spared {
            self.cluster.details.preempted.remove(&victim.uid);
        }
        self.queue.retry_after_backoff(uid, now);
        if let Some(node) = spared.first().and_then(|victim| victim.node.as_deref()) {
            for waiting in self.nominations.on(node) {
                self.queue.retry_after_backoff(&waiting.uid, now);
            }
        }
    }

    fn deallocation(&self, pod: &Pod, diagnosis: &Diagnosis) -> Option<Box<ResourceClaim>> {
        let mut plugins = diagnosis
            .refusals
            .iter()
            .filter_map(|refusal| PLUGINS.get(refusal.row));
        if pod.class.device_claims.is_empty() || !plugins.any(|row| row.name == dynamic_resources::ROW.name) {
            return None;
        }
        Allocator::new(&self.cluster.objects.devices, &pod.class)
            .ok()?
            .deallocation(&pod.uid)
            .map(Box::new)
    }
}
