//! Functions and methods that returned their errors as text.

use crate::resources::cri::Cri;
use crate::resources::volumes::csi::{
    Csi, Drivers,
    driver::Driver,
    drivers::Registration,
    node_info::{NodeInfo, Record},
    source::Source,
};
use crate::resources::volumes::{
    Volumes,
    tokens::{Token, Tokens},
};
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, HTTPGetAction, LifecycleHandler, PersistentVolume, PersistentVolumeClaim, Pod,
    ResourceFieldSelector, Secret, Volume,
};
use k8s_openapi::api::storage::v1::CSIDriver;
use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, util::intstr::IntOrString};
use keelson_proto::csi::v1 as pb;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub mod claims {
    use super::*;
    use crate::resources::volumes::claims as current;
    pub use crate::resources::volumes::claims::*;
    pub use current::Backend as Place;

    #[deprecated(since = "0.4.0")]
    pub fn bound_to<'a>(
        pod: &Pod,
        volume: &Volume,
        claim: &'a PersistentVolumeClaim,
    ) -> Result<&'a str, String> {
        current::bound_to(pod, volume, claim).map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub fn place(
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        read_only: bool,
    ) -> Result<Place, String> {
        current::backend(claim, volume, read_only).map_err(text)
    }
}

pub mod container_config {
    use super::*;
    use crate::rules::runtime::container_config as current;
    pub use crate::rules::runtime::container_config::*;
    use keelson_proto::cri::v1::ContainerConfig;

    #[deprecated(since = "0.6.0")]
    pub fn render(pod: &Pod, container: &Container, inputs: ContainerInputs<'_>) -> ContainerConfig {
        current::render(pod, container, inputs, usize::MAX).expect("no command is that long")
    }
}

pub mod credential_providers {
    use super::*;
    use crate::settings::credential_providers as current;
    pub use crate::settings::credential_providers::*;

    #[deprecated(since = "0.4.0")]
    pub fn load(config: &Path, programs: &Path) -> Result<Vec<Provider>, String> {
        current::load(config, programs).map_err(text)
    }
}

pub mod driver {
    use super::*;
    use crate::resources::volumes::csi::driver as current;
    pub use crate::resources::volumes::csi::driver::*;

    #[deprecated(since = "0.4.0")]
    pub fn check_versions(versions: &[String]) -> Result<(), String> {
        current::check_versions(versions).map_err(text)
    }
}

pub mod env {
    use super::*;
    use crate::rules::runtime::env as current;
    use k8s_openapi::api::core::v1::Service;
    use std::collections::HashMap;

    /// Everything outside the pod that its environment may name.
    #[derive(Clone, Default)]
    pub struct Sources {
        pub config_maps: HashMap<String, ConfigMap>,
        pub secrets: HashMap<String, Secret>,
        pub files: HashMap<(String, String), String>,
        pub services: Vec<Arc<Service>>,
        pub host_ips: Vec<String>,
        pub pod_ips: Vec<String>,
        pub allocatable: BTreeMap<String, Quantity>,
    }

    fn shared<K>(objects: HashMap<String, K>) -> HashMap<String, Arc<K>> {
        objects
            .into_iter()
            .map(|(name, object)| (name, Arc::new(object)))
            .collect()
    }

