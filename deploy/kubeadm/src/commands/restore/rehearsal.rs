//! `kubeadm restore --rehearse`: restores a backup in [isolation](super::isolation), starts it and reads it.
//!
//! The node keeps the backup's name, address and paths, so the programs get the flags of its units unchanged.
//! No kubelet, controller, add-on or agent runs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use keelson_base::fatal::Cause;
use keelson_base::settings::CHECK_VARIABLE;
use kube::Client;
use serde_json::Value;

use super::contents::Contents;
use super::isolation;
use crate::certificates::kubeconfig;
use crate::certificates::pki::{self, Made, Policy, Validity};
use crate::io::output::{say, warn};
use crate::io::{files, process};
use crate::model::configuration::{Volume, parse_flags};
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::backup::{Manifest, SNAPSHOT};
use crate::operations::{api, encryption, shared_keys};
use crate::render::units::{self, Unit};

const PHASE: &str = "rehearsal";
const FAILED: &str = "the backup failed its rehearsal";
const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
#[error(
    "the store starts, but the rehearsal cannot tell whether the API server would: it needs a KMS plugin, which is \
     outside the isolation"
)]
struct NeedsKms;

/// `dir` holds the unpacked backup, and gets every file that the rehearsal writes.
pub(crate) fn run(manifest: &Manifest, dir: &Path) -> anyhow::Result<()> {
    let (settings, root) = (settings_of(manifest), dir.join("root"));
    files::create_private_dir(&root)?;
    files::rename(&dir.join(SNAPSHOT), &root.join(SNAPSHOT))?;
    say(
        PHASE,
        "Restoring into a private root directory without a network; the paths below are inside it",
    );
    isolation::run(&root, settings.node.address, || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        match runtime.block_on(Box::pin(rehearse(manifest, &settings))) {
            Err(error) if !error.is::<NeedsKms>() => Err(error.context(FAILED)),
            outcome => outcome,
        }
    })?;
    say(PHASE, "The backup would start. This machine is unchanged");
    Ok(())
}

/// The backed-up node as the only control node.
fn settings_of(manifest: &Manifest) -> Settings {
    let mut settings = manifest.settings.clone();
    settings.cluster = super::cluster_of(manifest);
    settings.node.initial_cluster = None;
    settings.bin_dir = isolation::PROGRAMS.into();
    settings
}

async fn rehearse(manifest: &Manifest, settings: &Settings) -> anyhow::Result<()> {
    write_files(manifest, settings)?;
    files::create_dirs(&settings.store_dir())?;
    let program = Command::new(settings.bin_dir.join("kube-store"));
    super::fill_store(program, settings, &Path::new("/").join(SNAPSHOT))?;
    let all = units::of(settings)?;
    let unit = |name: &str| {
        let found = all.iter().find(|unit| unit.name == name);
        found.with_context(|| format!("the backed-up node has no {name}"))
    };
    for name in ["kube-controller-manager", "kube-scheduler"] {
        check_settings(unit(name)?)?;
    }
    say(
        PHASE,
        "The controller manager and the scheduler accept their settings",
    );
    let (member, server) = (unit("kube-store")?, unit("kube-apiserver")?);
    mount_volumes(member)?;
    mount_volumes(server)?;
    let mut programs = vec![Program::start(settings, member)?];
    if uses_kms(server) {
        wait(settings, &mut programs, async || store_answers(settings)).await?;
        return Err(NeedsKms.into());
    }
    programs.push(Program::start(settings, server)?);
    let client = connect(settings).await?;
    wait(settings, &mut programs, async || {
        api::get(&client, "/readyz").await.map(drop)
    })
    .await?;
    say(
        PHASE,
        "The store and the API server are ready; reading every object",
    );
    let contents = Contents::read(&client).await?;
    contents.print(PHASE);
    contents.require_readable()
}

/// Writes what a restore writes before it starts the control plane.
fn write_files(manifest: &Manifest, settings: &Settings) -> anyhow::Result<()> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    let dir = layout.pki();
    shared_keys::write(settings, &manifest.keys)?;
    if let Some(saved) = &manifest.files {
        saved.restore(&manifest.settings, settings)?;
    }
    for (file, common_name) in pki::CAS {
        let is_expected = file != "etcd/ca" || manifest.settings.cluster.is_stacked();
        let is_new = pki::ensure_ca(&dir, file, common_name, policy)? == Made::New;
        ensure!(
            !is_new || file != "ca",
            "it lacks ca.crt, so no node could return"
        );
        if is_new && is_expected {
            warn(format!(
                "the backup lacks {file}.crt, so a restore makes a new CA"
            ));
        }
        let end = Validity::of(&files::read(&layout.pki_file(&format!("{file}.crt")))?)?.end;
        ensure!(end > jiff::Timestamp::now(), "{file}.crt expired at {end}");
    }
    if pki::ensure_service_account_key(&dir, policy)? == Made::New {
        warn("the backup lacks sa.key, so a restore invalidates all service account tokens");
    }
    for leaf in pki::leaves(settings)? {
        pki::ensure_leaf(&dir, &leaf, policy)?;
    }
    for identity in kubeconfig::identities(settings) {
        let is_used = ["super-admin", "controller-manager", "scheduler"].contains(&identity.file);
        if is_used && !layout.conf(identity.file).exists() {
            kubeconfig::write(settings, &identity)?;
        }
    }
    encryption::ensure_file(settings, !settings.cluster.keelson.secrets_encryption.disabled)?;
    crate::host::hardening::prepare(settings, "kube-apiserver")?;
    store::id_file(layout).parent().map_or(Ok(()), files::create_dirs)
}

