//! A real pod on one node: a controller creates it, the scheduler binds it, and the API server fetches its log.
//!
//! It belongs to a Job, so the cluster removes it even if kubeadm is interrupted. The Job also owns a Deployment,
//! whose pod must be created but is never scheduled, so that the trial needs room for only one. And it owns a
//! Service with a node port, through which [`super::application`] reaches the pod.

mod image;

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::application::{self, Findings, Subject};
use super::{MESSAGE_BYTES_MAX, ROUND_LIMIT, phase, visit};
use crate::host::cri;
use crate::io::text::{describe, printable};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::status::{conditions, workloads};

/// The image in the package.
pub(crate) const PAUSE_IMAGE: &str = "keelson.local/pause:1";
/// It always exists. A node can get a token for its pods' service accounts, and this one's has no rights.
pub(super) const NAMESPACE: &str = "kube-node-lease";
/// The label and scheduling gate of the Deployment's pod.
const UNSCHEDULED: &str = "keelson.io/trial-deployment";
/// How many running pods are searched for an imported image.
const LISTED_MAX: u32 = 500;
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
    #[error(
        "admission now forces every new pod to pull its image, but the pod {0} runs one that no registry has"
    )]
    ForcedPull(String),
}

impl Obstacle {
    /// Whether this pod will never run.
    fn is_final(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NoImage(_) | Self::ForcedPull(_))
    }
}

pub(super) struct TrialPod {
    client: Client,
    node: String,
    /// The container runtime's socket, if this process runs on the pod's node.
    runtime: Option<String>,
    wanted: Value,
    /// The name of the Job, once it exists.
    job: Option<String>,
    /// The Job's Deployment, until it has been created.
    deployment: Option<Value>,
    /// The Job's Service, until it has been created or refused.
    service: Option<Value>,
    /// The Service's address and node port.
    entrance: Option<(IpAddr, u16)>,
    /// The pod's UID, once its container runs.
    running: Option<String>,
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
    if let Some(name) = configured["sandboxImage"].as_str() {
        return name.to_owned();
    }
    // containerd 2 does not report that setting.
    let listed = timeout(ROUND_LIMIT, cri::images(&own.node.cri_socket)).await;
    let listed = listed.ok().and_then(Result::ok).unwrap_or_default();
    let tags = listed
        .iter()
        .flat_map(|found| found.repo_tags.iter().map(|tag| (tag.as_str(), found.pinned)));
    image::choose(tags, PAUSE_IMAGE).to_owned()
}

/// Starts, reaches and removes one pod. It waits only for what is under way.
pub(super) async fn try_once(
    client: &Client,
    own: &Settings,
    node: &str,
    image: &str,
    limit: Duration,
) -> anyhow::Result<Findings> {
    let mut pod = TrialPod::new(client, node, image, visit::local_runtime(own, node));
    let outcome = api::retry(limit, async || match pod.advance().await {
        Err(error) if is_under_way(&error) => Err(error),
        settled => Ok(settled),
    })
    .await;
    let outcome = match outcome.and_then(|settled| settled) {
        Ok(()) => Ok(Box::pin(visit::excuse_policies(
            client,
            pod.visit().await.unwrap_or_default(),
        ))
        .await),
        Err(error) => Err(error),
    };
    pod.remove().await;
    outcome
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
            let admitted = timeout(ROUND_LIMIT, admit(client, &job(node, image))).await;
            let refusal = admitted.ok()?.err()?;
            is_refusal(&refusal).then(|| describe(&refusal))
        }
        _ => {
            let answer = error.downcast_ref::<conditions::Unreached>();
            let is_by_choice = answer.is_some_and(conditions::Unreached::is_by_choice);
            (is_by_choice || is_refusal(error)).then(|| describe(error))
        }
    }
}

