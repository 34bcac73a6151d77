//! Runs the API server with the new settings on a copy of the data, where it can serve no real write.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kube::Client;

use super::{Version, credentials};
use crate::commands::replica::{CA_FILE, KEYS_FLAG, READING_FLAGS, Replica};
use crate::host::space;
use crate::host::store_client::Store;
use crate::io::files;
use crate::io::output::say;
use crate::model::configuration::{Arg, merge_flags, with_extra_args};
use crate::operations::api;
use crate::operations::status::invalid_objects::Report;

const CLIENT_CA_FLAG: &str = "client-ca-file";
/// The beginnings of the names of the flags that say whom the API server trusts.
const TRUST_FLAGS: [&str; 9] = [
    "api-audiences",
    "authentication-",
    "authorization-",
    CLIENT_CA_FLAG,
    "enable-bootstrap-token-auth",
    "oidc-",
    "requestheader-",
    "service-account-",
    "token-auth-file",
];
/// How long the replica's KMS plugins may be unhealthy.
const KMS_LIMIT: Duration = Duration::from_secs(20);
/// The member's own snapshot and kubeadm's copy of it, each up to twice the data's size, and the replica's data.
const COPIES: u64 = 5;

#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error(
        "with {new} as encryption-provider-config, the API server cannot read {objects}. The running server has the \
         key from {old}: keep it until these objects are rewritten"
    )]
    OtherFile {
        objects: String,
        old: String,
        new: String,
    },
    #[error(
        "after a restart, the API server could not read {objects}. {file} (encryption-provider-config) no longer \
         gives it a key that it has used: restore that key before any API server restarts"
    )]
    SameFile { objects: String, file: String },
}

/// Whether the replica gets a flag of the API server. It must get none that names the store or a log.
pub(super) fn is_tried(flag: &str) -> bool {
    READING_FLAGS.contains(&flag) || TRUST_FLAGS.iter().any(|start| flag.starts_with(start))
}

/// `live` is a client of this node's running API server.
pub(super) async fn run(old: &Version<'_>, new: &Version<'_>, live: &Client) -> Result<()> {
    say("trial", "Trying the API server's settings on a copy of the data");
    let in_use = credentials::in_use(old.settings, live, &old.server, &new.server).await;
    let mut replica = Replica::launch(old.settings, |dir| {
        require_room(&Store::of(old.settings), dir)?;
        server_flags(new, dir)
    })
    .context("copy the data for a trial of the new settings")?;
    let config = replica.config().await?;
    let (client, began) = (
        keelson_client::connect_config(config.clone(), "kubeadm")?,
        Instant::now(),
    );
    let loaded = replica
        .wait(async || load(&client, live, began.elapsed()).await)
        .await;
    let lost = loaded.context("the API server does not start on a copy of the data")??;
    if let Some(objects) = lost {
        let (old, new) = (old.keys_name(), new.keys_name());
        let error = if old == new {
            Unreadable::SameFile { objects, file: new }
        } else {
            Unreadable::OtherFile { objects, old, new }
        };
        return Err(error.into());
    }
    let (own, url) = (api::own_conf(&old.settings.layout), old.settings.local_server());
    let running = keelson_client::load_config_at(Some(own.as_path()), Some(url.as_str())).await?;
    credentials::require_accepted(&in_use, &running, &config).await?;
    Ok(credentials::try_new_token(&client, &running, &config).await?)
}

/// One look at the starting replica. The outer error means that it is still loading, and the inner one that waiting is
/// useless. Otherwise, this returns the objects that only the running server can read, if there are any.
async fn load(replica: &Client, live: &Client, waited: Duration) -> Result<Result<Option<String>>> {
    let ready = api::get(replica, "/readyz").await;
    if let Err(error) = &ready
        && error.to_string().contains("[-]kms-providers")
    {
        // Until the plugins answer, objects are unreadable for that reason alone.
        ensure!(waited >= KMS_LIMIT, "a KMS plugin does not answer");
        if let Err(cause) = api::get(replica, "/readyz/kms-providers").await {
            return Ok(Err(
                cause.context("a KMS plugin of encryption-provider-config is not healthy")
            ));
        }
    }
    // A server that cannot read its own system objects never becomes ready, so they are looked for meanwhile.
    let report = Report::fetch(replica).await?;
    if report.has_undecryptable() {
        // Releases before 0.5 have no report.
        let known = Report::fetch(live).await.unwrap_or_default();
        if let Some(objects) = report.lost_since(&known) {
            return Ok(Ok(Some(objects)));
        }
    }
    ready?;
    ensure!(report.is_complete(), "it has not loaded all objects");
    Ok(Ok(None))
}

