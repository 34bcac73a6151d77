//! Tries the settings that decide how stored data is read or who is trusted, before anything restarts.
//!
//! The health gate cannot judge these: a server on trial serves real writes, and a rollback restores only its files.
//! So a change must pass three checks first. The old and the new keys read each other's writes, or else a rollback
//! keeps the new ones. The certificates stay trusted. And a replica with the new settings reads every stored object and
//! accepts the credentials in use.

mod certificates;
mod copy;
mod credentials;
mod keys;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use kube::Client;

use self::keys::Keys;
use crate::commands::replica::KEYS_FLAG;
use crate::commands::replica::flags::Flags;
use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::TLS_FLAGS;
use crate::operations::{api, encryption};
use crate::render::{risks, units};

pub(super) const SERVER: &str = "kube-apiserver";
const METRICS_LIMIT: Duration = Duration::from_secs(10);
/// A process knows its start time only to the second.
const START_SLACK_S: f64 = 2.0;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Strict,
    /// Only keys that a rollback could not read are refused. Any other finding is a warning.
    Forced,
    /// As `Strict`, for a change that is never rolled back.
    WithoutRollback,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "encryption-provider-config: the API server at {server} has loaded neither {old} nor {new} as this node has them, \
     so the two servers may not read each other's writes. Give every control node the same files, and finish the \
     previous change of keys there. If you have edited a file in place, restart the API servers yourself"
)]
struct OtherKeys {
    server: SocketAddr,
    old: String,
    new: String,
}

/// The old or the new settings, with what they give the API server.
struct Version<'a> {
    settings: &'a Settings,
    server: Flags,
    keys: Result<Keys>,
}

impl<'a> Version<'a> {
    fn of(settings: &'a Settings) -> Result<Self> {
        let server = Flags::of(settings, SERVER)?;
        let keys = Keys::load(settings, &server);
        Ok(Self {
            settings,
            server,
            keys,
        })
    }

    fn keys_name(&self) -> String {
        self.server.value(KEYS_FLAG).unwrap_or("no file").to_owned()
    }

    /// Whether a running server has loaded these keys. Without a file, there is nothing to load.
    fn has_keys_of(&self, metrics: &str) -> bool {
        let is_loaded = |keys: &Keys| keys.path.is_none() || encryption::is_loaded(metrics, &keys.text);
        self.keys.as_ref().is_ok_and(is_loaded)
    }

    /// Whether a restart would load other contents than the running server has, even from the same paths.
    fn has_changed_files(&self, metrics: &str) -> bool {
        let start = |line: &str| {
            line.strip_prefix("process_start_time_seconds ")?
                .parse::<f64>()
                .ok()
        };
        let started_s = metrics.lines().find_map(start);
        let is_newer = |path: &str| {
            let modified = Path::new(path).metadata().and_then(|file| file.modified()).ok();
            let age = modified.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
            age.zip(started_s)
                .is_some_and(|(since_epoch, started_s)| since_epoch.as_secs_f64() > started_s + START_SLACK_S)
        };
        let is_watched =
            |name: &str| name != KEYS_FLAG && (copy::is_tried(name) || TLS_FLAGS.contains(&name));
        let mut flags = self.server.args.iter();
        !self.has_keys_of(metrics)
            || flags.any(|arg| is_watched(&arg.name) && arg.value.starts_with('/') && is_newer(&arg.value))
    }

    /// The store as the API server would reach it.
    fn store(&self) -> Store {
        let endpoints = self.server.value("etcd-servers").unwrap_or_default().split(',');
        Store {
            endpoints: endpoints.map(str::to_owned).collect(),
            tls: TLS_FLAGS.map(|flag| PathBuf::from(self.server.value(flag).unwrap_or_default())),
        }
    }
}

/// Changes nothing in the cluster, so dry runs call it too.
pub(crate) async fn require_safe(old: &Settings, new: &Settings, mode: Mode) -> Result<()> {
    if !new.node.control_plane {
        return Ok(());
    }
    // The change may be the cure for old settings that no longer render.
    let (Ok(before), after) = (Version::of(old), Version::of(new)?) else {
        return Ok(());
    };
    let keeps_keys = mode == Mode::Strict && with_lasting_keys(old, new).is_some();
    if keeps_keys {
        say(
            "trial",
            format!(
                "Only {} can read what its first key writes, so a rollback would keep that file as this node's local \
                 setting",
                after.keys_name()
            ),
        );
    }
    let is_alone = mode == Mode::WithoutRollback && Servers::other_control_nodes(old).is_empty();
    let both_ways = !keeps_keys && !is_alone;
    let compared = compare_keys(&before, &after, both_ways);
    match (compared, Box::pin(try_settings(&before, &after)).await) {
        // The trial names the objects.
        (Err(keys), Err(tried)) => Err(tried.context(keys)),
        (Err(keys), Ok(())) => Err(keys.into()),
        (Ok(()), Err(tried)) if mode == Mode::Forced => {
            warn(format!("{tried:#}"));
            Ok(())
        }
        (Ok(()), tried) => tried,
    }
}

