//! An ordered upgrade. The new release's kubeadm performs it, while this one stands by to undo it.

use std::fs::File;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_base::fatal::{self, Cause};

use crate::commands::upgrade::gate::Gate;
use crate::commands::upgrade::snapshot::Snapshot;
use crate::host::package::Unpacked;
use crate::host::release;
use crate::host::scratch::Scratch;
use crate::io::output::{say, warn};
use crate::io::{files, process, stream, yaml};
use crate::model::layout::Layout;
use crate::model::local_settings;
use crate::model::orders::{Package, Upgrade};
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::operations::rollout::unchanged::release_name;
use crate::operations::status::local::INSTALLED;
use crate::operations::upload_undo::{DocumentHost, Documents, UploadUndo};
use crate::operations::{api, transfer};
use crate::render::units;

/// How long the API and the package's server may be unreachable, as after a boot.
const CONNECT_LIMIT: Duration = Duration::from_secs(180);
const UPGRADE_LIMIT: Duration = Duration::from_secs(3600);

pub(super) async fn run(
    settings: &Settings,
    action: &Upgrade,
    package: Option<&Package>,
    lock: File,
) -> anyhow::Result<()> {
    let layout = &settings.layout;
    let scratch = Scratch::beside(&layout.releases())?;
    let (mut dir, mut unpacked) = (settings.bin_dir.clone(), None);
    if let Some(package) = package {
        dir = layout.releases().join(release_name(package));
        if dir != settings.bin_dir || !dir.join(INSTALLED).exists() {
            let fetched = fetch(layout, package, scratch.path())
                .await
                .context("nothing was changed")?;
            files::remove_file(&dir.join(INSTALLED))?;
            release::stage_from(&fetched.programs(), &dir)?;
            unpacked = Some(fetched);
        }
    }
    api::retry(CONNECT_LIMIT, async || {
        api::probe(&api::kubelet(settings).await?).await
    })
    .await
    .context("nothing was changed, because the API is not ready")?;
    // This release's own kubeadm leaves a snapshot that this program can use.
    let before = match dir == settings.bin_dir {
        true => None,
        false => Some(Before::capture(settings, action).await?),
    };
    drop(lock);
    if let Err(mut error) = switch(settings, action, &dir, scratch.path()).await {
        let _lock = layout.lock()?;
        if let Some(before) = before {
            before.prepare_rollback(settings)?;
        }
        // The new kubeadm has rolled back, unless it crashed or failed after its commit.
        if layout.rollback().exists() {
            crate::commands::upgrade::roll_back(layout)
                .await
                .with_context(|| format!("{error:#}; the rollback failed too"))?;
            error = error.context("the node was rolled back after the new kubeadm ended with this error");
        }
        if dir != settings.bin_dir {
            crate::commands::reset::remove_dir(&dir)?;
        }
        return Err(error);
    }
    if let Some(unpacked) = unpacked {
        unpacked
            .install()
            .context("the components are upgraded, but the package is not installed")?;
        files::write_public(&dir.join(INSTALLED), "")?;
    }
    Ok(())
}

/// What this release needs to undo the work of another release's kubeadm.
struct Before {
    snapshot: Snapshot,
    record: String,
    /// Only the first node uploads.
    stored: Option<Documents>,
}

impl Before {
    async fn capture(settings: &Settings, action: &Upgrade) -> anyhow::Result<Self> {
        let stored = match action.documents {
            Some(_) => {
                Some(api::retry(CONNECT_LIMIT, async || Machine.read_documents(settings).await).await?)
            }
            None => None,
        };
        Ok(Self {
            snapshot: Snapshot::capture(&Machine, settings)?,
            record: files::read(&settings.layout.record())?,
            stored,
        })
    }

