//! The scripted runtime, with containers that use the day's resource, an unused image and a slow pull.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use keelson_proto::cri::v1::{self as cri, ContainerState};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

use super::plan::{Day, Pod, Role};
use super::pool::{Pool, Resource};
use crate::host::CRI_SOCKET;
use crate::journal::Journal;
use crate::mocks::grpc::{self, Answer, Call, encode};
use crate::mocks::scripted::{self, Scripted};

const UNUSED_IMAGE: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";
/// How long a container takes to obey SIGTERM.
const STOP: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(100);

pub struct Node {
    day: Day,
    runtime: Scripted,
    pub state: Mutex<State>,
}

pub struct State {
    pub pool: Pool,
    /// By id, including removed ones.
    instances: BTreeMap<String, Instance>,
    /// The pod of each sandbox.
    sandboxes: BTreeMap<String, String>,
    /// The calls that have changed something. Repetitions do not count.
    calls: BTreeSet<(String, Bytes)>,
    /// When each of them arrived.
    pub call_times: Vec<Instant>,
    /// The pods that the kubelet has begun to stop.
    pub stopped: BTreeSet<String>,
    /// The pods whose pull or shutdown may end.
    pub released: BTreeSet<String>,
    pub is_pulling: bool,
    /// The first failure of the mock itself.
    pub failure: Option<anyhow::Error>,
}

#[derive(Clone)]
struct Instance {
    pod: Pod,
    is_init: bool,
    cgroup: String,
    volume: Option<String>,
    has_started: bool,
}

impl Instance {
    /// A new instance takes over the files of the one before, so a restart does not deepen the shortage.
    fn holder(&self) -> String {
        format!("{}-{}", self.pod.name, if self.is_init { "init" } else { "app" })
    }
}

impl Node {
    pub fn start(day: &Day, mut pool: Pool) -> Result<Arc<Self>> {
        pool.take(UNUSED_IMAGE, day.unused_image * day.resource.unit(), None, None)?;
        let node = Arc::new(Self {
            day: day.clone(),
            runtime: Scripted::new(Journal::new(&[])),
            state: Mutex::new(State {
                pool,
                instances: BTreeMap::new(),
                sandboxes: BTreeMap::new(),
                calls: BTreeSet::new(),
                call_times: Vec::new(),
                stopped: BTreeSet::new(),
                released: BTreeSet::new(),
                is_pulling: false,
                failure: None,
            }),
        });
        let served = node.clone();
        grpc::listen(CRI_SOCKET, move |call| served.clone().handle(call))?;
        Ok(node)
    }

    /// How many of a pod's containers have started, and how many of them run.
    pub fn containers(&self, pod: &str) -> (usize, usize) {
        let state = self.state.lock();
        let mut started = Vec::from_iter(&state.instances);
        started.retain(|(_, it)| it.pod.name == pod && it.has_started);
        (
            started.len(),
            started.iter().filter(|(id, _)| self.is_running(id)).count(),
        )
    }

    fn is_running(&self, id: &str) -> bool {
        let is_it = |it: &cri::Container| it.id == id && it.state() == ContainerState::ContainerRunning;
        self.runtime.containers().iter().any(is_it)
    }

    /// Ends the containers that exit by themselves.
    pub fn end_short_lived(&self) -> Result<()> {
        let instances = self.state.lock().instances.clone();
        for (id, it) in instances {
            if (it.is_init || it.pod.role == Role::Finished) && self.is_running(&id) {
                self.exit(&id, &it, if it.is_init { 0 } else { it.pod.exit_code })?;
            }
        }
        Ok(())
    }

    fn exit(&self, id: &str, instance: &Instance, code: i32) -> Result<()> {
        if !self.day.resource.is_files() {
            self.state.lock().pool.free(&instance.holder())?;
        }
        self.runtime.exit(id, code);
        Ok(())
    }

    async fn handle(self: Arc<Self>, call: Call) -> grpc::Response {
        if call.method() == "GetContainerEvents" {
            return grpc::stream(self.runtime.events());
        }
        grpc::respond(self.answer(&call).await.unwrap_or_else(|error| {
            self.state.lock().failure.get_or_insert(error.context(call.path));
            Err(Status::internal("the mock has failed"))
        }))
    }

    async fn answer(&self, call: &Call) -> Result<Answer> {
        let is_change = ["Start", "Stop", "Remove"]
            .iter()
            .any(|verb| call.method().starts_with(verb));
        if is_change {
            let mut state = self.state.lock();
            if state.calls.insert((call.path.clone(), call.message.clone())) {
                state.call_times.push(Instant::now());
            }
        }
        match call.method() {
            "StartContainer" => self.start_container(&call.decode::<String>()?)?,
            "StopContainer" => self.stop_container(call.decode()?).await?,
            "PullImage" => self.pull().await,
            "RemoveImage" => self.state.lock().pool.free(UNUSED_IMAGE)?,
            "ListImages" => return Ok(encode(self.images())),
            "ImageFsInfo" => return Ok(encode(scripted::image_filesystem(self.state.lock().pool.layers))),
            _ => {}
        }
        let answer = self.runtime.answer(call).await;
        match (call.method(), answer.clone()) {
            ("RunPodSandbox", Ok(id)) => {
                let config = call.decode::<cri::RunPodSandboxRequest>()?.config;
                let name = config.and_then(|it| it.metadata).unwrap_or_default().name;
                self.state.lock().sandboxes.insert(String::decode(id)?, name);
            }
            ("CreateContainer", Ok(id)) => self.note_container(String::decode(id)?, call.decode()?),
            ("StopPodSandbox", _) => {
                let mut state = self.state.lock();
                let pod = state.sandboxes.get(&call.decode::<String>()?).cloned();
                state.stopped.extend(pod);
            }
            ("ListContainerStats", Ok(running)) => return Ok(encode(self.stats(Message::decode(running)?))),
            _ => {}
        }
        if is_change && call.method() != "StartContainer" {
            self.free_unused()?;
        }
        Ok(answer)
    }