/// The old settings with the new keys, if the only API server is about to write what its old keys cannot read.
///
/// A rollback must return to these. That needs the same release, whose units this program can write.
pub(super) fn with_lasting_keys(old: &Settings, new: &Settings) -> Option<Settings> {
    let (was, is) = (&old.cluster.config.api_server, &new.cluster.config.api_server);
    if was.extra_args == is.extra_args
        || old.bin_dir != new.bin_dir
        || !Servers::other_control_nodes(old).is_empty()
    {
        return None;
    }
    let (before, after) = (Version::of(old).ok()?, Version::of(new).ok()?);
    if !before
        .keys
        .as_ref()
        .ok()?
        .is_superseded_by(after.keys.as_ref().ok()?)
    {
        return None;
    }
    let mut kept = old.clone();
    let flags = &mut kept.cluster.config.api_server.extra_args;
    flags.retain(|arg| arg.name != KEYS_FLAG);
    flags.extend(is.extra_args.iter().filter(|arg| arg.name == KEYS_FLAG).cloned());
    let has_keys =
        |settings: &Settings| Version::of(settings).is_ok_and(|own| own.keys_name() == after.keys_name());
    if !has_keys(&kept) {
        kept.cluster
            .config
            .api_server
            .extra_volumes
            .clone_from(&is.extra_volumes);
    }
    has_keys(&kept).then_some(kept)
}

fn compare_keys(old: &Version<'_>, new: &Version<'_>, both_ways: bool) -> Result<(), keys::UnsafeKeys> {
    match (&old.keys, &new.keys) {
        (Ok(old), Ok(new)) => old.require_compatible(new, both_ways),
        (Err(error), Ok(_)) => {
            warn(format!(
                "a rollback could not start the API server with its former keys: {error:#}"
            ));
            Ok(())
        }
        // A server that does not start writes nothing, and the check of its settings says why.
        (_, Err(_)) => Ok(()),
    }
}

async fn try_settings(old: &Version<'_>, new: &Version<'_>) -> Result<()> {
    // The files of such a node appear only during its upgrade.
    if old.settings.cluster.agentless {
        return Ok(());
    }
    certificates::require_trusted(old.settings, new.settings)?;
    if server_unit(old.settings)? == server_unit(new.settings)? {
        return Ok(());
    }
    let is_changed = risks::needs_trial(old.settings, new.settings);
    let Ok((live, metrics)) = observe(old.settings).await else {
        // The change may be the repair, and there is nothing to compare a replica with.
        if is_changed {
            warn(
                "this node's API server is not ready, so the new settings are not tried on the data and credentials",
            );
        }
        return Ok(());
    };
    if !is_changed && !new.has_changed_files(&metrics) {
        return Ok(());
    }
    new.store().members().context(
        "the API server would not reach the store: check etcd-servers, etcd-cafile, etcd-certfile and etcd-keyfile",
    )?;
    Box::pin(copy::run(old, new, &live)).await?;
    if depends_on_other_servers(old, new, &metrics) {
        require_same_keys(old, new).await?;
    }
    Ok(())
}

/// The text of the API server's unit. The server restarts if that changes.
fn server_unit(settings: &Settings) -> Result<Option<String>> {
    let all = units::of(settings)?;
    Ok(all.iter().find(|unit| unit.name == SERVER).map(units::render))
}

/// A client of this node's API server, and its metrics.
async fn observe(settings: &Settings) -> Result<(Client, String)> {
    let client = api::admin(settings).await?;
    api::probe(&client).await?;
    let metrics = metrics_of(&client).await?;
    Ok((client, metrics))
}

async fn metrics_of(client: &Client) -> Result<String> {
    let answer = tokio::time::timeout(METRICS_LIMIT, api::get(client, "/metrics")).await;
    answer.context("no response")?
}

/// Whether the server will write with another key, or read with fewer. It may, if its present keys are unknown.
fn depends_on_other_servers(old: &Version<'_>, new: &Version<'_>, metrics: &str) -> bool {
    let only_adds = matches!((&old.keys, &new.keys), (Ok(old), Ok(new)) if old.is_extended_by(new));
    !(only_adds && old.has_keys_of(metrics))
}

