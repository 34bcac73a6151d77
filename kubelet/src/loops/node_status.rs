//! Registers the node and posts its status on every change and at `nodeStatusReportFrequency`.
//!
//! CRI has no readiness event, so a runtime that is not ready is polled quickly for the first minute.

use super::with_deadline;
use crate::resources::cri::Cri;
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::runtime_events;
use crate::resources::volumes::csi::Csi;
use crate::resources::volumes::iscsi::Iscsi;
use crate::rules::eviction::pressure::Conditions;
use crate::rules::node::conditions::Health;
use crate::rules::node::posted::{self, Posted};
use crate::rules::node::{object, pod_range};
use crate::system::machine;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_base::error::chain;
use keelson_client::Informer;
use keelson_client::Recorder;
use keelson_client::{Event, EventType};
use keelson_proto::cri::v1::StatusResponse;
use kube::api::{Api, Patch, PatchParams, PostParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::watch;

/// The interval and duration of fast polling while the runtime is not ready.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(150);
const FAST_POLL_DURATION: Duration = Duration::from_secs(60);

/// A runtime that takes longer to report its status counts as down.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(30);
/// A runtime that has not listed its containers for this long may hide their exits.
const LISTING_AGE_MAX: Duration = Duration::from_secs(180);

/// Pauses after a failed write.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(7);

/// The sources of the node's status.
pub(crate) struct Inputs {
    pub client: kube::Client,
    pub cri: Cri,
    pub node: Informer<Node>,
    pub recorder: Recorder,
    pub devices: Arc<DevicePlugins>,
    pub pressure: watch::Sender<Conditions>,
    pub shutting_down: watch::Sender<bool>,
    pub csi: Arc<Csi>,
    pub iscsi: Iscsi,
    pub external_cloud: bool,
    /// When the runtime last listed its containers.
    pub listed_at: Option<Arc<Mutex<Instant>>>,
    /// The node's primary address, unless a cloud owns the addresses.
    pub address: Option<IpAddr>,
}

/// How the status is kept.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// `nodeStatusUpdateFrequency`.
    pub look_every: Duration,
    /// `nodeStatusReportFrequency`.
    pub report_every: Duration,
}