    fn note_container(&self, id: String, request: cri::CreateContainerRequest) {
        let (config, sandbox) = (
            request.config.unwrap_or_default(),
            request.sandbox_config.unwrap_or_default(),
        );
        let name = sandbox.metadata.unwrap_or_default().name;
        let pod = self.day.pods.iter().find(|pod| pod.name == name).cloned();
        let pod = pod.unwrap_or(Pod {
            name,
            ..Pod::default()
        });
        let is_init = config.metadata.is_some_and(|it| it.name == "init");
        let mount = config
            .mounts
            .into_iter()
            .find(|it| it.container_path == "/scratch");
        let instance = Instance {
            volume: mount.filter(|_| pod.in_volume && !is_init).map(|it| it.host_path),
            cgroup: sandbox.linux.unwrap_or_default().cgroup_parent,
            has_started: false,
            is_init,
            pod,
        };
        self.state.lock().instances.insert(id, instance);
    }

    fn start_container(&self, id: &str) -> Result<()> {
        let state = &mut *self.state.lock();
        let it = state.instances.get_mut(id).context("unknown container")?;
        it.has_started = true;
        let units = if it.is_init {
            it.pod.init.unwrap_or(0)
        } else {
            it.pod.uses
        };
        let amount = units * self.day.resource.unit();
        state
            .pool
            .take(&it.holder(), amount, it.volume.as_deref(), Some(&it.cgroup))
    }

    async fn stop_container(&self, request: cri::StopContainerRequest) -> Result<()> {
        let (id, began) = (&request.container_id, Instant::now());
        let Some(instance) = self.state.lock().instances.get(id).cloned() else {
            return Ok(());
        };
        let (pod, grace) = (&instance.pod, Duration::from_secs(request.timeout.unsigned_abs()));
        self.state.lock().stopped.insert(pod.name.clone());
        let delay = if pod.exit_code == 137 { grace } else { STOP };
        while self.is_running(id) {
            if began.elapsed() >= delay || self.state.lock().released.contains(&pod.name) {
                return self.exit(id, &instance, pod.exit_code);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn pull(&self) {
        self.state.lock().is_pulling = true;
        let pod = self.day.pods.iter().find(|pod| pod.role == Role::Pulling);
        while pod.is_some_and(|pod| !self.state.lock().released.contains(&pod.name)) {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Frees the layers of removed containers, and the memory and processes of exited ones. Volumes are the kubelet's.
    fn free_unused(&self) -> Result<()> {
        let state = &mut *self.state.lock();
        let mut holding = self.runtime.containers();
        holding.retain(|it| self.day.resource.is_files() || it.state() != ContainerState::ContainerExited);
        let instances = holding.iter().filter_map(|it| state.instances.get(&it.id));
        let used = BTreeSet::from_iter(instances.map(Instance::holder));
        let mut unused = state
            .instances
            .values()
            .filter(|it| it.volume.is_none() && !used.contains(&it.holder()));
        unused.try_for_each(|it| state.pool.free(&it.holder()))
    }

    fn images(&self) -> cri::ListImagesResponse {
        let image = cri::Image {
            id: UNUSED_IMAGE.into(),
            size: self.day.unused_image << 20,
            ..Default::default()
        };
        let exists = self.state.lock().pool.held(UNUSED_IMAGE) > 0;
        cri::ListImagesResponse {
            images: Vec::from_iter(exists.then_some(image)),
        }
    }

    /// As containerd, this also reports the layers of exited containers.
    fn stats(&self, running: cri::ListContainerStatsResponse) -> cri::ListContainerStatsResponse {
        let (state, mut stats, mut counted) = (self.state.lock(), Vec::new(), BTreeSet::new());
        let mut containers = self.runtime.containers();
        containers.sort_by_key(|it| std::cmp::Reverse(it.created_at));
        for container in containers {
            let instance = state.instances.get(&container.id);
            let owner = instance.filter(|it| it.volume.is_none() && counted.insert(it.holder()));
            let amount = |of: Resource| {
                let owner = owner.filter(|_| of == self.day.resource);
                let value = owner.map_or(0, |it| state.pool.held(&it.holder()));
                Some(cri::UInt64Value { value })
            };
            let is_own =
                |it: &&cri::ContainerStats| it.attributes.as_ref().is_some_and(|it| it.id == container.id);
            let mut one = running.stats.iter().find(is_own).cloned().unwrap_or_default();
            if let Some(memory) = &mut one.memory {
                memory.working_set_bytes = amount(Resource::Memory);
            }
            one.writable_layer = Some(cri::FilesystemUsage {
                used_bytes: amount(Resource::Disk),
                inodes_used: amount(Resource::Inodes),
                ..scripted::image_filesystem(state.pool.layers)
                    .image_filesystems
                    .remove(0)
            });
            one.attributes = Some(cri::ContainerAttributes {
                id: container.id,
                metadata: container.metadata,
                labels: container.labels,
                annotations: container.annotations,
            });
            stats.push(one);
        }
        cri::ListContainerStatsResponse { stats }
    }
}
