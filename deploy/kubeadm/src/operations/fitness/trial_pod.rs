//! A real pod on one node: a controller creates it, the scheduler binds it, and the API server fetches its log.
//!
//! It belongs to a Job, so the cluster removes it even if kubeadm is interrupted. The Job also owns a Deployment,
//! whose pod must be created but is never scheduled, so that the trial needs room for only one.

use std::time::Duration;

use anyhow::{Context, bail};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{MESSAGE_BYTES_MAX, ROUND_LIMIT, phase};
use crate::host::cri;
use crate::io::text::{describe, printable};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::status::{conditions, workloads};

/// The image in the package.
pub(crate) const PAUSE_IMAGE: &str = "keelson.local/pause:1";
/// It always exists. A node can get a token for its pods' service accounts, and this one's has no rights.
const NAMESPACE: &str = "kube-node-lease";
/// The label and scheduling gate of the Deployment's pod.
const UNSCHEDULED: &str = "keelson.io/trial-deployment";
const REMOVAL_LIMIT: Duration = Duration::from_secs(10);
const LIFETIME_S: u32 = 300;
/// How long a failed Job stays, so that the gate can read why its pod failed.
const RETENTION_S: u32 = 60;

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("no controller has created the pod of a Job; see kube-controller-manager")]
    NotCreated,
    #[error("no controller has created the pod of a Deployment; see kube-controller-manager")]
    NotDeployed,
    #[error("the pod is not scheduled: {0}")]
    NotScheduled(String),
    #[error("the pod does not start: {0}")]
    NotStarted(String),
    #[error("the pod cannot run: {0}")]
    Refused(String),
    #[error("the pod cannot run: {0}")]
    NoImage(String),
}

impl Obstacle {
    /// Whether this pod will never run.
    fn is_final(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NoImage(_))
    }
}

pub(super) struct TrialPod {
    client: Client,
    wanted: Value,
    /// The name of the Job, once it exists.
    job: Option<String>,
    /// The Job's Deployment, until it has been created.
    deployment: Option<Value>,
}

/// The runtime's sandbox image, which needs no registry. A Node lists only its largest images.
pub(super) async fn image_for(node: &Node, own: &Settings) -> String {
    let images = node
        .status
        .iter()
        .flat_map(|status| status.images.iter().flatten());
    let mut names = images.flat_map(|image| image.names.iter().flatten());
    if let Some(name) = names.find(|name| name.contains("/pause:")) {
        return name.clone();
    }
    let configured = timeout(ROUND_LIMIT, cri::configuration(&own.node.cri_socket)).await;
    let configured = configured.ok().and_then(Result::ok).unwrap_or_default();
    configured["sandboxImage"]
        .as_str()
        .unwrap_or(PAUSE_IMAGE)
        .to_owned()
}

/// Starts, reaches and removes one pod. It waits only for what is under way.
pub(super) async fn try_once(
    client: &Client,
    node: &str,
    image: &str,
    limit: Duration,
) -> anyhow::Result<()> {
    let mut pod = TrialPod::new(client, node, image);
    let outcome = api::retry(limit, async || match pod.advance().await {
        Err(error) if is_under_way(&error) => Err(error),
        settled => Ok(settled),
    })
    .await;
    pod.remove().await;
    outcome?
}

/// Why a failed trial says nothing about its node: a policy or quota refuses it, its image has another name there, or
/// the kubelet is set to serve no logs.
pub(super) async fn why_impossible(
    client: &Client,
    node: &str,
    image: &str,
    error: &anyhow::Error,
) -> Option<String> {
    match error.downcast_ref::<Obstacle>() {
        Some(Obstacle::NoImage(_)) => Some(describe(error)),
        Some(Obstacle::NotCreated | Obstacle::NotDeployed) => {
            let spec = job(node, image)["spec"]["template"]["spec"].take();
            let pod = json!({"metadata": {"generateName": "keelson-gate-"}, "spec": spec});
            let pod: Pod = serde_json::from_value(pod).ok()?;
            let pods = Api::<Pod>::namespaced(client.clone(), NAMESPACE);
            let dry_run = PostParams {
                dry_run: true,
                ..PostParams::default()
            };
            let refusal = timeout(ROUND_LIMIT, pods.create(&dry_run, &pod))
                .await
                .ok()?
                .err()?;
            let refusal = anyhow::Error::new(refusal);
            is_refusal(&refusal).then(|| describe(&refusal))
        }
        _ => {
            let answer = error.downcast_ref::<conditions::Unreached>();
            let is_by_choice = answer.is_some_and(conditions::Unreached::is_by_choice);
            (is_by_choice || is_refusal(error)).then(|| describe(error))
        }
    }
}

fn is_refusal(error: &anyhow::Error) -> bool {
    let answer = error.downcast_ref::<kube::Error>();
    matches!(answer, Some(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422))
}