    /// Saves the snapshot, unless the other kubeadm has rolled back by itself.
    fn prepare_rollback(self, settings: &Settings) -> anyhow::Result<()> {
        if !settings.layout.rollback().exists() {
            if files::read(&settings.layout.record())? == self.record {
                return Ok(());
            }
            if let Some(Err(error)) = self.stored.map(|stored| save_upload_undo(settings, stored)) {
                warn(format!(
                    "the cluster's ConfigMaps may keep the new settings: {error:#}"
                ));
            }
        }
        self.snapshot.save(&Machine)
    }
}

/// For a rollback after the new kubeadm's commit, which has removed its own record of the upload.
fn save_upload_undo(old: &Settings, stored: Documents) -> anyhow::Result<()> {
    let mut new = Settings::load(&old.layout)?.context("this node's record is missing")?;
    new.cluster = local_settings::shared(&new)?;
    UploadUndo::new(stored, old, &new)?.save(&Machine, &old.layout)
}

/// Nothing reads the download before its checksum matches the signed one.
async fn fetch(layout: &Layout, package: &Package, dir: &Path) -> anyhow::Result<Unpacked> {
    say(
        "upgrade",
        format!("Downloading {} from {}", package.sha256, package.server),
    );
    let (path, file) = (format!("/packages/{}", package.sha256), dir.join("package"));
    let (_client, body) = api::retry(CONNECT_LIMIT, async || {
        transfer::get(layout, package.server, &path).await
    })
    .await?;
    let sha256 = stream::receive(body, package.bytes, tokio::fs::File::create(&file).await?).await?;
    ensure!(
        sha256 == package.sha256,
        "the download is not the package that was signed"
    );
    Unpacked::new(&file, dir)
}

async fn switch(settings: &Settings, action: &Upgrade, release: &Path, scratch: &Path) -> anyhow::Result<()> {
    let [cluster, config] = ["cluster.json", "config.yaml"].map(|name| scratch.join(name));
    files::write_secret(&cluster, &action.cluster.to_string())?;
    let mut command = process::limited(&release.join("kubeadm"), UPGRADE_LIMIT);
    let verb = if action.documents.is_some() {
        "apply"
    } else {
        "node"
    };
    command
        .args(["upgrade", verb, "--yes", "--ordered-settings"])
        .arg(cluster);
    command.args(
        action
            .health_timeout
            .map(|limit| format!("--health-timeout={}", String::from(limit))),
    );
    if let Some(documents) = action.documents.as_ref().filter(|all| !all.is_empty()) {
        files::write_secret(&config, &yaml::render_all(documents))?;
        command.arg("--config").arg(config);
    }
    run_kubeadm(&mut command, &scratch.join("cause.json"))?;
    if release == settings.bin_dir {
        return Ok(());
    }
    // A node without a working agent could take no further order, and the gate of 0.5 does not try the agent.
    Gate::confirm_running(settings, units::AGENT).await
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Reported(Cause),
    /// Releases before 0.4 only print their error.
    #[error("the new kubeadm failed")]
    Unreported,
    #[error("the new kubeadm crashed or timed out ({0})")]
    Crashed(ExitStatus),
}

fn run_kubeadm(command: &mut Command, cause: &Path) -> anyhow::Result<()> {
    command.env(fatal::FILE_VARIABLE, cause).stdin(Stdio::null());
    let status = command.status().context("run the new kubeadm")?;
    let failure = match (status.code(), Cause::read(cause)) {
        (Some(0), _) => return Ok(()),
        (_, Some(cause)) => Failure::Reported(cause),
        (Some(1 | 2), None) => Failure::Unreported,
        (_, None) => Failure::Crashed(status),
    };
    Err(failure.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_cause_of_a_failure_from_its_file() {
        for (script, expected) in [
            (
                r#"echo '{"code": "Other", "message": "a"}' > $KEELSON_FATAL_FILE; exit 1"#,
                "a",
            ),
            ("exit 1", "the new kubeadm failed"),
            (
                "exit 124",
                "the new kubeadm crashed or timed out (exit status: 124)",
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let outcome = run_kubeadm(Command::new("sh").args(["-c", script]), &dir.path().join("cause"));
            assert_eq!(outcome.unwrap_err().to_string(), expected);
        }
    }
}