/// The comparison of the keys holds for another control node only if that has one of the same two files.
async fn require_same_keys(old: &Version<'_>, new: &Version<'_>) -> Result<()> {
    for server in Servers::other_control_nodes(old.settings) {
        let client = api::admin_at(old.settings, server).await?;
        let metrics = metrics_of(&client).await.with_context(|| {
            format!(
                "this change of encryption-provider-config needs every API server, also the one at {server}"
            )
        })?;
        if !old.has_keys_of(&metrics) && !new.has_keys_of(&metrics) {
            let (old, new) = (old.keys_name(), new.keys_name());
            return Err(OtherKeys { server, old, new }.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::io::files;
    use crate::model::configuration::Arg;

    /// Settings whose own file has these keys for Secrets.
    fn with_keys(base: &Settings, file: &str, names: &[&str]) -> Settings {
        let keys = Vec::from_iter(
            names
                .iter()
                .map(|name| serde_json::json!({"name": name, "secret": name})),
        );
        let rule =
            serde_json::json!({"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}]});
        let (mut settings, path) = (base.clone(), base.layout.pki_file(file));
        files::write_secret(&path, &serde_json::json!({"resources": [rule]}).to_string()).unwrap();
        settings.cluster.config.api_server.extra_args = vec![Arg::new(KEYS_FLAG, path.display().to_string())];
        settings
    }

    fn metrics_with(version: &Version<'_>, started_s: i64) -> String {
        let hash = hex::encode(Sha256::digest(&version.keys.as_ref().unwrap().text));
        format!(
            "apiserver_encryption_config_controller_last_config_info{{hash=\"sha256:{hash}\"}} 1\n\
             process_start_time_seconds {started_s}.0\n"
        )
    }

    /// The node has no kubeconfig, so its API server counts as down.
    #[tokio::test]
    async fn force_does_not_allow_keys_that_a_rollback_could_not_read() {
        let (_dir, base) = crate::testing::control_node();
        let old = with_keys(&base, "old.yaml", &["a"]);
        let added = with_keys(&base, "added.yaml", &["a", "b"]);
        let first = with_keys(&base, "first.yaml", &["b", "a"]);
        let error = require_safe(&old, &first, Mode::Forced).await.unwrap_err();
        assert!(error.is::<keys::UnsafeKeys>(), "{error:#}");
        for mode in [Mode::Strict, Mode::Forced] {
            require_safe(&old, &added, mode).await.unwrap();
            require_safe(&added, &first, mode).await.unwrap();
        }
        require_safe(&old, &first, Mode::WithoutRollback).await.unwrap();
    }

    #[tokio::test]
    async fn only_a_sole_control_node_takes_a_new_first_key_at_once_and_keeps_it() {
        let (_dir, base) = crate::testing::control_node();
        let old = with_keys(&base, "old.yaml", &["a"]);
        let mut new = with_keys(&base, "first.yaml", &["b", "a"]);
        let only_keys = new.cluster.config.api_server.extra_args.clone();
        new.cluster
            .config
            .api_server
            .extra_args
            .push(Arg::new("event-ttl", "4h"));
        require_safe(&old, &new, Mode::Strict).await.unwrap();
        let kept = with_lasting_keys(&old, &new).unwrap();
        assert_eq!(kept.cluster.config.api_server.extra_args, only_keys);

        let servers = Servers {
            control_nodes: vec!["192.0.2.8:6443".parse().unwrap()],
            endpoint: String::new(),
        };
        servers.write(&old.layout).unwrap();
        let error = require_safe(&old, &new, Mode::Strict).await.unwrap_err();
        assert!(error.is::<keys::UnsafeKeys>(), "{error:#}");
    }

    #[test]
    fn notices_files_that_changed_under_the_running_server() {
        let (_dir, base) = crate::testing::control_node();
        let (settings, now_s) = (
            with_keys(&base, "keys.yaml", &["a"]),
            jiff::Timestamp::now().as_second(),
        );
        let loaded = Version::of(&settings).unwrap();
        let metrics = metrics_with(&loaded, now_s);
        assert!(!loaded.has_changed_files(&metrics) && !depends_on_other_servers(&loaded, &loaded, &metrics));
        // The CAs are younger than this server.
        assert!(loaded.has_changed_files(&metrics_with(&loaded, now_s - 3600)));
        with_keys(&base, "keys.yaml", &["b"]);
        let edited = Version::of(&settings).unwrap();
        assert!(edited.has_changed_files(&metrics) && depends_on_other_servers(&edited, &edited, &metrics));
    }
}