fn is_under_way(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Obstacle>()
        .is_some_and(|obstacle| !obstacle.is_final())
}

impl TrialPod {
    pub(super) fn new(client: &Client, node: &str, image: &str) -> Self {
        Self {
            client: client.clone(),
            wanted: job(node, image),
            job: None,
            deployment: None,
        }
    }

    /// Creates the Job if necessary. Succeeds once its pod runs and has been reached.
    pub(super) async fn advance(&mut self) -> anyhow::Result<()> {
        let outcome = timeout(ROUND_LIMIT, self.look())
            .await
            .context("the API does not respond")?;
        if let Err(error) = &outcome
            && error.downcast_ref().is_some_and(Obstacle::is_final)
        {
            // A kubelet that has just started may admit the next one.
            self.remove().await;
        }
        outcome
    }

    async fn look(&mut self) -> anyhow::Result<()> {
        let job = match self.job.clone() {
            Some(name) => name,
            None => {
                let wanted: Job = serde_json::from_value(self.wanted.clone())?;
                let created = self.jobs().create(&PostParams::default(), &wanted).await;
                let created = created.context("create a Job")?;
                let (name, uid) = (created.name_any(), created.uid().unwrap_or_default());
                self.deployment = Some(deployment(&self.wanted, &name, &uid));
                self.job.insert(name).clone()
            }
        };
        if let Some(wanted) = self.deployment.clone() {
            let wanted: Deployment = serde_json::from_value(wanted)?;
            match self.deployments().create(&PostParams::default(), &wanted).await {
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                created => drop(created.context("create a Deployment")?),
            }
            self.deployment = None;
        }
        let listed = self.pods().list(&pods_of(&job)).await?;
        let pod = listed.items.first().ok_or(Obstacle::NotCreated)?;
        if let Some(obstacle) = obstacle(pod) {
            bail!(obstacle);
        }
        if self.pods().list(&deployed_for(&job)).await?.items.is_empty() {
            bail!(Obstacle::NotDeployed);
        }
        let path = format!(
            "/api/v1/namespaces/{NAMESPACE}/pods/{}/log?limitBytes=1",
            pod.name_any()
        );
        match conditions::reach_kubelet(&self.client, &path).await {
            Err(error) if awaits_forced_pull(pod) && has_no_log_yet(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// Waits briefly until the pod is gone. What remains is left to the cluster.
    pub(super) async fn remove(&mut self) {
        let Some(job) = self.job.take() else { return };
        let (jobs, deployments, pods) = (self.jobs(), self.deployments(), self.pods());
        let sets = Api::<ReplicaSet>::namespaced(self.client.clone(), NAMESPACE);
        let remove = async {
            api::is_found(jobs.delete(&job, &DeleteParams::background()).await)?;
            // The garbage collector may be what the change has broken.
            let at_once = DeleteParams::background();
            api::is_found(deployments.delete(&job, &at_once).await)?;
            sets.delete_collection(&at_once, &deployed_for(&job)).await?;
            for selected in [pods_of(&job), deployed_for(&job)] {
                pods.delete_collection(&DeleteParams::default(), &selected)
                    .await?;
            }
            while !pods.list(&pods_of(&job)).await?.items.is_empty() {
                tokio::time::sleep(super::RECHECK).await;
            }
            anyhow::Ok(())
        };
        _ = timeout(REMOVAL_LIMIT, remove).await;
    }

    fn jobs(&self) -> Api<Job> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }

    fn deployments(&self) -> Api<Deployment> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }

    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), NAMESPACE)
    }
}

fn pods_of(job: &str) -> ListParams {
    ListParams::default().labels(&format!("batch.kubernetes.io/job-name={job}"))
}

fn deployed_for(job: &str) -> ListParams {
    ListParams::default().labels(&format!("{UNSCHEDULED}={job}"))
}

fn deployment(job: &Value, name: &str, uid: &str) -> Value {
    let mut pod = job["spec"]["template"]["spec"].clone();
    pod["restartPolicy"] = json!("Always");
    pod["schedulingGates"] = json!([{"name": UNSCHEDULED}]);
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid});
    let labels = json!({UNSCHEDULED: name});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "namespace": NAMESPACE, "ownerReferences": [owner]},
        "spec": {
            "replicas": 1, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    })
}

/// It meets the restricted Pod Security Standard, and also runs on a cordoned or tainted node.
fn job(node: &str, image: &str) -> Value {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let container = json!({
        "name": "pause", "image": image, "imagePullPolicy": "Never",
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let pod = json!({
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}},
        "tolerations": [{"operator": "Exists"}],
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
        "automountServiceAccountToken": false, "enableServiceLinks": false,
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
        "containers": [container],
    });
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"generateName": "keelson-gate-", "namespace": NAMESPACE},
        "spec": {
            "backoffLimit": 0, "activeDeadlineSeconds": LIFETIME_S, "ttlSecondsAfterFinished": RETENTION_S,
            "template": {"spec": pod},
        },
    })
}

