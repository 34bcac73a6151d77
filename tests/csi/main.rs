//! A small CSI driver with its sidecars' parts, for scenarios: volumes are directories, brought to pods by bind mounts.
//!
//! ```text
//! csi-driver --name NAME --kubelet ROOT_DIR --data DIR
//! ```
//! It registers with the kubelet, makes and deletes volumes of claims that name it, and attaches them (`cluster`). Each
//! call of the kubelet becomes a line in `DIR/calls` (`node`).

mod cluster;
mod node;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Parser;
use keelson_proto::csi::v1::node_server::NodeServer;
use keelson_proto::pluginregistration::v1::registration_server::RegistrationServer;
use tokio::net::UnixListener;
use tonic::transport::Server;
use tonic::transport::server::Router;

/// A CSI driver of directories.
#[derive(Clone, Parser)]
struct Cli {
    /// Its name, and that of its provisioner
    #[arg(long)]
    name: String,
    /// The kubelet's root directory
    #[arg(long)]
    kubelet: PathBuf,
    /// Where volumes are
    #[arg(long)]
    data: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    keelson_base::tls::install_provider();
    let cli = Cli::parse();
    std::fs::create_dir_all(cli.data.join("volumes"))?;
    let client = kube::Client::try_default()
        .await
        .context("connect by $KUBECONFIG")?;
    let own = cli.kubelet.join("plugins").join(&cli.name);
    std::fs::create_dir_all(&own)?;
    let endpoint = own.join("csi.sock");
    let registration = cli
        .kubelet
        .join("plugins_registry")
        .join(format!("{}-reg.sock", cli.name));
    let driver = node::Driver::new(&cli.name, &endpoint, &cli.data);
    let serve = serve(
        &endpoint,
        Server::builder().add_service(NodeServer::new(driver.clone())),
    );
    let register = serve_registration(&registration, driver);
    let outcome = tokio::select! {
        outcome = serve => outcome,
        outcome = register => outcome,
        () = cluster::follow(client, &cli.name, &cli.data) => Ok(()),
        _ = end() => Ok(()),
    };
    std::fs::remove_file(registration).context("the registration's socket is gone")?;
    std::fs::remove_dir_all(own)?;
    outcome
}

async fn serve_registration(socket: &Path, driver: node::Driver) -> anyhow::Result<()> {
    serve(
        socket,
        Server::builder().add_service(RegistrationServer::new(driver)),
    )
    .await
}

async fn serve(socket: &Path, router: Router) -> anyhow::Result<()> {
    let listener = UnixListener::bind(socket).with_context(|| format!("listen at {}", socket.display()))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))?;
    router
        .serve_with_incoming(keelson_proto::unix::incoming(listener))
        .await?;
    Ok(())
}

async fn end() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    signal(SignalKind::terminate())?.recv().await;
    Ok(())
}