/// The pod of a Job as admission leaves it, in a dry run.
async fn admit(client: &Client, job: &Value) -> anyhow::Result<Pod> {
    let pod = json!({"metadata": {"generateName": "keelson-gate-"}, "spec": job["spec"]["template"]["spec"]});
    let pod: Pod = serde_json::from_value(pod)?;
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let pods = Api::<Pod>::namespaced(client.clone(), NAMESPACE);
    pods.create(&dry_run, &pod).await.context("create a pod")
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
    pub(super) fn new(client: &Client, node: &str, image: &str, runtime: Option<String>) -> Self {
        Self {
            client: client.clone(),
            node: node.to_owned(),
            runtime,
            wanted: job(node, image),
            job: None,
            deployment: None,
            service: None,
            entrance: None,
            running: None,
        }
    }

    /// Acts as the pod's application. Call this once [`Self::advance`] has succeeded. `None` after a forced pull.
    pub(super) async fn visit(&self) -> Option<Findings> {
        let subject = Subject {
            uid: self.running.clone()?,
            service: self.entrance,
        };
        let runtime = self.runtime.as_deref();
        Some(Box::pin(visit::run(&self.client, &self.node, runtime, &subject)).await)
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
                (self.service, self.entrance) = (Some(service(&name, &uid)), None);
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
        self.create_service(&job).await?;
        let listed = self.pods().list(&pods_of(&job)).await?;
        let pod = listed.items.first().ok_or(Obstacle::NotCreated)?;
        if let Some(obstacle) = obstacle(pod) {
            bail!(obstacle);
        }
        self.running = pod.uid().filter(|_| phase(pod) == "Running");
        if self.pods().list(&deployed_for(&job)).await?.items.is_empty() {
            bail!(Obstacle::NotDeployed);
        }
        self.require_admission(awaits_forced_pull(pod)).await?;
        let path = format!(
            "/api/v1/namespaces/{NAMESPACE}/pods/{}/log?limitBytes=1",
            pod.name_any()
        );
        match conditions::reach_kubelet(&self.client, &path).await {
            Err(error) if awaits_forced_pull(pod) && has_no_log_yet(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// The controller that has created the pod may use another API server than the one whose settings are on trial.
    async fn require_admission(&self, must_pull: bool) -> anyhow::Result<()> {
        let admitted = admit(&self.client, &self.wanted).await?;
        if !must_pull && json!(admitted.spec)["containers"][0]["imagePullPolicy"] != "Always" {
            return Ok(());
        }
        let running = ListParams::default()
            .fields("status.phase=Running")
            .limit(LISTED_MAX);
        let others = Api::<Pod>::all(self.client.clone()).list(&running).await?;
        match others.items.iter().find(|other| runs_imported_image(other)) {
            Some(other) => bail!(Obstacle::ForcedPull(workloads::full_name(other))),
            None => Ok(()),
        }
    }

    /// If a policy or quota refuses the Service, the rest of the trial goes on.
    async fn create_service(&mut self, name: &str) -> anyhow::Result<()> {
        let Some(wanted) = self.service.clone() else {
            return Ok(());
        };
        let wanted: Service = serde_json::from_value(wanted)?;
        let created = match self.services().create(&PostParams::default(), &wanted).await {
            Err(kube::Error::Api(status)) if status.code == 409 => self.services().get(name).await,
            created => created,
        };
        self.entrance = match created.context("create a Service") {
            Err(error) if is_refusal(&error) => None,
            created => entrance_of(&created?),
        };
        self.service = None;
        Ok(())
    }

    /// Waits briefly until the pod is gone. What remains is left to the cluster.
    pub(super) async fn remove(&mut self) {
        let Some(job) = self.job.take() else { return };
        let (jobs, deployments, pods) = (self.jobs(), self.deployments(), self.pods());
        let services = self.services();
        let sets = Api::<ReplicaSet>::namespaced(self.client.clone(), NAMESPACE);
        let remove = async {
            api::is_found(jobs.delete(&job, &DeleteParams::background()).await)?;
            // The garbage collector may be what the change has broken.
            let at_once = DeleteParams::background();
            api::is_found(deployments.delete(&job, &at_once).await)?;
            api::is_found(services.delete(&job, &at_once).await)?;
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

    fn services(&self) -> Api<Service> {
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

fn service(name: &str, uid: &str) -> Value {
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid});
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": NAMESPACE, "ownerReferences": [owner]},
        "spec": {
            "type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"batch.kubernetes.io/job-name": name},
            "ports": [{"port": application::PORT}],
        },
    })
}

fn entrance_of(service: &Service) -> Option<(IpAddr, u16)> {
    let spec = service.spec.as_ref()?;
    let node_port = spec.ports.as_ref()?.first()?.node_port?;
    Some((
        spec.cluster_ip.as_ref()?.parse().ok()?,
        u16::try_from(node_port).ok()?,
    ))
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
        "automountServiceAccountToken": true, "enableServiceLinks": false,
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
/// pod has gone as far as it can. That suffices only in a cluster whose applications all come from registries.
fn awaits_forced_pull(pod: &Pod) -> bool {
    let (spec, status) = (json!(pod.spec), json!(pod.status));
    let reason = status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str();
    spec["containers"][0]["imagePullPolicy"] == "Always"
        && matches!(reason, Some("ErrImagePull" | "ImagePullBackOff"))
        && workloads::has_condition(pod, "PodReadyToStartContainers")
}

/// Whether a successor of this pod would fail to pull its image. A pulled image has its registry's digest.
fn runs_imported_image(pod: &Pod) -> bool {
    let (spec, status) = (json!(pod.spec), json!(pod.status));
    let is_imported = |container: &Value| {
        let mut states = status["containerStatuses"].as_array().into_iter().flatten();
        let state = states.find(|state| state["name"] == container["name"]);
        let id = state
            .and_then(|state| state["imageID"].as_str())
            .unwrap_or_default();
        let lacks_digest = !id.is_empty() && (!id.contains('@') || id.contains("import-"));
        container["imagePullPolicy"] == "Never" || (container["imagePullPolicy"] != "Always" && lacks_digest)
    };
    // Admission does not apply to static pods.
    pod.namespace().as_deref() != Some(NAMESPACE)
        && !pod.annotations().contains_key("kubernetes.io/config.mirror")
        && spec["containers"]
            .as_array()
            .into_iter()
            .flatten()
            .any(is_imported)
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
    fn forced_pull_is_a_fault_beside_an_imported_image() {
        for (policy, id, expected) in [
            ("IfNotPresent", "sha256:00", true),
            (
                "IfNotPresent",
                "docker.io/library/import-2027-01-01@sha256:00",
                true,
            ),
            ("Never", "registry.example/web@sha256:00", true),
            ("IfNotPresent", "registry.example/web@sha256:00", false),
            ("Always", "sha256:00", false),
        ] {
            let pod = json!({
                "metadata": {"namespace": "default"},
                "spec": {"containers": [{"name": "web", "imagePullPolicy": policy}]},
                "status": {"containerStatuses": [{"name": "web", "imageID": id}]},
            });
            assert_eq!(
                runs_imported_image(&serde_json::from_value(pod).unwrap()),
                expected,
                "{policy} {id}"
            );
        }
    }

    #[test]
    fn service_ends_with_the_job_and_has_a_node_port() {
        let mut wanted = service("trial", "1");
        assert_eq!(wanted["metadata"]["ownerReferences"][0]["uid"], "1");
        wanted["spec"]["clusterIP"] = json!("192.0.2.7");
        wanted["spec"]["ports"][0]["nodePort"] = json!(31000);
        let entrance = entrance_of(&serde_json::from_value(wanted).unwrap());
        assert_eq!(entrance, Some((IpAddr::from([192, 0, 2, 7]), 31000)));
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