/// Whether admission, such as `AlwaysPullImages`, has demanded a pull that fails. The image is in no registry, so the
/// pod has gone as far as it can: its sandbox runs, from the same image.
fn awaits_forced_pull(pod: &Pod) -> bool {
    let (spec, status) = (json!(pod.spec), json!(pod.status));
    let reason = status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str();
    spec["containers"][0]["imagePullPolicy"] == "Always"
        && matches!(reason, Some("ErrImagePull" | "ImagePullBackOff"))
        && workloads::has_condition(pod, "PodReadyToStartContainers")
}

fn has_no_log_yet(error: &anyhow::Error) -> bool {
    let answer = error.downcast_ref::<conditions::Unreached>();
    answer.is_some_and(conditions::Unreached::is_about_the_container)
}

/// Why a pod does not run.
fn obstacle(pod: &Pod) -> Option<Obstacle> {
    let status = json!(pod.status);
    let text = |value: &Value, otherwise: &str| {
        let said = value["message"].as_str().or(value["reason"].as_str());
        printable(said.unwrap_or(otherwise), MESSAGE_BYTES_MAX)
    };
    let state = &status["containerStatuses"][0]["state"];
    let mut all = status["conditions"].as_array().into_iter().flatten();
    let unscheduled = all.find(|one| one["type"] == "PodScheduled" && one["status"] == "False");
    let is_bound = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    Some(match phase(pod) {
        "Running" => return None,
        "Failed" | "Succeeded" => {
            Obstacle::Refused(text(&status, &text(&state["terminated"], "it has ended")))
        }
        _ if awaits_forced_pull(pod) => return None,
        _ if !is_bound => {
            Obstacle::NotScheduled(text(unscheduled.unwrap_or(&Value::Null), "see kube-scheduler"))
        }
        _ if state["waiting"]["reason"] == "ErrImageNeverPull" => {
            Obstacle::NoImage(text(&state["waiting"], ""))
        }
        _ => Obstacle::NotStarted(format!(
            "{}; see 'kubectl events -n {NAMESPACE}'",
            text(&state["waiting"], "the kubelet has not reported on it")
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_keeps_all_its_fields() {
        let wanted = job("one", PAUSE_IMAGE);
        let typed: Job = serde_json::from_value(wanted.clone()).unwrap();
        assert_eq!(
            json!(typed)["spec"]["template"]["spec"],
            wanted["spec"]["template"]["spec"]
        );
    }

    #[test]
    fn deployment_ends_with_the_job_and_takes_no_room() {
        let wanted = deployment(&job("one", PAUSE_IMAGE), "trial", "1");
        let typed = json!(serde_json::from_value::<Deployment>(wanted).unwrap());
        assert_eq!(typed["metadata"]["ownerReferences"][0]["uid"], "1");
        let pod = &typed["spec"]["template"]["spec"];
        assert_eq!(pod["schedulingGates"][0]["name"], UNSCHEDULED);
        assert_eq!(pod["restartPolicy"], "Always");
    }

    #[test]
    fn sandbox_suffices_if_admission_demands_a_pull() {
        for (policy, has_sandbox, passes) in [
            ("Always", "True", true),
            ("Always", "False", false),
            ("Never", "True", false),
        ] {
            let state = json!({"waiting": {"reason": "ImagePullBackOff"}});
            let pod = json!({
                "metadata": {},
                "spec": {"nodeName": "one", "containers": [{"imagePullPolicy": policy}]},
                "status": {
                    "phase": "Pending", "containerStatuses": [{"state": state}],
                    "conditions": [{"type": "PodReadyToStartContainers", "status": has_sandbox}],
                },
            });
            let found = obstacle(&serde_json::from_value(pod).unwrap());
            assert_eq!(found.is_none(), passes, "{policy} {has_sandbox}");
        }
    }

    #[test]
    fn names_the_stage_at_which_a_pod_is_stuck() {
        let full =
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "Too many pods"}]});
        for (node, status, expected) in [
            (None, full, "not scheduled: Too many pods"),
            (Some("one"), json!({"phase": "Pending"}), "does not start"),
            (
                Some("one"),
                json!({"phase": "Failed", "reason": "OutOfpods"}),
                "cannot run: OutOfpods",
            ),
            (Some("one"), json!({"phase": "Running"}), "none"),
        ] {
            let pod = json!({"metadata": {}, "spec": {"nodeName": node, "containers": []}, "status": status});
            let found = obstacle(&serde_json::from_value(pod).unwrap());
            let found = found.map_or("none".to_owned(), |found| found.to_string());
            assert!(found.contains(expected), "{found}");
        }
    }
}
