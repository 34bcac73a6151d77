//! A container runtime without processes. Its containers run until they are stopped or told to exit.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use keelson_proto::cri::v1::{self as cri, ContainerState, PodSandboxState};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tonic::Status;

use super::exclusive::Holder;
use super::grpc::{Answer, Call, encode};
use crate::journal::{Shared, digest};
use crate::life::{self, Behaviour};

/// 2020-01-01, the time of each log's first record.
const LOG_START_S: i64 = 1_577_836_800;

const EXITS_QUEUED_MAX: usize = 4096;

pub struct Scripted {
    journal: Shared,
    state: Mutex<State>,
    exits: broadcast::Sender<Bytes>,
}

#[derive(Default)]
struct State {
    sandboxes: BTreeMap<String, cri::PodSandboxStatus>,
    containers: BTreeMap<String, Container>,
    pulled: BTreeSet<String>,
    /// Answers by method and request, until the next change. Upstream lists everything once a second.
    listings: HashMap<(String, Bytes), Answer>,
    /// Of the invariant in `exclusive`.
    violations: Vec<String>,
}

struct Container {
    sandbox: String,
    status: cri::ContainerStatus,
    behaviour: Behaviour,
    holder: Holder,
}

fn now() -> i64 {
    jiff::Timestamp::now().as_nanosecond() as i64
}

fn not_found() -> Status {
    Status::not_found("not found")
}

