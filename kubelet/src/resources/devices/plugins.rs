//! Device plugins: accepts their registrations, follows their device lists and has them allocate devices.

use super::assignment::{self, Assignment, Candidates};
use super::health::Report;
use super::{Error, TIMEOUT};
use crate::quantity;
use crate::resources::placement;
use crate::resources::volumes::pod_dir;
use crate::rules::placement::Record;
use crate::rules::placement::devices::{Device, Devices};
use crate::rules::pod;
use crate::settings::limits;
use crate::system::checkpoint;
use crate::system::numa::NodeSet;
use crate::system::socket::{self, request};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceStatus};
use keelson_proto::deviceplugin::v1beta1::device_plugin_client::DevicePluginClient;
use keelson_proto::deviceplugin::v1beta1::registration_server::{Registration, RegistrationServer};
use keelson_proto::deviceplugin::v1beta1::{self as pb, ContainerAllocateResponse, Empty};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{Mutex, watch};
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

const VERSION: &str = "v1beta1";
const DIRECTORY: &str = "device-plugins";
/// Where the API fixes the registration socket, whatever `--root-dir` is.
pub(crate) const STANDARD_DIRECTORY: &str = "/var/lib/kubelet/device-plugins";
/// The resources that ever registered. A container that asks for one of them never starts without its devices.
const RESOURCES_FILE: &str = "device_resources.json";
const ASSIGNMENTS_FILE: &str = "devices.json";
/// Some plugins register before they listen.
const CONNECT_ATTEMPTS: u32 = 50;
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long the devices of a plugin that has gone count as capacity.
const DEPARTURE_GRACE: Duration = Duration::from_secs(300);

/// One extended resource.
#[derive(Clone, Default)]
pub struct Resource {
    plugin: Option<(DevicePluginClient<Channel>, pb::DevicePluginOptions)>,
    devices: Devices,
    /// Counts registrations, so that a replaced connection changes nothing.
    generation: u64,
    allocating: Arc<Mutex<()>>,
    /// Whether containers that hold devices can restart although the plugin has just gone.
    allows_restarts: bool,
}

impl Resource {
    /// The devices stay unhealthy until the next plugin has listed them.
    fn disconnect(&mut self) {
        self.allows_restarts = self
            .plugin
            .take()
            .is_some_and(|(_, options)| !options.pre_start_required);
        for device in self.devices.values_mut() {
            device.is_healthy = false;
        }
    }

    /// The devices that can be allocated. There are none while the plugin is away.
    pub fn healthy(&self) -> Vec<String> {
        self.devices
            .iter()
            .filter(|(_, device)| device.is_healthy && self.plugin.is_some())
            .map(|(id, _)| id.clone())
            .collect()
    }
}

/// The device plugins of the node.
pub struct DevicePlugins {
    root: PathBuf,
    resources: watch::Sender<BTreeMap<String, Resource>>,
}