fn require_room(store: &Store, dir: &Path) -> Result<()> {
    // If the store does not tell its size, the snapshot reports why.
    let needed = store.data_bytes().unwrap_or_default().saturating_mul(COPIES);
    let usable = space::usable_bytes(dir)?;
    ensure!(
        needed <= usable,
        "it needs {} MiB in {}, which can spare {} MiB",
        needed.div_ceil(1 << 20),
        dir.display(),
        usable >> 20
    );
    Ok(())
}

/// `dir` is the replica's directory.
fn server_flags(new: &Version<'_>, dir: &Path) -> Result<Vec<String>> {
    // An upgrade has yet to write kubeadm's own file, if that is missing.
    let is_unwritten = new.keys.as_ref().is_ok_and(|keys| keys.path.is_none());
    let mut flags = new
        .server
        .for_replica(dir, |name| is_tried(name) && !(is_unwritten && name == KEYS_FLAG))?;
    let mut bundle = files::read(&dir.join(CA_FILE))?;
    if let Some(path) = new.server.value(CLIENT_CA_FLAG) {
        bundle += &files::read(Path::new(path))?;
    }
    let both = dir.join("client-cas.crt");
    files::write_public(&both, &bundle)?;
    let mut own = vec![Arg::new(CLIENT_CA_FLAG, both.display().to_string())];
    // The server refuses this flag beside a file that decides the same.
    let has_file = new.server.value("authentication-config").is_some();
    own.extend((!has_file).then(|| Arg::new("anonymous-auth", "false")));
    merge_flags(&mut flags, own);
    Ok(with_extra_args(Vec::new(), &flags))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::model::configuration::parse_flags;

    fn server(readiness: (u16, &'static str), report: Value) -> Client {
        crate::testing::answering(move |request| {
            if request.uri().path().starts_with("/readyz") {
                (readiness.0, readiness.1.to_owned())
            } else {
                (200, report.to_string())
            }
        })
    }

    #[tokio::test]
    async fn waits_only_while_the_replica_may_yet_load_everything() {
        let object =
            json!({"resource": "secrets", "key": "shop/db", "problem": "no key", "undecryptable": true});
        let clean = json!({"count": 0, "objects": []});
        let broken = json!({"count": 1, "undecryptable": 1, "objects": [object]});
        let loading = json!({"count": 0, "objects": [], "loading": 1});
        let (ready, starting, no_kms) = (
            (200, "ok"),
            (500, "[-]roles failed"),
            (500, "[-]kms-providers failed"),
        );
        for (readiness, report, known, waited, expected) in [
            (ready, &clean, &clean, Duration::ZERO, "passed"),
            (ready, &broken, &broken, Duration::ZERO, "passed"),
            (ready, &loading, &clean, Duration::ZERO, "waits"),
            (starting, &clean, &clean, KMS_LIMIT, "waits"),
            (starting, &broken, &clean, Duration::ZERO, "lost"),
            (no_kms, &broken, &clean, Duration::ZERO, "waits"),
            (no_kms, &clean, &clean, KMS_LIMIT, "failed"),
        ] {
            let (replica, live) = (server(readiness, report.clone()), server(ready, known.clone()));
            let outcome = match load(&replica, &live, waited).await {
                Ok(Ok(None)) => "passed",
                Ok(Ok(Some(_))) => "lost",
                Ok(Err(_)) => "failed",
                Err(_) => "waits",
            };
            assert_eq!(outcome, expected, "{readiness:?} {report} {known}");
        }
    }

    #[test]
    fn replica_gets_the_trust_settings_but_nothing_that_reaches_the_store_or_a_log() {
        let (dir, mut settings) = crate::testing::control_node();
        settings.cluster.config.api_server.extra_args = parse_flags([
            "--api-audiences=api",
            "--etcd-servers-overrides=/events#https://192.0.2.9:2379",
            "--audit-log-path=/var/log/audit.log",
        ]);
        files::write_public(&dir.path().join(CA_FILE), "own\n").unwrap();
        let flags = server_flags(&Version::of(&settings).unwrap(), dir.path()).unwrap();
        let has = |start: &str| flags.iter().any(|flag| flag.starts_with(start));
        assert!(
            has("--api-audiences=api") && has("--authorization-mode=Node,RBAC"),
            "{flags:?}"
        );
        assert!(
            !has("--etcd-") && !has("--audit-") && !has("--encryption-"),
            "{flags:?}"
        );
        let cluster_ca = files::read(&settings.layout.pki_file("ca.crt")).unwrap();
        assert_eq!(
            files::read(&dir.path().join("client-cas.crt")).unwrap(),
            format!("own\n{cluster_ca}")
        );
    }
}