    #[deprecated(since = "0.4.0")]
    pub fn of_container(
        pod: &Pod,
        container: &Container,
        from: &Sources,
    ) -> Result<Vec<(String, String)>, String> {
        let from = from.clone();
        let from = current::Sources {
            config_maps: shared(from.config_maps),
            secrets: shared(from.secrets),
            files: from.files,
            services: from.services,
            host_ips: from.host_ips,
            pod_ips: from.pod_ips,
            allocatable: from.allocatable,
        };
        current::of_container(pod, container, &from).map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub fn field_value(
        pod: &Pod,
        path: &str,
        host_ips: &[String],
        pod_ips: &[String],
    ) -> Result<String, String> {
        current::field_value(pod, path, host_ips, pod_ips).map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub fn resource_value(
        pod: &Pod,
        container: &Container,
        selector: &ResourceFieldSelector,
        allocatable: &BTreeMap<String, Quantity>,
    ) -> Result<String, String> {
        current::resource_value(&current::Containers::of(pod), container, selector, allocatable).map_err(text)
    }
}

pub mod handlers {
    use super::*;
    use crate::worker::handlers as current;
    pub use crate::worker::handlers::*;

    #[deprecated(since = "0.4.0")]
    pub async fn run_hook(
        cri: &Cri,
        id: &str,
        container: &Container,
        hook: &LifecycleHandler,
        ip: &str,
    ) -> Result<(), String> {
        current::run_hook(cri, id, container, hook, ip)
            .await
            .map(drop)
            .map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub fn port(container: &Container, port: &IntOrString) -> Result<u16, String> {
        current::port(container, port).map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn tcp(host: &str, port: u16) -> Result<(), String> {
        current::tcp(host, port).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn http_get(
        container: &Container,
        get: &HTTPGetAction,
        ip: &str,
        agent: &str,
    ) -> Result<HttpAnswer, String> {
        current::http_get(container, get, ip, agent).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn grpc(host: &str, port: u16, service: &str) -> Result<(), String> {
        current::grpc(host, port, service).await.map_err(text)
    }
}

pub mod name {
    use super::*;
    use crate::resources::images::name as current;
    pub use crate::resources::images::name::*;

    #[deprecated(since = "0.4.0")]
    pub fn with_default_tag(image: &str) -> Result<String, String> {
        current::parse(image)
            .map(|reference| reference.with_default_tag())
            .map_err(text)
    }
}

pub mod ownership {
    use super::*;
    use crate::resources::volumes::ownership as current;
    pub use crate::resources::volumes::ownership::*;
    pub use current::apply as give;

    #[deprecated(since = "0.4.0")]
    pub async fn give_for(pod: &Pod, root: PathBuf, group: u32) -> Result<(), String> {
        current::apply_for_pod(pod, root, group).await.map_err(text)
    }
}

pub mod security {
    use super::*;
    use crate::rules::runtime::security as current;
    pub use crate::rules::runtime::security::*;

    #[deprecated(since = "0.4.0")]
    pub fn verify_non_root(pod: &Pod, container: &Container, image: &ImageUser) -> Result<(), String> {
        current::verify_non_root(pod, container, image).map_err(text)
    }
}

impl Csi {
    #[deprecated(since = "0.4.0")]
    pub async fn unmount_all(self: &Arc<Self>, pod_uid: &str) -> Result<(), String> {
        self.unpublish_all(pod_uid).await.map_err(text)
    }
}

impl Driver {
    #[deprecated(since = "0.4.0")]
    pub async fn connect(endpoint: &Path) -> Result<(Self, pb::NodeGetInfoResponse), String> {
        Self::open("", endpoint).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn stage(&self, request: pb::NodeStageVolumeRequest) -> Result<(), String> {
        self.node_stage(request).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn publish(&self, request: pb::NodePublishVolumeRequest) -> Result<(), String> {
        self.node_publish(request).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn expand(&self, request: pb::NodeExpandVolumeRequest) -> Result<(), String> {
        self.node_expand(request).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn unpublish(&self, request: pb::NodeUnpublishVolumeRequest) -> Result<(), String> {
        self.node_unpublish(request).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn unstage(&self, request: pb::NodeUnstageVolumeRequest) -> Result<(), String> {
        self.node_unstage(request).await.map_err(text)
    }
}

impl Drivers {
    #[deprecated(since = "0.4.0")]
    pub async fn initialize(&self) -> Result<(), String> {
        self.ensure_csi_node().await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn register(
        &self,
        registration: Registration,
        name: &str,
        endpoint: &Path,
        versions: &[String],
    ) -> Result<(), String> {
        self.add(registration, name, endpoint, versions)
            .await
            .map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn get(&self, name: &str) -> Result<Driver, String> {
        self.wait_for(name).await.map_err(text)
    }
}

impl NodeInfo {
    #[deprecated(since = "0.4.0")]
    pub fn new(driver: &str, answer: pb::NodeGetInfoResponse) -> Result<Self, String> {
        Self::from_response(driver, answer).map_err(text)
    }
}

impl Record {
    #[deprecated(since = "0.4.0")]
    pub async fn initialize(&self) -> Result<(), String> {
        self.ensure().await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn install(&self, info: &NodeInfo) -> Result<(), String> {
        self.publish(info).await.map_err(text)
    }

    #[deprecated(since = "0.4.0")]
    pub async fn uninstall(&self, driver: &str) -> Result<(), String> {
        self.unpublish(driver).await.map_err(text)
    }
}

impl Source {
    #[deprecated(since = "0.4.0")]
    pub fn check_lifecycle(&self, driver: Option<&CSIDriver>) -> Result<(), String> {
        self.validate_lifecycle(driver).map_err(text)
    }
}

impl Tokens {
    #[deprecated(since = "0.4.0")]
    pub async fn get(&self, pod: &Pod, audience: &str, expiration_s: i64) -> Result<Token, String> {
        self.token(pod, audience, expiration_s).await.map_err(text)
    }
}

impl Volumes {
    #[deprecated(since = "0.4.0")]
    pub async fn remove(&self, pod_uid: &str) -> Result<(), String> {
        self.tear_down(pod_uid).await.map_err(text)
    }
}