/// The group `system:masters` needs neither the backup's bindings nor an authorization webhook.
async fn connect(settings: &Settings) -> anyhow::Result<Client> {
    api::connect(
        &settings.layout.conf("super-admin"),
        Some(&settings.local_server()),
    )
    .await
}

fn store_answers(settings: &Settings) -> anyhow::Result<()> {
    let flags = crate::host::store_client::Store::of(settings).flags(["endpoints", "cacert", "cert", "key"]);
    let mut program = Command::new(settings.bin_dir.join("kube-store"));
    process::output(program.args(["member", "list"]).args(flags)).map(drop)
}

/// Waits until `ready` succeeds, and fails as soon as a program has ended.
async fn wait(
    settings: &Settings,
    programs: &mut [Program],
    mut ready: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let ended = api::retry(settings.node.timeouts.control_plane(), async || {
        match programs.iter_mut().find_map(Program::failure) {
            None => ready().await.map(|()| None),
            failure => Ok(failure),
        }
    })
    .await;
    match ended.context("the control plane is not ready")? {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

fn uses_kms(server: &Unit) -> bool {
    let mut flags = parse_flags(server.command.iter().skip(1)).into_iter();
    let Some(flag) = flags.rfind(|flag| flag.name == "encryption-provider-config") else {
        return false;
    };
    // The server reports a file that is missing or invalid.
    let bytes = files::read_at_most(Path::new(&flag.value), CONFIGURATION_BYTES_MAX).unwrap_or_default();
    let documents = keelson_machinery::yaml::documents(&bytes).unwrap_or_default();
    documents.iter().any(names_kms)
}

fn names_kms(configuration: &Value) -> bool {
    let resources = configuration["resources"].as_array().into_iter().flatten();
    resources
        .flat_map(|resource| resource["providers"].as_array().into_iter().flatten())
        .any(|provider| provider["kms"].is_object())
}

fn moved_volumes(unit: &Unit) -> Vec<&Volume> {
    let volumes = unit.sandbox.iter().flat_map(|sandbox| &sandbox.volumes);
    volumes
        .filter(|volume| volume.host_path != volume.mount_path)
        .collect()
}

/// Gives a unit its extra volumes, and the directories that it writes.
fn mount_volumes(unit: &Unit) -> anyhow::Result<()> {
    for volume in moved_volumes(unit) {
        let source = Path::new(&volume.host_path);
        if !source.exists() {
            files::create_dirs(source)?;
        }
        isolation::bind(source, Path::new(&volume.mount_path))?;
    }
    let mut written = unit.sandbox.iter().flat_map(|sandbox| &sandbox.writes);
    written.try_for_each(|dir| files::create_dirs(Path::new(dir)))
}

fn check_settings(unit: &Unit) -> anyhow::Result<()> {
    mount_volumes(unit)?;
    process::output_of(unit.name, command(unit).env(CHECK_VARIABLE, "1"))?;
    // Another unit may have other files at these paths.
    for volume in moved_volumes(unit).into_iter().rev() {
        nix::mount::umount(Path::new(&volume.mount_path))
            .with_context(|| format!("unmount {}", volume.mount_path))?;
    }
    Ok(())
}

/// The program also ends if kubeadm is killed.
fn command(unit: &Unit) -> Command {
    let mut command = Command::new(process::find("setpriv").unwrap_or_else(|| "setpriv".into()));
    command
        .arg("--pdeathsig=KILL")
        .args(&unit.command)
        .env_clear()
        .envs(unit.environment.iter().map(|arg| (&arg.name, &arg.value)))
        .stdin(Stdio::null());
    command
}

/// Dropping it ends the process.
struct Program {
    name: &'static str,
    child: Child,
    cause: PathBuf,
    log: PathBuf,
}

impl Program {
    fn start(settings: &Settings, unit: &Unit) -> anyhow::Result<Self> {
        let log = PathBuf::from(format!("/tmp/{}.log", unit.name));
        let child = command(unit)
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn();
        Ok(Self {
            name: unit.name,
            child: child.with_context(|| format!("run {} with setpriv", unit.name))?,
            cause: settings.layout.fatal_file(unit.name),
            log,
        })
    }

    /// Why it has ended, if it has.
    fn failure(&mut self) -> Option<anyhow::Error> {
        let status = self.child.try_wait().ok()??;
        let why = match Cause::read(&self.cause) {
            Some(cause) => cause.message,
            None => {
                let log = files::read(&self.log).unwrap_or_default();
                log.lines().next_back().unwrap_or_default().to_owned()
            }
        };
        Some(anyhow::anyhow!("{} would not start ({status}): {why}", self.name))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn starts_a_member_that_had_joined_as_the_only_one() {
        let mut old = crate::testing::sample();
        old.node.initial_cluster = Some("one=https://192.0.2.7:2380,two=https://192.0.2.8:2380".to_owned());
        let manifest = json!({
            "format": 1, "settings": old, "keys": {}, "servers": {"controlNodes": [], "endpoint": ""},
        });
        let settings = settings_of(&serde_json::from_value(manifest).unwrap());
        let all = units::of(&settings).unwrap();
        let member = all.iter().find(|unit| unit.name == "kube-store").unwrap();
        assert_eq!(member.command[0], "/.programs/kube-store");
        assert!(member.command.iter().all(|flag| !flag.contains("192.0.2.8")));
    }

    #[test]
    fn finds_a_kms_provider_in_any_position() {
        let with = |provider: Value| {
            let last = json!({"providers": [{"aesgcm": {}}, provider]});
            json!({"resources": [{"providers": [{"identity": {}}]}, last]})
        };
        assert!(names_kms(&with(json!({"kms": {"name": "vault"}}))));
        assert!(!names_kms(&with(json!({"secretbox": {}}))));
    }
}
