//! Keelson's store and API server on a copy of the cluster's data, for an adoption and for a trial of new settings.
//!
//! They listen on loopback, at ports that no other client knows. They trust only a CA that is made for them, unless the
//! caller gives the API server other flags.

pub(super) mod flags;

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Context;
use keelson_base::fatal::{Cause, FILE_VARIABLE};
use kube::Client;
use serde_json::json;

use self::flags::Flags;
use crate::certificates::pki::{self, Leaf, Policy};
use crate::host::scratch::Scratch;
use crate::host::store_client;
use crate::host::store_client::Store;
use crate::io::{files, process};
use crate::model::configuration::with_extra_args;
use crate::model::layout;
use crate::model::settings::Settings;
use crate::operations::api;

const START_LIMIT: Duration = Duration::from_secs(300);
const CAUSE_FILE: &str = "cause.json";
const KUBECONFIG: &str = "own.conf";
/// The replica's CA, in its directory. The API server must trust it, or [`Replica::config`] does not work.
pub(super) const CA_FILE: &str = "ca.crt";
pub(super) const KEYS_FLAG: &str = "encryption-provider-config";
/// The API server's flags that affect how it reads stored objects.
pub(super) const READING_FLAGS: [&str; 4] = [
    KEYS_FLAG,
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
/// With these, the API server trusts only the replica's own client.
const PRIVATE_FLAGS: [&str; 6] = [
    "--anonymous-auth=false",
    "--authorization-mode=RBAC",
    "--client-ca-file=ca.crt",
    "--service-account-issuer=replica",
    "--service-account-key-file=sa.pub",
    "--service-account-signing-key-file=sa.key",
];
const SERVER_FLAGS: [&str; 8] = [
    "--bind-address=127.0.0.1",
    "--tls-cert-file=own.crt",
    "--tls-private-key-file=own.key",
    "--etcd-cafile=ca.crt",
    "--etcd-certfile=own.crt",
    "--etcd-keyfile=own.key",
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
    /// Starts a replica of the data that upstream's server has stored, and waits until it is ready.
    pub(super) async fn start(settings: &Settings) -> anyhow::Result<(Self, Client)> {
        // Upstream's server has no keys of kubeadm's, and the adoption has not written any yet.
        let has_keys = !crate::model::encryption::is_managed(&settings.cluster);
        let is_used = |name: &str| READING_FLAGS.contains(&name) && (has_keys || name != KEYS_FLAG);
        let mut replica = Self::launch(settings, |dir| {
            let reading = Flags::of(settings, "kube-apiserver")?.for_replica(dir, is_used)?;
            Ok(with_extra_args(PRIVATE_FLAGS.map(str::to_owned).into(), &reading))
        })?;
        let client = keelson_client::connect_config(replica.config().await?, "kubeadm")?;
        replica.wait(async || api::get(&client, "/readyz").await).await?;
        Ok((replica, client))
    }

    /// Copies the store that `settings` name, and starts both programs. `server_flags` gets the replica's directory
    /// before the data is copied, and returns the flags that say how the API server reads and whom it trusts.
    pub(super) fn launch(
        settings: &Settings,
        server_flags: impl FnOnce(&Path) -> anyhow::Result<Vec<String>>,
    ) -> anyhow::Result<Self> {
        let mut replica = Self {
            programs: Vec::new(),
            scratch: Scratch::beside(&settings.store_dir())?,
        };
        let dir = replica.scratch.path().to_owned();
        issue_credentials(&dir)?;
        let server_flags = server_flags(&dir)?;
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
        flags = server_flags;
        flags.extend([
            format!("--etcd-servers={store}"),
            format!("--secure-port={}", ports[0]),
            format!("--advertise-address={}", settings.node.address),
        ]);
        replica.spawn("kube-apiserver", &SERVER_FLAGS, &flags)?;
        write_kubeconfig(&dir, &server)?;
        Ok(replica)
    }

    /// How to reach the API server with every right.
    pub(super) async fn config(&self) -> anyhow::Result<kube::Config> {
        let path = self.scratch.path().join(KUBECONFIG);
        Ok(keelson_client::load_config_at(Some(path.as_path()), None).await?)
    }

    /// Repeats an attempt until it succeeds, and fails as soon as a program has ended.
    pub(super) async fn wait<T>(
        &mut self,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let outcome = api::retry(START_LIMIT, async || match self.failure() {
            Some(failure) => Ok(Err(failure)),
            None => attempt().await.map(Ok),
        });
        outcome.await?
    }

    fn failure(&mut self) -> Option<anyhow::Error> {
        let ended = self
            .programs
            .iter_mut()
            .find_map(|program| program.try_wait().ok()?);
        match Cause::read(&self.scratch.path().join(CAUSE_FILE)) {
            Some(cause) => Some(anyhow::Error::msg(cause.message)),
            None => ended.map(|status| anyhow::anyhow!("one of its programs has ended ({status})")),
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

fn write_kubeconfig(dir: &Path, server: &str) -> anyhow::Result<()> {
    let [ca, cert, key] = [CA_FILE, "own.crt", "own.key"].map(|name| dir.join(name));
    let config = json!({
        "clusters": [{"name": "own", "cluster": {"server": server, "certificate-authority": ca}}],
        "users": [{"name": "own", "user": {"client-certificate": cert, "client-key": key}}],
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        "current-context": "own",
    });
    files::write_secret(&dir.join(KUBECONFIG), &config.to_string())
}
