//! Two recording CSI drivers whose volumes are tmpfs mounts: one stages its volumes, the other applies `fsGroup` itself
//! and reports usage.

use std::sync::Arc;

use anyhow::Result;
use keelson_proto::csi::v1::{self as csi, node_service_capability as capability};
use keelson_proto::pluginregistration::v1::PluginInfo;
use nix::mount::{MsFlags, mount, umount};
use serde_json::{Value, json};
use tonic::Status;

use super::grpc::{self, Answer, Call, encode};
use super::wire::Definitions;
use crate::host::{KUBELET_ROOT, WORK};
use crate::journal::Shared;
use crate::life::{self, text};

pub const DRIVERS: [&str; 2] = ["staged.csi.test", "direct.csi.test"];

struct Driver {
    name: &'static str,
    journal: Shared,
    definitions: Definitions,
}

pub fn start(journal: &Shared) -> Result<()> {
    std::fs::create_dir_all(format!("{KUBELET_ROOT}/plugins_registry"))?;
    for name in DRIVERS {
        let driver = Arc::new(Driver {
            name,
            journal: journal.clone(),
            definitions: Definitions::load()?,
        });
        let handle = move |call| std::future::ready(grpc::respond(driver.answer(&call)));
        grpc::listen(&format!("{WORK}/{name}.sock"), handle.clone())?;
        grpc::listen(&format!("{KUBELET_ROOT}/plugins_registry/{name}.sock"), handle)?;
    }
    Ok(())
}

/// The CSIDriver objects.
pub fn objects() -> [Value; 2] {
    let object = |name, policy, modes: &[&str], tokens| {
        json!({"kind": "CSIDriver", "metadata": {"name": name}, "spec": {
            "attachRequired": false, "podInfoOnMount": true, "fsGroupPolicy": policy,
            "volumeLifecycleModes": modes, "tokenRequests": tokens,
        }})
    };
    let modes = ["Persistent", "Ephemeral"];
    [
        object(DRIVERS[0], "ReadWriteOnceWithFSType", &modes, json!([])),
        object(DRIVERS[1], "File", &modes, json!([{"audience": "storage"}])),
    ]
}

#[derive(prost::Message)]
struct StatsRequest {
    #[prost(string, tag = "1")]
    volume_id: String,
    #[prost(string, tag = "2")]
    volume_path: String,
}

#[derive(prost::Message)]
struct StatsResponse {
    #[prost(message, repeated, tag = "1")]
    usage: Vec<Usage>,
}

#[derive(prost::Message)]
struct Usage {
    #[prost(int64, tag = "1")]
    available: i64,
    #[prost(int64, tag = "2")]
    total: i64,
    #[prost(int64, tag = "3")]
    used: i64,
    #[prost(int32, tag = "4")]
    unit: i32,
}

/// Figures that no file system has, if the request names a volume and the place where it is published.
fn usage(request: &StatsRequest) -> Answer {
    let saved = std::fs::read_to_string(format!("{}/../vol_data.json", request.volume_path))?;
    let is_published = std::fs::exists(format!("{}/stored", request.volume_path))?;
    if !is_published || !saved.contains(&format!("{:?}", request.volume_id)) {
        return Err(Status::not_found("no such volume"));
    }
    let usage = [(1, 900), (2, 70)].map(|(unit, total)| Usage {
        available: total - 20,
        total,
        used: 10 + i64::from(unit),
        unit,
    });
    encode(StatsResponse { usage: usage.into() })
}

impl Driver {
    fn answer(&self, call: &Call) -> Answer {
        use capability::rpc::Type;
        match call.method() {
            "GetInfo" => encode(PluginInfo {
                r#type: "CSIPlugin".into(),
                name: self.name.into(),
                endpoint: format!("{WORK}/{}.sock", self.name),
                supported_versions: vec!["1.0.0".into()],
            }),
            "NotifyRegistrationStatus" => encode(()),
            "NodeGetInfo" => encode("node".to_owned()),
            "NodeGetCapabilities" => {
                let types = match self.name == DRIVERS[0] {
                    true => vec![Type::StageUnstageVolume],
                    false => vec![
                        Type::VolumeMountGroup,
                        Type::SingleNodeMultiWriter,
                        Type::GetVolumeStats,
                    ],
                };
                let capability = |kind: Type| csi::NodeServiceCapability {
                    r#type: Some(capability::Type::Rpc(capability::Rpc { r#type: kind.into() })),
                };
                encode(csi::NodeGetCapabilitiesResponse {
                    capabilities: types.into_iter().map(capability).collect(),
                })
            }
            "NodeGetVolumeStats" => usage(&call.decode()?),
            method => {
                let request = self
                    .definitions
                    .decode(&format!(".csi.v1.{method}Request"), &call.message);
                self.change(
                    method,
                    request.map_err(|error| Status::unimplemented(error.to_string()))?,
                )
            }
        }
    }

    fn change(&self, method: &str, mut request: Value) -> Answer {
        let id = text(&request["volume_id"]).to_owned();
        let namespace = text(&request["volume_context"]["csi.storage.k8s.io/pod.namespace"]);
        let mut journal = self.journal.lock();
        let number = (life::number_in(&id).or(life::number_in(namespace)))
            .or(journal.owners.get(&id).copied())
            .ok_or_else(|| Status::not_found("no such volume"))?;
        journal.owners.insert(id.clone(), number);
        let volume = if id.starts_with("csi-") { "inline" } else { "claim" };
        let entry = journal.entry(number);
        if entry.spend_fault(&format!("{method} {volume}")) {
            journal.note_call(number, format!("{method} {volume} (fails)"), Value::Null);
            return Err(Status::internal("scripted failure"));
        }
        if method == "NodeUnpublishVolume" {
            request["whileRunning"] = json!(entry.running_containers());
        }
        let target = text(&request["target_path"]).to_owned();
        journal.note_call(number, format!("{method} {volume}"), request);
        drop(journal);
        match method {
            "NodePublishVolume" if !std::fs::exists(format!("{target}/stored"))? => {
                std::fs::create_dir_all(&target)?;
                mount(
                    Some("csi"),
                    &*target,
                    Some("tmpfs"),
                    MsFlags::empty(),
                    Some("mode=755"),
                )
                .map_err(std::io::Error::from)?;
                std::fs::write(format!("{target}/stored"), "data")?;
            }
            "NodeUnpublishVolume" if umount(&*target).is_ok() => std::fs::remove_dir(&target)?,
            _ => {}
        }
        encode(())
    }
}
