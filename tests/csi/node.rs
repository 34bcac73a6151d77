//! The driver on its node: what the kubelet asks of it.

use std::io::Write;
use std::path::{Path, PathBuf};

use keelson_proto::csi::v1::{self as csi, node_service_capability as capability};
use keelson_proto::pluginregistration::v1 as registration;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use tonic::{Request, Response, Status};

/// Answers the kubelet.
#[derive(Clone)]
pub struct Driver {
    name: String,
    endpoint: PathBuf,
    data: PathBuf,
}

type Answer<T> = Result<Response<T>, Status>;

impl Driver {
    pub fn new(name: &str, endpoint: &Path, data: &Path) -> Self {
        Driver {
            name: name.to_owned(),
            endpoint: endpoint.to_owned(),
            data: data.to_owned(),
        }
    }

    fn note(&self, line: &str) -> std::io::Result<()> {
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.data.join("calls"));
        writeln!(file?, "{line}")
    }
}

/// Mounts a directory on another one, unless that is done.
fn bind(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    if !is_mounted(to)? {
        mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

fn unbind(place: &Path) -> std::io::Result<()> {
    if is_mounted(place)? {
        umount2(place, MntFlags::empty())?;
    }
    Ok(())
}

fn is_mounted(place: &Path) -> std::io::Result<bool> {
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    let place = place.to_string_lossy();
    Ok(table.lines().any(|line| line.split(' ').nth(4) == Some(&*place)))
}

#[tonic::async_trait]
impl registration::registration_server::Registration for Driver {
    async fn get_info(&self, _: Request<registration::InfoRequest>) -> Answer<registration::PluginInfo> {
        Ok(Response::new(registration::PluginInfo {
            r#type: "CSIPlugin".into(),
            name: self.name.clone(),
            endpoint: self.endpoint.to_string_lossy().into_owned(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Answer<registration::RegistrationStatusResponse> {
        let status = request.into_inner();
        self.note(&format!(
            "registered {} {}",
            status.plugin_registered, status.error
        ))?;
        Ok(Response::new(registration::RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl csi::node_server::Node for Driver {
    async fn node_get_info(&self, _: Request<csi::NodeGetInfoRequest>) -> Answer<csi::NodeGetInfoResponse> {
        let segments = [(format!("{}/zone", self.name), "here".to_owned())].into();
        let limit = std::fs::read_to_string(self.data.join("volume-limit")).unwrap_or_default();
        Ok(Response::new(csi::NodeGetInfoResponse {
            node_id: "this-one".into(),
            max_volumes_per_node: limit.trim().parse().unwrap_or(2),
            accessible_topology: Some(csi::Topology { segments }),
        }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Answer<csi::NodeGetCapabilitiesResponse> {
        use capability::rpc::Type;
        let can = [Type::StageUnstageVolume, Type::ExpandVolume].map(|r#type| {
            let rpc = capability::Rpc {
                r#type: r#type.into(),
            };
            csi::NodeServiceCapability {
                r#type: Some(capability::Type::Rpc(rpc)),
            }
        });
        Ok(Response::new(csi::NodeGetCapabilitiesResponse {
            capabilities: can.into(),
        }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<csi::NodeExpandVolumeRequest>,
    ) -> Answer<csi::NodeExpandVolumeResponse> {
        let asked = request.into_inner();
        let capacity_bytes = asked.capacity_range.unwrap_or_default().required_bytes;
        if self.data.join("refuse-expansion").exists() {
            return Err(Status::failed_precondition("the volume is in use"));
        }
        self.note(&format!("expand {} to {capacity_bytes}", asked.volume_id))?;
        Ok(Response::new(csi::NodeExpandVolumeResponse { capacity_bytes }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Answer<csi::NodeStageVolumeResponse> {
        let asked = request.into_inner();
        let Some(directory) = asked.publish_context.get("directory") else {
            return Err(Status::invalid_argument("not attached"));
        };
        self.note(&format!("stage {}", asked.volume_id))?;
        bind(Path::new(directory), Path::new(&asked.staging_target_path))?;
        Ok(Response::new(csi::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Answer<csi::NodeUnstageVolumeResponse> {
        let asked = request.into_inner();
        unbind(Path::new(&asked.staging_target_path))?;
        self.note(&format!("unstage {}", asked.volume_id))?;
        Ok(Response::new(csi::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Answer<csi::NodePublishVolumeResponse> {
        let asked = request.into_inner();
        let told = |key: &str| {
            asked
                .volume_context
                .get(&format!("csi.storage.k8s.io/{key}"))
                .cloned()
        };
        let pod = told("pod.name").unwrap_or_default();
        let tokens = told("serviceAccount.tokens").unwrap_or_default();
        let tokens = serde_json::from_str(&tokens).unwrap_or(serde_json::Value::Null);
        let token = tokens["storage"]["token"].as_str().map(|_| " token");
        let secrets: String = asked.secrets.keys().map(|key| format!(" {key}")).collect();
        let given = format!("{secrets}{}", token.unwrap_or_default());
        self.note(&format!("publish {} to {pod}{given}", asked.volume_id))?;
        let mut from = PathBuf::from(&asked.staging_target_path);
        if told("ephemeral").as_deref() == Some("true") {
            // It lives and dies with its pod.
            from = self.data.join("volumes").join(&asked.volume_id);
            std::fs::create_dir_all(&from)?;
            std::fs::write(from.join("pod"), format!("made for {pod}\n"))?;
        }
        bind(&from, Path::new(&asked.target_path))?;
        Ok(Response::new(csi::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Answer<csi::NodeUnpublishVolumeResponse> {
        let asked = request.into_inner();
        unbind(Path::new(&asked.target_path))?;
        if asked.volume_id.starts_with("csi-") {
            std::fs::remove_dir_all(self.data.join("volumes").join(&asked.volume_id))?;
        }
        self.note(&format!("unpublish {}", asked.volume_id))?;
        Ok(Response::new(csi::NodeUnpublishVolumeResponse {}))
    }
}
