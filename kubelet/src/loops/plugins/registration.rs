//! The registration handshake with CSI, DRA and device plugins.

use super::Inputs;
use crate::resources::volumes::csi::{self, drivers::Registration};
use crate::resources::{cri, devices};
use crate::system::socket;
use keelson_proto::pluginregistration::v1::{
    InfoRequest, PluginInfo, RegistrationStatus, registration_client::RegistrationClient,
};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a plugin is not registered.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{action} at socket {}: {}", .socket.display(), cri::describe(.status))]
    Call {
        action: &'static str,
        socket: PathBuf,
        status: tonic::Status,
    },
    #[error("no handler registered for plugin type: {0} at socket {socket}", socket = .1.display())]
    UnknownType(String, PathBuf),
    #[error("plugin {step} failed with err: {0}", step = step(matches!(.0, csi::Error::Invalid { .. })))]
    Csi(#[from] csi::Error),
    #[error(
        "plugin {step} failed with err: {0}",
        step = step(matches!(.0, devices::Error::Version(_) | devices::Error::ResourceName(_)))
    )]
    Device(#[from] devices::Error),
}

fn step(is_invalid: bool) -> &'static str {
    if is_invalid { "validation" } else { "registration" }
}

/// Registers the plugin at a socket. For a CSI driver, sets `name` as soon as it is known.
pub(super) async fn register(
    registration: Registration,
    socket: &Path,
    name: &OnceLock<String>,
    inputs: &Inputs,
) -> Result<(), Error> {
    let mut client = RegistrationClient::new(socket::channel(socket.to_owned()));
    let failed = |action, status| Error::Call {
        action,
        socket: socket.into(),
        status,
    };
    let info = (client.get_info(socket::request(InfoRequest {}, TIMEOUT)).await)
        .map_err(|status| failed("failed to get plugin info using RPC GetInfo", status))?
        .into_inner();
    let outcome = match info.r#type.as_str() {
        "CSIPlugin" => {
            // A plugin that answers another name the next time is not the one of this socket any more.
            let name = name.get_or_init(|| info.name.clone());
            let endpoint = endpoint(&info, socket);
            inputs.wait_for_node().await;
            inputs
                .csi_drivers
                .add(registration, name, &endpoint, &info.supported_versions)
                .await
                .map_err(Error::from)
        }
        "DRAPlugin" => inputs
            .claims
            .register(
                registration,
                &info.name,
                endpoint(&info, socket),
                &info.supported_versions,
            )
            .map_err(Error::from),
        "DevicePlugin" => inputs
            .devices
            .connect(&info.name, endpoint(&info, socket), &info.supported_versions)
            .await
            .map_err(Error::from),
        other => Err(Error::UnknownType(other.into(), socket.into())),
    };
    let error = outcome.as_ref().err().map(Error::to_string).unwrap_or_default();
    let status = RegistrationStatus {
        plugin_registered: outcome.is_ok(),
        error: match error.is_empty() {
            true => error,
            false => format!("RegisterPlugin error -- {error}"),
        },
    };
    let notified = client
        .notify_registration_status(socket::request(status, TIMEOUT))
        .await;
    outcome?;
    notified
        .map(drop)
        .map_err(|status| failed("failed to send registration status", status))
}

fn endpoint(info: &PluginInfo, socket: &Path) -> PathBuf {
    match info.endpoint.as_str() {
        "" => socket.to_owned(),
        endpoint => PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint)),
    }
}