fn has_labels(labels: &HashMap<String, String>, selector: &HashMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

impl Scripted {
    pub fn new(journal: Shared) -> Self {
        Self {
            journal,
            state: Mutex::default(),
            exits: broadcast::Sender::new(EXITS_QUEUED_MAX),
        }
    }

    /// Ends a container or a sandbox. Returns false if it is unknown or has not started.
    pub fn exit(&self, id: &str, code: i32) -> bool {
        let mut state = self.state.lock();
        state.listings.clear();
        let sandbox = if let Some(sandbox) = state.sandboxes.get_mut(id) {
            sandbox.set_state(PodSandboxState::SandboxNotready);
            id.to_owned()
        } else if let Some(container) = state
            .containers
            .get_mut(id)
            .filter(|it| it.status.started_at != 0)
        {
            container.exit(code);
            container.sandbox.clone()
        } else {
            return false;
        };
        let event = cri::ContainerEventResponse {
            container_id: id.to_owned(),
            container_event_type: cri::ContainerEventType::ContainerStoppedEvent.into(),
            pod_sandbox_status: state.sandboxes.get(&sandbox).cloned(),
            ..Default::default()
        };
        // Upstream's kubelet does not subscribe.
        let _ = self.exits.send(prost::Message::encode_to_vec(&event).into());
        true
    }

    /// Fails if a container has started with something that another pod still had.
    pub fn check_exclusive(&self) -> anyhow::Result<()> {
        let violations = self.state.lock().violations.join("\n");
        anyhow::ensure!(violations.is_empty(), "{violations}");
        Ok(())
    }

    /// The id and the holdings of a running container whose pod has this label.
    pub fn running(&self, key: &str, value: &str) -> Option<(String, Holder)> {
        let state = self.state.lock();
        let found = state.containers.values().find(|it| {
            let label = state
                .sandboxes
                .get(&it.sandbox)
                .and_then(|sandbox| sandbox.labels.get(key));
            it.is_running() && label.is_some_and(|label| label == value)
        });
        found.map(|it| (it.status.id.clone(), it.holder.clone()))
    }

    pub fn containers(&self) -> Vec<cri::Container> {
        self.state.lock().list_containers(Default::default()).containers
    }

    /// The messages of `GetContainerEvents`.
    pub fn events(&self) -> impl futures::Stream<Item = Bytes> + use<> {
        futures::stream::unfold(self.exits.subscribe(), |mut exits| async move {
            Some((exits.recv().await.ok()?, exits))
        })
    }

    pub async fn answer(&self, call: &Call) -> Answer {
        match call.method() {
            "StopContainer" => self.stop_container(call.decode()?).await,
            "CreateContainer" => self.create_container(call.decode()?),
            "Version" => encode(cri::VersionResponse {
                version: "0.1.0".into(),
                runtime_name: "scripted".into(),
                runtime_version: "1.0.0".into(),
                runtime_api_version: "v1".into(),
            }),
            "Status" => encode(status()),
            "RuntimeConfig" => encode(cri::RuntimeConfigResponse {
                linux: Some(cri::LinuxRuntimeConfiguration {
                    cgroup_driver: cri::CgroupDriver::Cgroupfs.into(),
                }),
            }),
            "ImageFsInfo" => encode(image_filesystem(crate::host::KUBELET_ROOT)),
            "UpdateRuntimeConfig"
            | "UpdatePodSandboxResources"
            | "ListImages"
            | "ListPodSandboxStats"
            | "ReopenContainerLog"
            | "RemoveImage" => encode(()),
            "ListPodSandbox" | "ListContainers" => {
                let (mut state, key) = (self.state.lock(), (call.path.clone(), call.message.clone()));
                let answer = state.listings.remove(&key).unwrap_or_else(|| state.answer(call));
                state.listings.insert(key, answer.clone());
                answer
            }
            method => {
                let mut state = self.state.lock();
                if !method.ends_with("Status") {
                    state.listings.clear();
                }
                state.answer(call)
            }
        }
    }

    async fn stop_container(&self, request: cri::StopContainerRequest) -> Answer {
        let code = self
            .state
            .lock()
            .container(&request.container_id)?
            .behaviour
            .on_term;
        let is_killed = code == 137 || request.timeout == 0;
        // Long enough to show which stops wait for others.
        let delay_ms = if is_killed { request.timeout * 1000 } else { 100 };
        tokio::time::sleep(Duration::from_millis(delay_ms.unsigned_abs())).await;
        self.exit(&request.container_id, if is_killed { 137 } else { code });
        encode(())
    }

    fn create_container(&self, request: cri::CreateContainerRequest) -> Answer {
        let (config, sandbox) = (
            request.config.unwrap_or_default(),
            request.sandbox_config.unwrap_or_default(),
        );
        let holder = Holder::of(&config, &sandbox);
        let metadata = config.metadata.unwrap_or_default();
        let number = life::number_in(&sandbox.metadata.unwrap_or_default().namespace);
        let behaviour = number.map(|number| self.journal.lock().entry(number).life.behaviour(&metadata.name));
        let id = digest(&format!("{} {metadata:?} {}", request.pod_sandbox_id, now()));
        let linux = config.linux.unwrap_or_default();
        let security = linux.security_context.unwrap_or_default();
        let mut state = self.state.lock();
        let image = state
            .image(&config.image.unwrap_or_default().image)
            .ok_or_else(not_found)?;
        let status = cri::ContainerStatus {
            id: id.clone(),
            metadata: Some(metadata),
            created_at: now(),
            image: image.spec,
            image_ref: image.repo_digests.concat(),
            image_id: image.id,
            labels: config.labels,
            annotations: config.annotations,
            mounts: config.mounts,
            log_path: format!("{}/{}", sandbox.log_directory, config.log_path),
            resources: Some(cri::ContainerResources {
                linux: linux.resources,
                windows: None,
            }),
            user: Some(cri::ContainerUser {
                linux: Some(cri::LinuxContainerUser {
                    uid: security.run_as_user.unwrap_or_default().value,
                    gid: security.run_as_group.unwrap_or_default().value,
                    supplemental_groups: security.supplemental_groups,
                }),
            }),
            stop_signal: config.stop_signal,
            ..Default::default()
        };
        let container = Container {
            sandbox: request.pod_sandbox_id,
            status,
            behaviour: behaviour.unwrap_or_default(),
            holder,
        };
        state.listings.clear();
        state.containers.insert(id.clone(), container);
        encode(id)
    }
}

impl State {
    fn container(&mut self, id: &str) -> Result<&mut Container, Status> {
        self.containers.get_mut(id).ok_or_else(not_found)
    }

    fn start_container(&mut self, id: &str) -> Answer {
        let new = self.container(id)?.holder.clone();
        for old in self.containers.values().filter(|it| it.is_running()) {
            self.violations.extend(new.violations(&old.holder));
        }
        self.container(id)?.start()?;
        encode(())
    }

    /// A message whose only field is a string has the encoding of that string.
    fn answer(&mut self, call: &Call) -> Answer {
        match call.method() {
            "RunPodSandbox" => encode(self.run_sandbox(call.decode()?)),
            "StopPodSandbox" | "RemovePodSandbox" => {
                let id: String = call.decode()?;
                let own = self.containers.values_mut().filter(|it| it.sandbox == id);
                own.for_each(|container| container.exit(137));
                if let Some(sandbox) = self.sandboxes.get_mut(&id) {
                    sandbox.set_state(PodSandboxState::SandboxNotready);
                    sandbox.network = Some(Default::default());
                }
                if call.method() == "RemovePodSandbox" {
                    self.sandboxes.remove(&id);
                    self.containers.retain(|_, container| container.sandbox != id);
                }
                encode(())
            }
            "PodSandboxStatus" => encode(cri::PodSandboxStatusResponse {
                status: Some(
                    self.sandboxes
                        .get(&call.decode::<String>()?)
                        .ok_or_else(not_found)?
                        .clone(),
                ),
                ..Default::default()
            }),
            "ListPodSandbox" => encode(self.list_sandboxes(call.decode()?)),
            "ListContainers" => encode(self.list_containers(call.decode()?)),
            "ListContainerStats" => encode(cri::ListContainerStatsResponse {
                stats: self.containers.values().filter_map(Container::stats).collect(),
            }),
            "ContainerStats" => encode(cri::ContainerStatsResponse {
                stats: Some(Default::default()),
            }),
            "StartContainer" => self.start_container(&call.decode::<String>()?),
            "RemoveContainer" => {
                self.containers.remove(&call.decode::<String>()?);
                encode(())
            }
            "ContainerStatus" => encode(cri::ContainerStatusResponse {
                status: Some(self.container(&call.decode::<String>()?)?.status.clone()),
                ..Default::default()
            }),
            "UpdateContainerResources" => {
                let request: cri::UpdateContainerResourcesRequest = call.decode()?;
                let status = &mut self.container(&request.container_id)?.status;
                status.resources.get_or_insert_default().linux = request.linux;
                encode(())
            }
            "ImageStatus" => encode(cri::ImageStatusResponse {
                image: self.image(
                    &call
                        .decode::<cri::ImageStatusRequest>()?
                        .image
                        .unwrap_or_default()
                        .image,
                ),
                ..Default::default()
            }),
            "PullImage" => {
                let name = call
                    .decode::<cri::PullImageRequest>()?
                    .image
                    .unwrap_or_default()
                    .image;
                self.pulled.insert(tagged(&name));
                encode(self.image(&name).ok_or_else(not_found)?.id)
            }
            _ => Err(Status::unimplemented("not scripted")),
        }
    }

    /// By name or id. The images of `keelson.local` are preloaded.
    fn image(&self, reference: &str) -> Option<cri::Image> {
        let preloaded =
            ["web:1", "web:2", "named:1", "numeric:1"].map(|name| format!("keelson.local/{name}"));
        let id = |name: &str| format!("sha256:{}", digest(name));
        let is_id = reference.starts_with("sha256:");
        let wanted = tagged(reference);
        let name = (preloaded.iter().chain(&self.pulled))
            .find(|name| **name == wanted || (is_id && id(name) == reference))?;
        Some(cri::Image {
            id: id(name),
            repo_tags: vec![name.clone()],
            repo_digests: vec![format!("{}@{}", name.split(':').next()?, id(name))],
            size: 1000,
            uid: name
                .contains("numeric")
                .then_some(cri::Int64Value { value: 1234 }),
            username: if name.contains("named") { "nobody" } else { "" }.into(),
            spec: Some(cri::ImageSpec {
                image: name.clone(),
                ..Default::default()
            }),
            pinned: false,
        })
    }

    fn run_sandbox(&mut self, request: cri::RunPodSandboxRequest) -> String {
        let config = request.config.unwrap_or_default();
        let metadata = config.metadata.unwrap_or_default();
        let id = digest(&format!("{metadata:?} {}", now()));
        let options = config
            .linux
            .and_then(|linux| linux.security_context?.namespace_options);
        let on_host = options
            .as_ref()
            .is_some_and(|it| it.network() == cri::NamespaceMode::Node);
        let number = life::number_in(&metadata.namespace).unwrap_or(65000);
        let status = cri::PodSandboxStatus {
            id: id.clone(),
            state: PodSandboxState::SandboxReady.into(),
            created_at: now(),
            network: Some(cri::PodSandboxNetworkStatus {
                ip: if on_host {
                    String::new()
                } else {
                    life::address(number, metadata.attempt)
                },
                additional_ips: Vec::new(),
            }),
            metadata: Some(metadata),
            linux: Some(cri::LinuxPodSandboxStatus {
                namespaces: Some(cri::Namespace { options }),
            }),
            labels: config.labels,
            annotations: config.annotations,
            runtime_handler: request.runtime_handler,
        };
        self.sandboxes.insert(id.clone(), status);
        id
    }

    fn list_sandboxes(&self, request: cri::ListPodSandboxRequest) -> cri::ListPodSandboxResponse {
        let filter = request.filter.unwrap_or_default();
        let matching = self.sandboxes.values().filter(|it| {
            it.id.starts_with(&filter.id)
                && filter.state.is_none_or(|wanted| wanted.state == it.state)
                && has_labels(&it.labels, &filter.label_selector)
        });
        let item = |it: &cri::PodSandboxStatus| cri::PodSandbox {
            id: it.id.clone(),
            metadata: it.metadata.clone(),
            state: it.state,
            created_at: it.created_at,
            labels: it.labels.clone(),
            annotations: it.annotations.clone(),
            runtime_handler: it.runtime_handler.clone(),
        };
        cri::ListPodSandboxResponse {
            items: matching.map(item).collect(),
        }
    }

    fn list_containers(&self, request: cri::ListContainersRequest) -> cri::ListContainersResponse {
        let filter = request.filter.unwrap_or_default();
        let matching = self.containers.values().filter(|it| {
            it.status.id.starts_with(&filter.id)
                && it.sandbox.starts_with(&filter.pod_sandbox_id)
                && filter.state.is_none_or(|wanted| wanted.state == it.status.state)
                && has_labels(&it.status.labels, &filter.label_selector)
        });
        let item = |Container { sandbox, status, .. }: &Container| cri::Container {
            id: status.id.clone(),
            pod_sandbox_id: sandbox.clone(),
            metadata: status.metadata.clone(),
            image: status.image.clone(),
            image_ref: status.image_ref.clone(),
            state: status.state,
            created_at: status.created_at,
            labels: status.labels.clone(),
            annotations: status.annotations.clone(),
            image_id: status.image_id.clone(),
        };
        cri::ListContainersResponse {
            containers: matching.map(item).collect(),
        }
    }
}

impl Container {
    fn is_running(&self) -> bool {
        self.status.state() == ContainerState::ContainerRunning
    }

    fn start(&mut self) -> std::io::Result<()> {
        let attempt = self.status.metadata.as_ref().map_or(0, |it| it.attempt);
        let first = format!("stdout F attempt {attempt}\n");
        let mut log = String::new();
        for (index, record) in (0..).zip([&first].into_iter().chain(&self.behaviour.log)) {
            let time =
                jiff::Timestamp::new(LOG_START_S + index, index as i32 * 1_500_000).unwrap_or_default();
            log += &format!("{time} {}", life::padded(record));
        }
        let path = Path::new(&self.status.log_path);
        std::fs::create_dir_all(path.parent().unwrap_or(path))?;
        std::fs::write(path, log)?;
        self.status.set_state(ContainerState::ContainerRunning);
        self.status.started_at = now();
        Ok(())
    }

    fn stats(&self) -> Option<cri::ContainerStats> {
        let (status, amount) = (&self.status, Some(cri::UInt64Value { value: 1000 }));
        (status.state() == ContainerState::ContainerRunning).then(|| cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes {
                id: status.id.clone(),
                metadata: status.metadata.clone(),
                labels: status.labels.clone(),
                ..Default::default()
            }),
            cpu: Some(cri::CpuUsage {
                timestamp: now(),
                usage_core_nano_seconds: amount,
                ..Default::default()
            }),
            memory: Some(cri::MemoryUsage {
                timestamp: now(),
                working_set_bytes: amount,
                ..Default::default()
            }),
            swap: Some(cri::SwapUsage {
                timestamp: now(),
                swap_usage_bytes: amount,
                swap_available_bytes: amount,
            }),
            ..Default::default()
        })
    }

    fn exit(&mut self, code: i32) {
        if self.status.state() == ContainerState::ContainerRunning {
            self.status.set_state(ContainerState::ContainerExited);
            self.status.finished_at = now();
            self.status.exit_code = code;
            self.status.reason = if code == 0 { "Completed" } else { "Error" }.into();
        }
    }
}

