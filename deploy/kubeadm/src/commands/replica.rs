//! Keelson's store and API server on a copy of etcd's data.
//!
//! They listen on loopback and trust only a CA that is made for them, so no other client can reach the copy.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Context;
use keelson_base::fatal::{Cause, FILE_VARIABLE};
use kube::Client;
use serde_json::json;

use crate::certificates::pki::{self, Leaf, Policy};
use crate::host::scratch::Scratch;
use crate::host::store_client;
use crate::host::store_client::Store;
use crate::io::process;
use crate::model::configuration::{parse_flags, with_extra_args};
use crate::model::layout;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::units;

const START_LIMIT: Duration = Duration::from_secs(300);
const CAUSE_FILE: &str = "cause.json";
/// The API server's flags that affect how it reads stored objects.
const READING_FLAGS: [&str; 4] = [
    "encryption-provider-config",
    "etcd-prefix",
    "feature-gates",
    "service-cluster-ip-range",
];
/// The paths are relative to the scratch directory.
const STORE_FLAGS: [&str; 8] = [
    "--cert-file=own.crt",
    "--key-file=own.key",
    "--trusted-ca-file=ca.crt",
    "--client-cert-auth=true",
    "--peer-cert-file=own.crt",
    "--peer-key-file=own.key",
    "--peer-trusted-ca-file=ca.crt",
    "--peer-client-cert-auth=true",
];
const SERVER_FLAGS: [&str; 14] = [
    "--bind-address=127.0.0.1",
    "--anonymous-auth=false",
    "--authorization-mode=RBAC",
    "--client-ca-file=ca.crt",
    "--tls-cert-file=own.crt",
    "--tls-private-key-file=own.key",
    "--etcd-cafile=ca.crt",
    "--etcd-certfile=own.crt",
    "--etcd-keyfile=own.key",
    "--service-account-issuer=replica",
    "--service-account-key-file=sa.pub",
    "--service-account-signing-key-file=sa.key",
    "--endpoint-reconciler-type=none",
    // The cluster's webhooks must not see writes to the copy.
    "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook",
];

/// Dropping it ends both programs and deletes the copy.
pub(super) struct Replica {
    programs: Vec<Child>,
    scratch: Scratch,
}

impl Replica {
    pub(super) async fn start(settings: &Settings) -> anyhow::Result<(Self, Client)> {
        let mut replica = Self {
            programs: Vec::new(),
            scratch: Scratch::beside(&settings.store_dir())?,
        };
        let dir = replica.scratch.path().to_owned();
        issue_credentials(&dir)?;
        Store::of(settings).save_snapshot(&dir.join("snapshot.db"))?;
        let ports = free_ports()?;
        let [server, store, peer] = ports.map(|port| format!("https://127.0.0.1:{port}"));
        let mut flags = vec![
            "--name=replica".to_owned(),
            "--data-dir=data".to_owned(),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=replica={peer}"),
        ];
        // The server's own writes get revisions that etcd does not have.
        let restore = [
            "restore",
            "snapshot.db",
            "--bump-revision=1000000000",
            "--mark-compacted",
        ];
        process::output(
            store_client::command()?
                .current_dir(&dir)
                .args(restore)
                .args(&flags),
        )?;
        flags.extend([
            format!("--listen-peer-urls={peer}"),
            format!("--listen-client-urls={store}"),
            format!("--advertise-client-urls={store}"),
            format!("--quota-backend-bytes={}", 64_u64 << 30),
        ]);
        replica.spawn("kube-store", &STORE_FLAGS, &flags)?;
        flags = reading_flags(settings)?;
        flags.extend([
            format!("--etcd-servers={store}"),
            format!("--secure-port={}", ports[0]),
            format!("--advertise-address={}", settings.node.address),
        ]);
        replica.spawn("kube-apiserver", &SERVER_FLAGS, &flags)?;
        let client = connect(&dir, &server).await?;
        let failure = api::retry(START_LIMIT, async || match Cause::read(&dir.join(CAUSE_FILE)) {
            None => api::get(&client, "/readyz").await.map(|_| None),
            cause => Ok(cause),
        });
        match failure.await? {
            Some(cause) => Err(anyhow::Error::msg(cause.message)),
            None => Ok((replica, client)),
        }
    }

    /// The program also ends if this one is killed.
    fn spawn(&mut self, name: &str, fixed: &[&str], flags: &[String]) -> anyhow::Result<()> {
        let dir = self.scratch.path();
        let child = Command::new("setpriv")
            .arg("--pdeathsig=KILL")
            .arg(layout::bin_dir()?.join(name))
            .args(fixed)
            .args(flags)
            .current_dir(dir)
            .env_clear()
            .env(FILE_VARIABLE, dir.join(CAUSE_FILE))
            .stderr(File::create(dir.join(format!("{name}.log")))?)
            .spawn();
        self.programs
            .push(child.with_context(|| format!("run {name} with setpriv"))?);
        Ok(())
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        for program in &mut self.programs {
            _ = program.kill().and_then(|()| program.wait());
        }
    }
}

fn free_ports() -> std::io::Result<[u16; 3]> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let [a, b, c] = [bind()?, bind()?, bind()?].map(|listener| listener.local_addr());
    Ok([a?, b?, c?].map(|address| address.port()))
}

fn issue_credentials(dir: &Path) -> anyhow::Result<()> {
    let leaf = Leaf {
        server: true,
        sans: vec!["127.0.0.1".to_owned()],
        ..Leaf::client("own", "ca", pki::subject("kubeadm", &["system:masters"]))
    };
    pki::ensure_ca(dir, "ca", "replica", Policy::default())?;
    pki::ensure_leaf(dir, &leaf, Policy::default())?;
    pki::ensure_service_account_key(dir, Policy::default()).map(drop)
}

async fn connect(dir: &Path, server: &str) -> anyhow::Result<Client> {
    let [ca, cert, key] = ["ca.crt", "own.crt", "own.key"].map(|name| dir.join(name));
    let config = json!({
        "clusters": [{"name": "own", "cluster": {"server": server, "certificate-authority": ca}}],
        "users": [{"name": "own", "user": {"client-certificate": cert, "client-key": key}}],
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        "current-context": "own",
    });
    api::connect_text(&config.to_string()).await
}

/// Those of the node's unit, with paths as the host sees them.
fn reading_flags(settings: &Settings) -> anyhow::Result<Vec<String>> {
    let unit = units::of(settings)?
        .into_iter()
        .find(|unit| unit.name == "kube-apiserver");
    let mut flags = parse_flags(
        unit.context("this node has no API server")?
            .command
            .iter()
            .skip(1),
    );
    flags.retain(|arg| READING_FLAGS.contains(&&*arg.name));
    if crate::model::encryption::is_managed(&settings.cluster) {
        // Upstream's server has no keys, and the adoption has not written any yet.
        flags.retain(|arg| arg.name != "encryption-provider-config");
    }
    for arg in flags
        .iter_mut()
        .filter(|arg| arg.name == "encryption-provider-config")
    {
        let volumes = settings.cluster.config.api_server.extra_volumes.iter();
        let inner = volumes
            .filter(|volume| Path::new(&arg.value).starts_with(&volume.mount_path))
            .max_by_key(|volume| volume.mount_path.len());
        if let Some(volume) = inner {
            arg.value = arg
                .value
                .replacen(volume.mount_path.trim_end_matches('/'), &volume.host_path, 1);
        }
    }
    Ok(with_extra_args(Vec::new(), &flags))
}