/// Creates the node, or brings the labels of an existing one up to date. Tries until it works.
pub async fn register(client: &kube::Client, facts: &object::Facts) {
    let api: Api<Node> = Api::all(client.clone());
    let mut pause = RETRY_MIN;
    while let Err(error) = try_register(&api, facts).await {
        tracing::warn!(error = %chain(&error), "failed to register the node; retrying");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

async fn try_register(api: &Api<Node>, facts: &object::Facts) -> kube::Result<()> {
    let has_code = |error: &kube::Error, codes: [u16; 2]| match error {
        kube::Error::Api(status) => codes.contains(&status.code),
        _ => false,
    };
    let node = object::initial(facts);
    match with_deadline(api.create(&PostParams::default(), &node)).await {
        Ok(_) => {
            tracing::info!(node = %facts.name, "node registered");
            return Ok(());
        }
        // The Node may exist although this kubelet may not create it.
        Err(error) if has_code(&error, [403, 409]) => {
            with_deadline(api.get_opt(&facts.name)).await?.ok_or(error)?
        }
        Err(error) => return Err(error),
    };
    let labels = object::registration_patch(facts);
    match with_deadline(api.patch(&facts.name, &PatchParams::default(), &Patch::Strategic(labels))).await {
        Ok(_) => tracing::info!(node = %facts.name, "node is already registered"),
        // A refused label must not stop the heartbeats of a node that runs pods.
        Err(error) if has_code(&error, [403, 422]) => {
            tracing::warn!(error = %chain(&error), "cannot update the labels of the registered node");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Keeps the node's status up to date.
pub(crate) async fn keep(inputs: Inputs, facts: object::Facts, schedule: Schedule) {
    let api: Api<Node> = Api::all(inputs.client.clone());
    let outdated = Arc::new(Notify::new());
    let notifier = outdated.clone();
    inputs.node.on(move |event| {
        let extended = |node: &Node| {
            node.status
                .as_ref()
                .map(|status| object::extended(&status.capacity))
        };
        let resized = matches!(event, Event::Modified { old, new } if extended(old) != extended(new));
        if resized || posted::is_given_up(event.object()) {
            notifier.notify_one();
        }
    });
    let mut pressure = inputs.pressure.subscribe();
    let mut in_use = inputs.csi.held.in_use();
    let mut iscsi = inputs.iscsi.subscribe();
    let mut shutting_down = inputs.shutting_down.subscribe();
    let mut devices = inputs.devices.subscribe();
    let mut last: Option<Posted> = None;
    let mut cidr = facts.pod_cidr.clone();
    let mut not_ready_since: Option<Instant> = None;
    let mut pause = RETRY_MIN;
    loop {
        match update(&inputs, &api, &facts, &mut last, &schedule, &mut cidr).await {
            Ok(not_ready) if not_ready.is_empty() => {
                not_ready_since = None;
                pause = RETRY_MIN;
                tokio::select! {
                    () = tokio::time::sleep(schedule.look_every) => {}
                    () = outdated.notified() => {}
                    // The senders live in `inputs`.
                    _ = pressure.changed() => {}
                    _ = in_use.changed() => {}
                    _ = iscsi.changed() => {}
                    _ = shutting_down.changed() => {}
                    _ = devices.changed() => {}
                }
            }
            Ok(not_ready) => {
                pause = RETRY_MIN;
                let since = *not_ready_since.get_or_insert_with(Instant::now);
                runtime_changed(
                    &inputs,
                    &facts.name,
                    &not_ready,
                    &cidr,
                    since,
                    schedule.look_every,
                )
                .await;
            }
            Err(error) => {
                tracing::warn!(error = %chain(&error), "failed to update the node status; retrying");
                last = None;
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }
}

/// Returns when the runtime gives other reasons than `not_ready`, when the node has another pod CIDR than `cidr`, or
/// when it is time to look at everything again.
async fn runtime_changed(
    inputs: &Inputs,
    name: &str,
    not_ready: &[String],
    cidr: &str,
    since: Instant,
    look_every: Duration,
) {
    let began = Instant::now();
    while began.elapsed() < look_every {
        tokio::time::sleep(poll_interval(since.elapsed(), look_every)).await;
        let assigned = pod_cidr(inputs, name).is_some_and(|assigned| assigned != cidr);
        if assigned || observe(inputs).await.not_ready != not_ready {
            return;
        }
    }
}

/// How soon to ask a runtime again that has not been ready for `not_ready_for`. Pure.
fn poll_interval(not_ready_for: Duration, look_every: Duration) -> Duration {
    if not_ready_for < FAST_POLL_DURATION {
        FAST_POLL_INTERVAL.min(look_every)
    } else {
        look_every
    }
}

/// The node's pod ranges as the runtime takes them, separated by commas.
fn pod_cidr(inputs: &Inputs, name: &str) -> Option<String> {
    let node = inputs.node.get("", name)?;
    Some(pod_range::ranges(&node).join(",")).filter(|ranges| !ranges.is_empty())
}

/// Computes the status and posts it if needed. Returns the reasons why the node is not ready.
async fn update(
    inputs: &Inputs,
    api: &Api<Node>,
    facts: &object::Facts,
    last: &mut Option<Posted>,
    schedule: &Schedule,
    cidr: &mut String,
) -> Result<Vec<String>, kube::Error> {
    let old = match last {
        Some(posted) => posted.basis(inputs.node.get("", &facts.name).as_deref()),
        None => {
            let node = with_deadline(api.get(&facts.name)).await?;
            node.status.unwrap_or_default()
        }
    };
    if let Some(assigned) = pod_cidr(inputs, &facts.name)
        && assigned != *cidr
        && inputs.cri.update_runtime_config(&assigned).await.is_ok()
    {
        *cidr = assigned;
    }
    let health = observe(inputs).await;
    let images = in_time(inputs.cri.list_images()).await.unwrap_or_default();
    let (mut status, events) = object::status(
        &old,
        facts,
        &health,
        &images,
        &inputs.cri.features(),
        Timestamp::now(),
    );
    let stored = inputs
        .node
        .get("", &facts.name)
        .and_then(|n| n.status.clone())
        .unwrap_or_else(|| old.clone());
    status
        .allocatable
        .get_or_insert_default()
        .extend(object::extended(&stored.capacity));
    for (name, (total, healthy)) in inputs.devices.counts() {
        status
            .capacity
            .get_or_insert_default()
            .insert(name.clone(), Quantity(total.to_string()));
        status
            .allocatable
            .get_or_insert_default()
            .insert(name, Quantity(healthy.to_string()));
    }
    let mut in_use = inputs.csi.held.in_use().borrow().clone();
    in_use.extend(inputs.iscsi.in_use());
    status.volumes_in_use = (!in_use.is_empty()).then_some(in_use);
    let due = last
        .as_ref()
        .is_none_or(|posted| posted.age() >= schedule.report_every || posted.is_lost(&stored));
    if due || object::differs(&old, &status) {
        let mut body = render_patch(&status, &stored, inputs.external_cloud);
        // 1.36's types lack this field.
        body["status"]["nodeInfo"]["runningInUserNamespace"] = machine::is_in_user_namespace().into();
        let (params, patch) = (PatchParams::default(), Patch::Strategic(body));
        let answer = with_deadline(api.patch_status(&facts.name, &params, &patch)).await?;
        *last = Some(Posted::new(status, &answer));
        record_events(inputs, facts, &old, &answer, &events);
    }
    restore_labels(inputs, api, facts).await;
    Ok(health.not_ready)
}

/// Records what a status that was just posted has changed.
fn record_events(inputs: &Inputs, facts: &object::Facts, old: &NodeStatus, node: &Node, reasons: &[&str]) {
    let (name, boot_id) = (&facts.name, &facts.machine.boot_id);
    let record = |type_, reason: &str, message: String| {
        inputs
            .recorder
            .event_on(object::event_subject(name, Some(node)), type_, reason, message);
    };
    let earlier_boot = old.node_info.as_ref().map(|info| &info.boot_id);
    if earlier_boot.is_some_and(|earlier| !earlier.is_empty() && earlier != boot_id) {
        record(
            EventType::Warning,
            "Rebooted",
            format!("Node {name} has been rebooted, boot id: {boot_id}"),
        );
    }
    for reason in reasons {
        record(
            EventType::Normal,
            reason,
            format!("Node {name} status is now: {reason}"),
        );
    }
}

/// Admission and the scheduler rely on these labels. They have their own write, so that a refusal does not stop the status.
async fn restore_labels(inputs: &Inputs, api: &Api<Node>, facts: &object::Facts) {
    let node = inputs.node.get("", &facts.name);
    let labels = node.map(|node| object::missing_platform_labels(&node, facts));
    let Some(labels) = labels.filter(|labels| !labels.is_empty()) else {
        return;
    };
    let patch = Patch::Strategic(json!({"metadata": {"labels": labels}}));
    if let Err(error) = with_deadline(api.patch(&facts.name, &PatchParams::default(), &patch)).await {
        tracing::warn!(error = %chain(&error), "cannot restore the node's platform labels");
    }
}

/// The patch of the status fields that the kubelet owns.
fn render_patch(status: &NodeStatus, stored: &NodeStatus, external_cloud: bool) -> Value {
    let mut fields = json!({
        "capacity": status.capacity, "allocatable": status.allocatable,
        "conditions": own_conditions(status), "daemonEndpoints": status.daemon_endpoints,
        "nodeInfo": status.node_info, "images": status.images, "runtimeHandlers": status.runtime_handlers,
        "features": status.features, "declaredFeatures": status.declared_features,
        "volumesInUse": status.volumes_in_use,
    });
    for (name, _) in stored.allocatable.iter().flatten() {
        if fields["allocatable"].get(name).is_none() {
            fields["allocatable"][name] = Value::Null;
        }
    }
    // The kernel may have booted without a size of huge pages that it had before.
    for (name, _) in stored.capacity.iter().flatten() {
        if name.starts_with("hugepages-") && fields["capacity"].get(name).is_none() {
            fields["capacity"][name] = Value::Null;
        }
    }
    // A cloud controller manager owns the addresses once there are any.
    if !external_cloud || stored.addresses.as_ref().is_none_or(Vec::is_empty) {
        // The merge key `type` is not unique: a dual-stack node has two InternalIPs.
        let addresses = status.addresses.iter().flatten().map(|address| json!(address));
        fields["addresses"] = addresses.chain([json!({"$patch": "replace"})]).collect();
    }
    json!({"status": fields})
}

fn own_conditions(status: &NodeStatus) -> Vec<&k8s_openapi::api::core::v1::NodeCondition> {
    let own = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];
    status
        .conditions
        .iter()
        .flatten()
        .filter(|c| own.contains(&c.type_.as_str()))
        .collect()
}

/// Bounds a runtime call, so that a hung runtime is reported long before `runtimeRequestTimeout`.
async fn in_time<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, tonic::Status> {
    let timed_out = |_| tonic::Status::deadline_exceeded("the status request timed out");
    tokio::time::timeout(RUNTIME_TIMEOUT, call)
        .await
        .map_err(timed_out)?
}

async fn observe(inputs: &Inputs) -> Health {
    let pressure = *inputs.pressure.borrow();
    let mut not_ready = runtime_problems(&in_time(inputs.cri.status()).await);
    if let Some(listed_at) = inputs.listed_at.as_ref().filter(|_| not_ready.is_empty()) {
        let age = listed_at.lock().elapsed();
        not_ready.extend(listing_problem(age, runtime_events::list(&inputs.cri)).await);
    }
    not_ready.extend(inputs.address.and_then(address_problem));
    if *inputs.shutting_down.borrow() {
        not_ready.push("node is shutting down".into());
    }
    Health {
        memory_pressure: pressure.memory,
        disk_pressure: pressure.disk,
        pid_pressure: pressure.pids,
        not_ready,
    }
}

/// `list` confirms the problem, because the kubelet itself may have been stopped meanwhile.
async fn listing_problem<T>(
    age: Duration,
    list: impl Future<Output = Result<T, tonic::Status>>,
) -> Option<String> {
    if age < LISTING_AGE_MAX {
        return None;
    }
    let why = crate::resources::cri::describe(&in_time(list).await.err()?);
    Some(format!(
        "PLEG is not healthy: the container runtime does not list its containers: {why}"
    ))
}

/// Pods and the API server cannot reach a node that has lost its address.
fn address_problem(address: IpAddr) -> Option<String> {
    (!keelson_base::host::has_address(address)).then(|| {
        format!(
            "no interface has the node's address {address}; if it has changed, run `kubeadm repair address`"
        )
    })
}

/// Why a runtime that answers so keeps the node from being ready. Pure.
fn runtime_problems(answer: &Result<StatusResponse, tonic::Status>) -> Vec<String> {
    let conditions = match answer {
        Err(status) => {
            let why = crate::resources::cri::describe(status);
            return vec![format!("container runtime is down: {why}")];
        }
        Ok(answer) => answer.status.iter().flat_map(|status| &status.conditions),
    };
    let kinds = [
        ("RuntimeReady", "container runtime not ready"),
        ("NetworkReady", "container runtime network not ready"),
    ];
    let problem = |(type_, what): (&str, &str)| match conditions.clone().find(|c| c.r#type == type_) {
        Some(c) if c.status => None,
        Some(c) => Some(format!(
            "{what}: {type_}=false reason:{} message:{}",
            c.reason, c.message
        )),
        None => Some(format!("{what}: {type_} is missing")),
    };
    kinds.into_iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_proto::cri::v1::{RuntimeCondition, RuntimeStatus};

    fn answer(conditions: &[(&str, bool)]) -> Result<StatusResponse, tonic::Status> {
        let condition = |(type_, status): &(&str, bool)| RuntimeCondition {
            r#type: (*type_).into(),
            status: *status,
            reason: "NetworkPluginNotReady".into(),
            message: "cni plugin not initialized".into(),
        };
        Ok(StatusResponse {
            status: Some(RuntimeStatus {
                conditions: conditions.iter().map(condition).collect(),
            }),
            ..StatusResponse::default()
        })
    }

    #[test]
    fn a_runtime_keeps_the_node_from_being_ready() {
        let network = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady \
                       message:cni plugin not initialized";
        let ready = answer(&[("RuntimeReady", true), ("NetworkReady", true)]);
        assert!(runtime_problems(&ready).is_empty());
        let without = answer(&[("RuntimeReady", true), ("NetworkReady", false)]);
        assert_eq!(runtime_problems(&without), [network]);
        let silent = runtime_problems(&answer(&[("NetworkReady", true)]));
        assert_eq!(silent, ["container runtime not ready: RuntimeReady is missing"]);
        let down = runtime_problems(&Err(tonic::Status::unavailable("gone")));
        assert!(down[0].starts_with("container runtime is down"), "{down:?}");
    }

    #[test]
    fn a_runtime_is_looked_at_closely_for_a_minute() {
        let every = Duration::from_secs(10);
        for (seconds, expected) in [(0, FAST_POLL_INTERVAL), (59, FAST_POLL_INTERVAL), (60, every)] {
            assert_eq!(
                poll_interval(Duration::from_secs(seconds), every),
                expected,
                "{seconds}"
            );
        }
    }

    #[test]
    fn patch_replaces_addresses_unless_a_cloud_owns_them() {
        let addresses = ["192.0.2.1", "2001:db8::1"].map(|ip| json!({"type": "InternalIP", "address": ip}));
        let status: NodeStatus = serde_json::from_value(json!({"addresses": addresses})).unwrap();
        let sent = |stored: &NodeStatus, cloud| {
            render_patch(&status, stored, cloud)["status"]
                .get("addresses")
                .cloned()
        };
        assert_eq!(
            sent(&status, false),
            Some(json!([addresses[0], addresses[1], {"$patch": "replace"}]))
        );
        assert_eq!(sent(&status, true), None);
        assert!(sent(&NodeStatus::default(), true).is_some());
    }

    #[test]
    fn reports_an_address_that_no_interface_has() {
        let problem = address_problem([203, 0, 113, 254].into()).unwrap();
        assert!(
            problem.starts_with("no interface has the node's address 203.0.113.254"),
            "{problem}"
        );
        for own in machine::default_address(false)
            .into_iter()
            .chain([[127, 0, 0, 2].into()])
        {
            assert_eq!(address_problem(own), None);
        }
    }

    #[test]
    fn patch_removes_huge_page_sizes_that_the_machine_lacks() {
        let stored = json!({"capacity": {"hugepages-1Gi": "1Gi", "example.com/a": "1"}});
        let stored = serde_json::from_value(stored).unwrap();
        let patch = render_patch(&NodeStatus::default(), &stored, false);
        assert_eq!(patch["status"]["capacity"], json!({"hugepages-1Gi": null}));
    }

    #[tokio::test]
    async fn existing_node_counts_as_registered_although_writes_are_forbidden() {
        let server = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let (code, answer) = match *request.method() {
                http::Method::GET => (200, json!({"metadata": {"name": "n1"}})),
                _ => (403, json!({"status": "Failure", "code": 403})),
            };
            let body = kube::client::Body::from(answer.to_string().into_bytes());
            http::Response::builder().status(code).body(body)
        });
        let facts = object::Facts {
            name: "n1".into(),
            ..Default::default()
        };
        let client = kube::Client::new(server, "default");
        let registered = tokio::time::timeout(Duration::from_secs(30), register(&client, &facts));
        assert!(registered.await.is_ok());
    }

    #[tokio::test]
    async fn runtime_that_cannot_list_for_long_is_a_problem() {
        let refused = || async { Err::<(), _>(tonic::Status::internal("broken")) };
        assert_eq!(listing_problem(LISTING_AGE_MAX / 2, refused()).await, None);
        assert_eq!(listing_problem(LISTING_AGE_MAX, async { Ok(()) }).await, None);
        assert!(
            listing_problem(LISTING_AGE_MAX, refused())
                .await
                .unwrap()
                .contains("broken")
        );
    }
}
