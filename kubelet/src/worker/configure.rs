//! Gathers a container's environment, mounts and devices, and builds its CRI configuration.

use super::Worker;
use crate::resources::images::Ensured;
use crate::resources::objects::Missing;
use crate::resources::placement;
use crate::resources::threads;
use crate::resources::volumes::container_mounts::{self, MountInputs};
use crate::rules::plan::Start;
use crate::rules::pod::{self, Kind};
use crate::rules::runtime::container_config::{self, ContainerInputs};
use crate::rules::runtime::{env, hosts_file, sandbox_config, security};
use crate::settings::limits;
use crate::system::{thermal, topology};
use k8s_openapi::api::core::v1::{Container, Service};
use keelson_proto::cri::v1::{ContainerConfig, RuntimeHandlerFeatures};
use std::path::Path;
use std::sync::Arc;

/// The message of a `CreateContainerConfigError`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    NonRoot(#[from] security::NonRootError),
    #[error(transparent)]
    Seccomp(#[from] security::NoSeccompFile),
    #[error(transparent)]
    Device(#[from] crate::resources::devices::Error),
    #[error(transparent)]
    Environment(#[from] env::Error),
    #[error(transparent)]
    Mount(#[from] container_mounts::Error),
    #[error(transparent)]
    TooLarge(#[from] crate::rules::budget::TooLarge),
    #[error("{0}")]
    ObjectUnavailable(String),
    #[error("unable to find target container {0}")]
    NoTarget(String),
    #[error("cannot create {}: {}", .0.display(), .1)]
    LogDirectory(std::path::PathBuf, std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl Worker {
    /// The features of the runtime handler that runs the pod's sandbox.
    pub(super) fn handler_features(&self) -> RuntimeHandlerFeatures {
        self.host
            .cri
            .features()
            .handler(self.seen.runtime.sandbox().map_or("", |s| &s.runtime_handler))
    }

    /// Makes the pod's teardown wait for `call`.
    fn tracked<T, F: FnOnce() -> T>(&self, call: F) -> impl FnOnce() -> T + use<T, F> {
        let in_flight = self.in_flight.token();
        move || {
            let _in_flight = in_flight;
            call()
        }
    }

    /// The container's configuration.
    pub(super) async fn configure(
        &self,
        start: &Start,
        container: &Container,
        image: &Ensured,
    ) -> Result<ContainerConfig, Error> {
        let devices = self.host.devices.prepare(&self.pod, container).await?;
        let claimed = self.host.claims.cdi_devices(&self.pod, container)?;
        let mut sources = self.env_sources(container).await?;
        let (host, pod, container, image) = (
            self.host.clone(),
            self.pod.clone(),
            container.clone(),
            image.clone(),
        );
        let (kind, restart_count, hosts) = (start.kind, start.restart_count, self.hosts_text());
        let (target_id, features) = (self.target_id(kind, &start.name)?, self.handler_features());
        // File access can hang on a network volume, and must then block only this pod.
        let build = move || -> Result<ContainerConfig, Error> {
            let (settings, root) = (&host.settings, &host.settings.root_dir);
            sources.files = container_mounts::env_files(root, &pod, &container)?;
            let env = env::of_container(&pod, &container, &sources)?;
            let inputs = MountInputs {
                root,
                env: &env,
                hosts,
                restart_count,
                recursive_read_only: features.recursive_read_only_mounts,
            };
            let mounts = container_mounts::prepare_volumes(&pod, &container, &inputs)?;
            security::verify_non_root(&pod, &container, &image.user)?;
            security::verify_seccomp(&pod, &container)?;
            let inputs = ContainerInputs {
                kind,
                restart_count,
                image_ref: &image.id,
                env: &env,
                mounts: container_mounts::complete(&pod, &container, &inputs, mounts)?,
                image_user: image.user,
                target_id: target_id.as_deref(),
                node: &settings.limits,
                security: &settings.security,
            };
            let mut config =
                container_config::render(&pod, &container, inputs, limits::PROCESS_TEXT_BYTES_MAX)?;
            let linux = config.linux.get_or_insert_default();
            host.cgroups
                .adapt(&pod, &container, linux.resources.get_or_insert_default());
            let context = linux.security_context.get_or_insert_default();
            context
                .supplemental_groups
                .extend(host.volumes.extra_groups(&pod));
            if !context.masked_paths.is_empty() {
                context.masked_paths.extend_from_slice(&thermal::DIRECTORIES);
            }
            config.devices = container_mounts::block_devices(root, &pod, &container)?;
            // CRI-O does not create the container's log directory.
            let logs =
                Path::new(&sandbox_config::log_directory(&settings.pod_logs_dir, &pod)).join(&container.name);
            std::fs::create_dir_all(&logs).map_err(|e| Error::LogDirectory(logs, e))?;
            Ok(config)
        };
        let mut config = threads::run(self.tracked(build)).await??;
        config.cdi_devices = claimed;
        for response in devices {
            crate::resources::devices::assignment::apply(response, &mut config);
        }
        if let Some(mapping) = self.user_namespace {
            mapping.apply_to_container(&mut config);
            mapping.apply_to_image_volumes(&mut config, &self.host.settings.runtime_name);
        }
        Ok(config)
    }

    /// Confines the container to its memory nodes, and to its exclusive CPUs or the shared pool.
    pub(super) async fn pin(
        &self,
        name: &str,
        config: &mut ContainerConfig,
    ) -> Result<(), crate::resources::cpus::Error> {
        let linux = config.linux.get_or_insert_default();
        let (uid, resources) = (pod::uid(&self.pod), linux.resources.get_or_insert_default());
        if let Some(block) = placement::memory_of(&self.host.settings.root_dir, uid, name)?.first() {
            resources.cpuset_mems = topology::render(&block.nodes.ids().collect());
        }
        let Some(cpus) = &self.host.cpus else {
            return Ok(());
        };
        let (shared, pod) = (cpus.clone(), self.pod.clone());
        self.in_flight
            .spawn_blocking(move || shared.assign(&pod))
            .await
            .map_err(std::io::Error::from)??;
        resources.cpuset_cpus = cpus.allowed(uid, name);
        Ok(())
    }

    /// Everything the container's environment names, fetched.
    async fn env_sources(&self, container: &Container) -> Result<env::Sources, Error> {
        let mut sources = env::Sources {
            services: self.visible_services(),
            host_ips: self.host.settings.host_ips.clone(),
            pod_ips: self.pod_ips(),
            allocatable: self.host.settings.allocatable.clone(),
            ..env::Sources::default()
        };
        let (uid, namespace) = (pod::uid(&self.pod), pod::namespace(&self.pod));
        let vars = container
            .env
            .iter()
            .flatten()
            .filter_map(|v| v.value_from.as_ref());
        let from = container.env_from.iter().flatten();
        let maps = vars
            .clone()
            .filter_map(|v| v.config_map_key_ref.as_ref().map(|r| &r.name));
        let maps = maps.chain(
            from.clone()
                .filter_map(|f| f.config_map_ref.as_ref().map(|r| &r.name)),
        );
        for name in maps {
            match self.host.objects.config_maps.get(uid, namespace, name).await {
                Ok(map) => drop(sources.config_maps.insert(name.clone(), map)),
                Err(Missing::NotFound) => {}
                Err(Missing::Failed(why)) => return Err(Error::ObjectUnavailable(why)),
            }
        }
        let secrets = vars.filter_map(|v| v.secret_key_ref.as_ref().map(|r| &r.name));
        for name in secrets.chain(from.filter_map(|f| f.secret_ref.as_ref().map(|r| &r.name))) {
            match self.host.objects.secrets.get(uid, namespace, name).await {
                Ok(secret) => drop(sources.secrets.insert(name.clone(), secret)),
                Err(Missing::NotFound) => {}
                Err(Missing::Failed(why)) => return Err(Error::ObjectUnavailable(why)),
            }
        }
        Ok(sources)
    }

    fn visible_services(&self) -> Vec<Arc<Service>> {
        let namespace = pod::namespace(&self.pod);
        let mut services = self.host.services.list_namespace(namespace);
        if namespace != "default" {
            services.extend(self.host.services.get("default", "kubernetes"));
        }
        services
    }

    fn hosts_text(&self) -> Option<String> {
        let aliases = pod::spec(&self.pod).host_aliases.as_deref().unwrap_or_default();
        if pod::host_network(&self.pod) {
            let own = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
            return Some(hosts_file::render_host_network(&own, aliases));
        }
        let (hostname, domain) =
            sandbox_config::hostname_and_domain(&self.pod, &self.host.settings.dns.domain);
        // With setHostnameAsFQDN the host name already ends in the domain.
        let short = hostname.strip_suffix(&format!(".{domain}")).unwrap_or(&hostname);
        Some(hosts_file::render(&self.pod_ips(), short, &domain, aliases))
    }

    /// The running container an ephemeral one looks into.
    fn target_id(&self, kind: Kind, name: &str) -> Result<Option<String>, Error> {
        let mut ephemeral = pod::ephemeral_containers(&self.pod).iter();
        let own = ephemeral.find(|one| kind == Kind::Ephemeral && one.name == name);
        let target = own.and_then(|one| one.target_container_name.as_deref());
        let id = |target: &str| match self.seen.runtime.latest(target) {
            Some(instance) => Ok(instance.id.clone()),
            None => Err(Error::NoTarget(target.into())),
        };
        target.filter(|name| !name.is_empty()).map(id).transpose()
    }
}
