//! Raising the store's quota while it is exceeded. An upgrade writes to the API, so this has to come first.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};

use super::procedure::Upgrade;
use super::target::{Scope, Target};
use crate::engine::Engine;
use crate::host::store_client::Store;
use crate::host::{services, store_client};
use crate::io::output::say;
use crate::io::process;
use crate::model::configuration::{Arg, Configuration, LocalEtcd};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::machine::Machine;
use crate::operations::status::observe;
use crate::operations::status::verdict::Member;
use crate::phase::services::install;
use crate::render::units;

const FLAG: &str = "quota-backend-bytes";
const VARIABLE: &str = "ETCD_QUOTA_BACKEND_BYTES";
const STORE: &str = "kube-store";
/// How long writes may keep failing once this member has the new quota.
const WRITE_LIMIT: Duration = Duration::from_secs(20);
const ADVICE: &str = "this member has the new quota, but the store is still full; run the same command on the other \
    control nodes, then here again, or choose a larger quota";

/// The node's settings with the file's quota and no other change; `None` if that is the quota it has.
fn with_quota_of(old: &Settings, file: &Configuration) -> Option<Settings> {
    let mut new = old.clone();
    // The plan reports an invalid file.
    let merged = old.cluster.with(file).ok()?;
    let (own, wanted) = (&mut new.cluster.config.etcd.local, &merged.config.etcd.local);
    let named =
        |args: &[Arg], name: &str| Vec::from_iter(args.iter().filter(|arg| arg.name == name).cloned());
    let quota = |etcd: &LocalEtcd| (named(&etcd.extra_args, FLAG), named(&etcd.extra_envs, VARIABLE));
    if !old.has_store() || quota(own) == quota(wanted) {
        return None;
    }
    let (flags, variables) = quota(wanted);
    own.extra_args.retain(|arg| arg.name != FLAG);
    own.extra_args.extend(flags);
    own.extra_envs.retain(|arg| arg.name != VARIABLE);
    own.extra_envs.extend(variables);
    Some(new)
}

fn is_full(member: &Member) -> bool {
    member.quota_used_percent().is_some_and(|used| used >= 95)
}

/// If this node's member is at its quota and the file sets another, restarts the member with that.
pub(crate) async fn raise_if_exceeded(
    old: &Settings,
    file: &Configuration,
    limit: Duration,
) -> anyhow::Result<()> {
    let Some(new) = with_quota_of(old, file) else {
        return Ok(());
    };
    let member = observe::members(Store::of(old)).await.pop().unwrap_or_default();
    let has_alarm = member.errors.iter().any(|error| error.contains("NOSPACE"));
    // Members that have the new quota clear the alarm, and this one would raise it again.
    if !has_alarm && !is_full(&member) {
        return Ok(());
    }
    say(
        "upgrade",
        "The store is at its quota; restarting kube-store with the new one first",
    );
    let _turn = crate::operations::rollout::turn::take(old).await?;
    let target = Target {
        old: old.clone(),
        new: new.clone(),
        changes: Vec::new(),
        scope: Scope::Quota,
        local: super::local::load(&Machine, old)?,
    };
    Engine::without_lock(&Machine, &old.layout, false)
        .run(&mut Upgrade::to(&target, limit, true))
        .await?;
    let client = api::admin(&new).await?;
    api::retry(WRITE_LIMIT, async || {
        // Before 0.3, the alarm did not clear by itself. If this fails, so does the write.
        let flags = Store::of(&new).flags(["endpoints", "cacert", "cert", "key"]);
        if has_alarm && !member.errors.iter().any(|error| error.contains("CORRUPT")) {
            _ = process::output(store_client::command()?.args(["alarm", "disarm"]).args(flags));
        }
        observe::write_probe(&client).await
    })
    .await
    .context(ADVICE)?;
    // Single writes succeed until a member with the old quota raises the alarm again.
    match observe::members(Store::of(&new).voters()?)
        .await
        .into_iter()
        .find(is_full)
    {
        Some(full) => Err(anyhow!("the member at {} is at its quota", full.endpoint).context(ADVICE)),
        None => Ok(()),
    }
}

pub(super) async fn restart_store(new: &Settings, limit: Duration) -> anyhow::Result<()> {
    let pid = || anyhow::Ok(services::running(new.manager, &new.layout)?.get(STORE).copied());
    let before = pid()?;
    for unit in units::of(new)?.iter().filter(|unit| unit.name == STORE) {
        install(new, unit)?;
    }
    services::restart(new.manager, &new.layout, &[STORE])?;
    api::retry(limit, async || {
        ensure!(pid()?.is_some_and(|pid| Some(pid) != before), "it is not running");
        Store::of(new).members().map(drop)
    })
    .await
    .with_context(|| format!("see {}", new.log_of(STORE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_only_the_quota_from_the_file() {
        let file = |args: &str| {
            let head = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nclusterName: other";
            crate::model::configuration::parse(&format!("{head}\netcd: {{local: {{extraArgs: [{args}]}}}}"))
                .unwrap()
        };
        let old = crate::testing::sample();
        assert!(with_quota_of(&old, &file("{name: log-level, value: debug}")).is_none());
        let raising = file("{name: log-level, value: debug}, {name: quota-backend-bytes, value: '99'}");
        let new = with_quota_of(&old, &raising).unwrap();
        assert_eq!(
            new.cluster.config.etcd.local.extra_args,
            raising.cluster.etcd.local.extra_args[1..]
        );
        assert_eq!(new.cluster.name(), old.cluster.name());
        assert!(with_quota_of(&new, &file("{name: log-level, value: debug}")).is_none());
        assert!(with_quota_of(&new, &raising).is_none());
        assert!(with_quota_of(&new, &Configuration::default()).is_none());
    }
}