fn tagged(name: &str) -> String {
    format!("{name}{}", if name.contains(':') { "" } else { ":latest" })
}

fn status() -> cri::StatusResponse {
    let condition = |name: &str| cri::RuntimeCondition {
        r#type: name.into(),
        status: true,
        ..Default::default()
    };
    let handler = |name: &str| cri::RuntimeHandler {
        name: name.into(),
        features: Some(cri::RuntimeHandlerFeatures {
            recursive_read_only_mounts: true,
            user_namespaces: true,
        }),
    };
    cri::StatusResponse {
        status: Some(cri::RuntimeStatus {
            conditions: ["RuntimeReady", "NetworkReady"].map(condition).into(),
        }),
        runtime_handlers: ["", "runc"].map(handler).into(),
        features: Some(cri::RuntimeFeatures {
            supplemental_groups_policy: true,
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub fn image_filesystem(mountpoint: &str) -> cri::ImageFsInfoResponse {
    let usage = cri::FilesystemUsage {
        timestamp: now(),
        fs_id: Some(cri::FilesystemIdentifier {
            mountpoint: mountpoint.into(),
        }),
        used_bytes: Some(cri::UInt64Value { value: 1000 }),
        inodes_used: Some(cri::UInt64Value { value: 1 }),
    };
    cri::ImageFsInfoResponse {
        image_filesystems: vec![usage.clone()],
        container_filesystems: vec![usage],
    }
}