impl DevicePlugins {
    pub fn load(root: PathBuf) -> Arc<Self> {
        let names: Vec<String> = checkpoint::read(&root.join(RESOURCES_FILE)).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {RESOURCES_FILE}; it is rebuilt as device plugins register");
            Vec::new()
        });
        Arc::new(Self {
            root,
            resources: watch::Sender::new(
                names
                    .into_iter()
                    .map(|name| (name, Resource::default()))
                    .collect(),
            ),
        })
    }

    /// Starts the registration server. Plugins notice that their sockets were removed and register again.
    pub fn serve(self: &Arc<Self>) -> io::Result<()> {
        self.serve_in(&self.root.join(DIRECTORY))
    }

    /// Also serves in `directory`, unless that is the one below the root directory.
    pub(crate) fn serve_also_in(self: &Arc<Self>, directory: &Path) -> io::Result<()> {
        // Either path may lead to the other through a link or a bind mount.
        let identity = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
        if identity(directory) == identity(&self.root.join(DIRECTORY)) {
            return Ok(());
        }
        self.serve_in(directory)
    }

    fn serve_in(self: &Arc<Self>, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_type()?.is_socket() {
                fs::remove_file(entry.path())?;
            }
        }
        socket::serve(
            directory,
            Server::builder().add_service(RegistrationServer::new(Registrar(self.clone(), directory.into()))),
        )
    }

    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<String, Resource>> {
        self.resources.subscribe()
    }

    /// The numbers of all devices and of healthy ones, by resource.
    pub fn counts(&self) -> BTreeMap<String, (usize, usize)> {
        self.resources
            .borrow()
            .iter()
            .map(|(name, resource)| (name.clone(), (resource.devices.len(), resource.healthy().len())))
            .collect()
    }

    /// The devices of each resource. There are none while its plugin is away.
    pub(crate) fn inventory(&self) -> BTreeMap<String, Devices> {
        let known = |resource: &Resource| resource.plugin.as_ref().map(|_| resource.devices.clone());
        let all = self.resources.borrow();
        all.iter()
            .map(|(name, resource)| (name.clone(), known(resource).unwrap_or_default()))
            .collect()
    }

    /// The resource names and ids of the devices that the selected pods hold or have reserved. Blocks.
    pub(crate) fn taken(&self, selects: &dyn Fn(&str) -> bool) -> io::Result<BTreeSet<(String, String)>> {
        let mut taken = BTreeSet::new();
        for (uid, record) in checkpoint::read_all_pods::<Record>(&self.root, placement::FILE)? {
            if selects(&uid) {
                let held: Vec<Assignment> =
                    checkpoint::read(&pod_dir(&self.root, &uid).join(ASSIGNMENTS_FILE))?;
                taken.extend(assignment::taken(&held, &record.devices));
            }
        }
        Ok(taken)
    }

    /// Connects to a plugin, replacing an earlier one of the same resource.
    pub async fn connect(
        self: &Arc<Self>,
        name: &str,
        endpoint: PathBuf,
        versions: &[String],
    ) -> Result<(), Error> {
        self.check_registration(name, versions)?;
        let mut client = DevicePluginClient::new(socket::channel(endpoint));
        let mut attempts = 1..CONNECT_ATTEMPTS;
        let options = loop {
            match client.get_device_plugin_options(request(Empty {}, TIMEOUT)).await {
                Err(status) if status.code() == tonic::Code::Unavailable && attempts.next().is_some() => {
                    tokio::time::sleep(CONNECT_PAUSE).await
                }
                Err(status) => {
                    let message = format!("failed to get device plugin options: {}", status.message());
                    return Err(Status::new(status.code(), message).into());
                }
                Ok(answer) => break answer.into_inner(),
            }
        };
        let (mut generation, mut saved) = (0, Ok(()));
        self.resources.send_modify(|all| {
            let resource = all.entry(name.into()).or_default();
            resource.plugin = Some((client.clone(), options));
            resource.generation += 1;
            generation = resource.generation;
            saved = checkpoint::write(&self.root.join(RESOURCES_FILE), &Vec::from_iter(all.keys()));
        });
        // The plugin does not register again, so a full disk must not turn it away.
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot write {RESOURCES_FILE}");
        }
        tokio::spawn(self.clone().follow(name.to_owned(), generation, client));
        Ok(())
    }

    fn check_registration(&self, name: &str, versions: &[String]) -> Result<(), Error> {
        let known = self.resources.borrow();
        let is_extended = !keelson_rules::resources::is_native(name);
        if !versions.iter().any(|version| version == VERSION) {
            Err(Error::Version(VERSION))
        } else if !is_extended || !keelson_machinery::names::is_qualified_name(name).is_empty() {
            Err(Error::ResourceName(name.into()))
        } else if known.len() >= limits::PLUGINS_MAX && !known.contains_key(name) {
            Err(Error::TooManyResources)
        } else {
            Ok(())
        }
    }

    async fn follow(self: Arc<Self>, name: String, generation: u64, mut client: DevicePluginClient<Channel>) {
        tracing::info!(resource = name, "device plugin registered");
        let ended: Result<(), Status> = async {
            let mut lists = client.list_and_watch(Empty {}).await?.into_inner();
            while let Some(list) = lists.message().await? {
                let devices = list.devices.into_iter().map(read_device).collect();
                if !self.update(&name, generation, |resource| resource.devices = devices) {
                    break;
                }
            }
            Ok(())
        }
        .await;
        if self.update(&name, generation, Resource::disconnect) {
            tracing::warn!(
                resource = name,
                error = ended.as_ref().err().map(Status::message),
                "device plugin disconnected"
            );
            tokio::time::sleep(DEPARTURE_GRACE).await;
            self.update(&name, generation, |resource| {
                resource.devices.clear();
                resource.allows_restarts = false;
            });
        }
    }

    fn update(&self, name: &str, generation: u64, change: impl FnOnce(&mut Resource)) -> bool {
        self.resources.send_if_modified(|all| {
            all.get_mut(name)
                .filter(|resource| resource.generation == generation)
                .map(change)
                .is_some()
        })
    }

    /// The devices that a pod holds.
    pub fn assignments(&self, pod: &Pod) -> io::Result<Vec<Assignment>> {
        checkpoint::read(&self.path(pod))
    }

    /// The health of the devices that a container holds. It is unknown while their plugin is away.
    pub(crate) fn health(&self, pod: &Pod, container: &str) -> io::Result<Vec<ResourceStatus>> {
        let held = self
            .assignments(pod)?
            .into_iter()
            .filter(|held| held.container == container);
        let all = self.resources.borrow();
        let status = |held: Assignment| {
            let connected = all
                .get(&held.resource)
                .filter(|resource| resource.plugin.is_some());
            let render = |id: String| {
                let is_healthy = connected.and_then(|resource| Some(resource.devices.get(&id)?.is_healthy));
                Report {
                    is_healthy,
                    message: None,
                }
                .render(id)
            };
            ResourceStatus {
                resources: Some(held.ids.into_iter().map(render).collect()),
                name: held.resource,
            }
        };
        Ok(held.map(status).collect())
    }

    fn path(&self, pod: &Pod) -> PathBuf {
        pod_dir(&self.root, pod::uid(pod)).join(ASSIGNMENTS_FILE)
    }

    /// Gets the container's devices ready for a start.
    pub async fn prepare(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Vec<ContainerAllocateResponse>, Error> {
        let mut responses = Vec::new();
        for (held, pre_start) in self.assign(pod, container).await? {
            if let Some(mut client) = pre_start {
                let devices_ids = held.ids;
                client
                    .pre_start_container(request(pb::PreStartContainerRequest { devices_ids }, TIMEOUT))
                    .await?;
            }
            responses.push(Message::decode(held.response.as_slice()).map_err(io::Error::other)?);
        }
        Ok(responses)
    }

    /// Gives a container its devices, which it keeps across restarts. Adds the plugins that want a call before each start.
    pub(crate) async fn assign(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Vec<(Assignment, Option<DevicePluginClient<Channel>>)>, Error> {
        let mut assigned = Vec::new();
        for (name, amount) in container
            .resources
            .as_ref()
            .and_then(|r| r.limits.clone())
            .unwrap_or_default()
        {
            let count = usize::try_from(quantity::value(&amount)).unwrap_or(0);
            let is_wanted = count > 0 && !pod::is_backed_by_claim(pod, &name);
            let Some(resource) = self.resources.borrow().get(&name).filter(|_| is_wanted).cloned() else {
                continue;
            };
            let pre_start = match resource.plugin.clone() {
                Some((client, options)) => options.pre_start_required.then_some(client),
                None if resource.allows_restarts => None,
                None => return Err(Error::NotRegistered(name)),
            };
            let held = self
                .assignments(pod)?
                .into_iter()
                .find(|held| held.container == container.name && held.resource == name);
            let held = match held {
                Some(held) => held,
                None => self.allocate(pod, container, name, &resource, count).await?,
            };
            assigned.push((held, pre_start));
        }
        Ok(assigned)
    }

    /// The devices that a container keeps or must take, and those that its plugin may choose from.
    fn candidates(
        &self,
        pod: &Pod,
        container: &str,
        name: &str,
        resource: &Resource,
    ) -> io::Result<Candidates> {
        let uid = pod::uid(pod);
        let all = checkpoint::read_all_pods(&self.root, ASSIGNMENTS_FILE)?;
        let (kept, mut free) = assignment::candidates(&all, uid, name, resource.healthy());
        let record: Record = checkpoint::read(&pod_dir(&self.root, uid).join(placement::FILE))?;
        let (own, siblings): (Vec<_>, Vec<_>) = record
            .devices
            .into_iter()
            .partition(|one| one.container == container);
        let own = own.into_iter().find(|one| one.resource == name);
        let mut reserved = self.taken(&|other| other != uid)?;
        reserved.extend(assignment::taken(&self.assignments(pod)?, &siblings));
        free.retain(|id| {
            own.as_ref().is_some_and(|own| own.ids.contains(id))
                || !reserved.contains(&(name.into(), id.clone()))
        });
        Ok(Candidates::new(kept, free, own.as_ref(), &resource.devices))
    }

    async fn allocate(
        &self,
        pod: &Pod,
        container: &Container,
        name: String,
        resource: &Resource,
        count: usize,
    ) -> Result<Assignment, Error> {
        let _guard = resource.allocating.lock().await;
        let (mut client, options) = resource
            .plugin
            .clone()
            .ok_or_else(|| Error::NotRegistered(name.clone()))?;
        let (mut ids, mut free) = self
            .candidates(pod, &container.name, &name, resource)?
            .narrow(count);
        if ids.len() + free.len() < count {
            return Err(Error::Unavailable {
                resource: name,
                requested: count,
                available: ids.len() + free.len(),
            });
        }
        if options.get_preferred_allocation_available && ids.len() < count {
            let container_requests = vec![pb::ContainerPreferredAllocationRequest {
                available_device_ids: [&ids[..], &free[..]].concat(),
                must_include_device_ids: ids.clone(),
                allocation_size: count as i32,
            }];
            let answer = client
                .get_preferred_allocation(request(
                    pb::PreferredAllocationRequest { container_requests },
                    TIMEOUT,
                ))
                .await?;
            let preferred = answer
                .into_inner()
                .container_responses
                .pop()
                .unwrap_or_default()
                .device_ids;
            free.sort_by_key(|id| !preferred.contains(id));
        }
        ids.extend(free);
        ids.truncate(count);
        let container_requests = vec![pb::ContainerAllocateRequest {
            devices_ids: ids.clone(),
        }];
        let answer = client
            .allocate(request(pb::AllocateRequest { container_requests }, TIMEOUT))
            .await?;
        let response = answer
            .into_inner()
            .container_responses
            .pop()
            .ok_or_else(|| Error::NoResult(name.clone()))?;
        let new = Assignment {
            container: container.name.clone(),
            resource: name,
            ids,
            reusable: pod::completes_before_others(pod, container),
            response: response.encode_to_vec(),
        };
        checkpoint::write(
            &self.path(pod),
            &[self.assignments(pod)?, vec![new.clone()]].concat(),
        )?;
        Ok(new)
    }
}

fn read_device(device: pb::Device) -> (String, Device) {
    let nodes = device.topology.into_iter().flat_map(|topology| topology.nodes);
    let known = Device {
        is_healthy: device.health == "Healthy",
        nodes: NodeSet::of(nodes.map(|node| node.id)),
    };
    (device.id, known)
}

/// Accepts the plugins whose sockets are in a directory.
struct Registrar(Arc<DevicePlugins>, PathBuf);

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<pb::RegisterRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let endpoint = self.1.join(request.endpoint.trim_start_matches('/'));
        let connected = self
            .0
            .connect(&request.resource_name, endpoint, &[request.version])
            .await;
        connected
            .map(|()| Response::new(Empty {}))
            .map_err(|error| Status::unknown(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn container_waits_for_a_plugin_that_registered_before_a_restart() {
        let root = tempfile::tempdir().unwrap();
        checkpoint::write(&root.path().join(RESOURCES_FILE), &["example.com/gpu"]).unwrap();
        let plugins = DevicePlugins::load(root.path().into());
        for (name, waits) in [("example.com/gpu", true), ("example.com/licence", false)] {
            let container =
                serde_json::from_value(serde_json::json!({"resources": {"limits": {name: "1"}}})).unwrap();
            assert_eq!(plugins.prepare(&Pod::default(), &container).await.is_err(), waits);
        }
        for name in ["cpu", "kubernetes.io/gpu", "example.com/a b"] {
            assert!(matches!(
                plugins.check_registration(name, &[VERSION.into()]),
                Err(Error::ResourceName(_))
            ));
        }
    }

    #[tokio::test]
    async fn serves_in_a_second_directory_once() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let plugins = DevicePlugins::load(root.path().into());
        plugins.serve().unwrap();
        let (own, alias, standard) = (
            root.path().join(DIRECTORY),
            other.path().join("alias"),
            other.path().join("standard"),
        );
        std::os::unix::fs::symlink(&own, &alias).unwrap();
        let _plugin = std::os::unix::net::UnixListener::bind(own.join("plugin.sock")).unwrap();
        for directory in [alias, standard] {
            plugins.serve_also_in(&directory).unwrap();
            tokio::net::UnixStream::connect(directory.join("kubelet.sock"))
                .await
                .unwrap();
        }
        assert!(own.join("plugin.sock").exists());
    }

    #[tokio::test]
    async fn container_restarts_with_its_devices_while_a_plugin_that_needs_no_call_is_away() {
        let root = tempfile::tempdir().unwrap();
        let (plugins, pod) = (DevicePlugins::load(root.path().into()), Pod::default());
        let held = Assignment {
            container: "old".into(),
            resource: "example.com/gpu".into(),
            ..Assignment::default()
        };
        fs::create_dir_all(pod_dir(root.path(), "")).unwrap();
        checkpoint::write(&plugins.path(&pod), &[&held]).unwrap();
        for (name, pre_start_required, starts) in
            [("old", false, true), ("old", true, false), ("new", false, false)]
        {
            let client = DevicePluginClient::new(socket::channel(root.path().join("gone.sock")));
            let options = pb::DevicePluginOptions {
                pre_start_required,
                ..Default::default()
            };
            plugins.resources.send_modify(|all| {
                let resource = all.entry(held.resource.clone()).or_default();
                resource.plugin = Some((client, options));
                resource.disconnect();
            });
            let container =
                serde_json::json!({"name": name, "resources": {"limits": {"example.com/gpu": "1"}}});
            let prepared = plugins
                .prepare(&pod, &serde_json::from_value(container).unwrap())
                .await;
            assert_eq!(prepared.is_ok(), starts, "{name} {pre_start_required}");
        }
    }
}
