//! `--ensure`: what makes `init` and `join` repeatable, and leaves a node that is ready for use.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::{Node, ServiceAccount};
use kube::Api;

use crate::certificates::pki::spki_hash;
use crate::engine::journal;
use crate::host::services;
use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::addons::optional::Optional;
use crate::model::configuration::Discovery;
use crate::model::firewall::Permission;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::addons::selection;
use crate::operations::api;
use crate::phase::existing::role;
use crate::render::changes;

const PHASE: &str = "ensure";
const API_LIMIT: Duration = Duration::from_secs(60);
const RESET: &str = "run 'kubeadm reset', and then this command again";

/// How a node differs from what the command asks for. Each entry is a setting and the way to change it.
#[derive(Debug, Default, thiserror::Error)]
#[error("this machine is already a node, with other settings; nothing was changed:{}", .0.concat())]
pub(crate) struct Differences(Vec<String>);

impl Differences {
    pub(crate) fn between(own: &Settings, wanted: &Settings) -> Self {
        let mut found = Self::default();
        if own.node.control_plane != wanted.node.control_plane {
            found.add(&format!("role: {} -> {}", role(own), role(wanted)), RESET);
            return found;
        }
        if own.manager != wanted.manager || own.layout.pki() != wanted.layout.pki() {
            found.add("--service-manager or --cert-dir", RESET);
        }
        for change in changes::between(own, wanted) {
            found.add(&change.to_string(), remedy(&change.path));
        }
        found
    }

    fn add(&mut self, what: &str, remedy: &str) {
        self.0.push(format!("\n  {what}\n    To change it, {remedy}."));
    }

    /// `wanted` is the value of `--open-firewall`.
    pub(crate) fn compare_firewall(
        &mut self,
        own: &Settings,
        wanted: Option<&Permission>,
    ) -> anyhow::Result<()> {
        if let Some(wanted) = wanted
            && Permission::load(&own.layout)?.as_ref() != Some(wanted)
        {
            self.add(
                "--open-firewall",
                "run 'kubeadm firewall open' with the same networks",
            );
        }
        Ok(())
    }

    /// `wanted` is the value of `--addons`.
    pub(crate) async fn compare_addons(&mut self, own: &Settings, wanted: &[Optional]) -> anyhow::Result<()> {
        let fetch = async || selection::fetch(&api::any_admin(own).await?).await;
        let enabled = api::retry(API_LIMIT, fetch).await?.unwrap_or_default();
        for (these, those, verb) in [
            (wanted, &enabled[..], "enable"),
            (&enabled[..], wanted, "disable"),
        ] {
            for addon in these.iter().filter(|addon| !those.contains(addon)) {
                let remedy = format!("run 'kubeadm addon {verb} {}'", addon.name);
                self.add(&format!("--addons would {verb} {}", addon.name), &remedy);
            }
        }
        Ok(())
    }

    /// Checks that a join names this node's cluster. Its token may have expired long ago, so that is not used.
    pub(crate) async fn compare_cluster(
        &mut self,
        own: &Settings,
        discovery: &Discovery,
    ) -> anyhow::Result<()> {
        let (ca, by_token) = (own.layout.pki_file("ca.crt"), &discovery.bootstrap_token);
        let mut pins = by_token.ca_cert_hashes.clone();
        if let Some(path) = &discovery.file.kube_config_path {
            let file = keelson_base::kubeconfig::Kubeconfig::load(path)?;
            pins = pins_of(&file.cluster.ca_pem()?.unwrap_or_default())?;
        }
        if !pins.is_empty() {
            let trusted = pins_of(files::read(&ca)?.as_bytes())?;
            let is_trusted = |pin: &String| trusted.iter().any(|hash| hash.eq_ignore_ascii_case(pin));
            if !pins.iter().any(is_trusted) {
                let what = "the cluster: its CA is another one (after a rotation, name the new CA instead)";
                self.add(what, RESET);
            }
        } else if let Some(endpoint) = &by_token.api_server_endpoint {
            let known = Servers::other_control_nodes(own);
            let is_known =
                *endpoint == own.endpoint() || known.iter().any(|node| node.to_string() == *endpoint);
            if !is_known && api::probe(&api::probe_client(endpoint, &ca)?).await.is_err() {
                // That server may only be down, so a reset would be bad advice.
                anyhow::bail!(
                    "this machine is already a node, but no API server of its cluster answers at {endpoint}; try \
                     again, or name the cluster with --discovery-token-ca-cert-hash"
                );
            }
        }
        Ok(())
    }

    pub(crate) fn require_none(self) -> Result<(), Self> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }
}

fn pins_of(bundle: &[u8]) -> anyhow::Result<Vec<String>> {
    let certificates = pem::parse_many(bundle).context("parse the CA")?;
    certificates.iter().map(|one| spki_hash(one.contents())).collect()
}

/// How to change a setting of a running node.
fn remedy(path: &str) -> &'static str {
    let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
    if is_below(&[
        "ClusterConfiguration.networking",
        "ClusterConfiguration.etcd.local.dataDir",
    ]) {
        "create a new cluster, unless you are only adding a second IP family with 'kubeadm upgrade cluster'"
    } else if is_below(&["node.address"]) {
        "run 'kubeadm repair address'"
    } else if is_below(&["node.patches"]) {
        "run 'kubeadm upgrade node --patches DIR'"
    } else if is_below(&["node."]) {
        RESET
    } else {
        "put it in a file and run 'kubeadm upgrade cluster --config FILE' on a control node"
    }
}

/// Sets up kubectl and waits until the node takes pods. Scripts read the first word of the last line.
pub(crate) async fn finish(settings: &Settings, is_new: bool, dry_run: bool) -> anyhow::Result<()> {
    refuse_half_reset(settings)?;
    let mut is_changed = is_new;
    if settings.node.control_plane && !settings.layout.is_local() {
        match link_kubeconfig(&settings.layout.conf("admin"), &home(), dry_run) {
            Ok(is_linked) => is_changed |= is_linked,
            Err(error) => warn(format!("kubectl is not set up: {error:#}")),
        }
    }
    if !dry_run {
        wait_until_usable(settings).await?;
    }
    let outcome = if is_changed { "changed" } else { "unchanged" };
    say(
        PHASE,
        format!(
            "{outcome}: this machine is the {} {}",
            role(settings),
            settings.node.name
        ),
    );
    Ok(())
}

/// A reset removes the node's record last, and a node without a kubelet is not waited for.
fn refuse_half_reset(settings: &Settings) -> anyhow::Result<()> {
    let layout = &settings.layout;
    ensure!(
        !journal::path(layout, "reset").exists() || !services::present(layout, &["kubelet"]).is_empty(),
        "a reset of this machine has not finished: {RESET}"
    );
    Ok(())
}

/// cloud-init and systemd units set no HOME.
fn home() -> PathBuf {
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
    user.map_or_else(|| "/root".into(), |user| user.dir)
}

/// Removes the link that [`finish`] has made, once `admin.conf` is gone. `cp` refuses to write through such a link.
pub(crate) fn unlink_kubeconfig(layout: &Layout) {
    if !layout.is_local()
        && let Err(error) = remove_dangling_link(&layout.conf("admin"), &home())
    {
        warn(format!("{error:#}"));
    }
}

fn remove_dangling_link(admin: &Path, home: &Path) -> anyhow::Result<()> {
    let link = home.join(".kube/config");
    if admin.exists() || !link.read_link().is_ok_and(|target| target == admin) {
        return Ok(());
    }
    files::remove_file(&link)
}

/// Returns whether the link was missing. Unlike a copy, it follows the renewals of `admin.conf`.
fn link_kubeconfig(admin: &Path, home: &Path, dry_run: bool) -> anyhow::Result<bool> {
    let (dir, link) = (home.join(".kube"), home.join(".kube/config"));
    if link.symlink_metadata().is_ok() {
        ensure!(
            link.read_link().is_ok_and(|target| target == admin),
            "{} exists and stays as it is; use 'export KUBECONFIG={}'",
            link.display(),
            admin.display()
        );
        return Ok(false);
    }
    if !dry_run {
        files::create_private_dir(&dir)?;
        std::os::unix::fs::symlink(admin, &link).with_context(|| format!("create {}", link.display()))?;
        files::sync_entry(&link)?;
        say(PHASE, format!("Linked {} to {}", link.display(), admin.display()));
    }
    Ok(true)
}

async fn wait_until_usable(settings: &Settings) -> anyhow::Result<()> {
    // With another pod network, the node is not ready until the operator has installed that.
    if settings.manager == ServiceManager::None
        || settings.cluster.keelson.network.disabled
        || services::present(&settings.layout, &["kubelet"]).is_empty()
    {
        return Ok(());
    }
    let is_ready = |node: Option<&Node>| node.is_some_and(api::is_ready);
    let exists = |account: Option<&ServiceAccount>| account.is_some();
    let wait = async || {
        let nodes = Api::<Node>::all(api::kubelet(settings).await?);
        keelson_client::await_condition(nodes, &settings.node.name, is_ready).await?;
        if settings.node.control_plane {
            // Until it exists, the API refuses pods.
            let accounts = Api::<ServiceAccount>::namespaced(api::any_admin(settings).await?, "default");
            keelson_client::await_condition(accounts, "default", exists).await?;
        }
        anyhow::Ok(())
    };
    let waited = api::retry(settings.node.timeouts.control_plane(), wait).await;
    waited.context("the node is set up, but is not ready for pods; see 'kubeadm status'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_each_difference_and_its_remedy() {
        let own = crate::testing::sample();
        let text = |edit: fn(&mut Settings)| {
            let mut wanted = own.clone();
            edit(&mut wanted);
            Differences::between(&own, &wanted)
                .require_none()
                .unwrap_err()
                .to_string()
        };
        Differences::between(&own, &own).require_none().unwrap();
        let name = text(|wanted| wanted.node.name = "two".into());
        assert!(name.contains("node.name: one -> two") && name.contains("kubeadm reset"));
        let pods = text(|wanted| wanted.cluster.kubelet = Some(serde_json::json!({"maxPods": 7})));
        assert!(pods.contains("maxPods") && pods.contains("upgrade cluster --config"));
        assert!(text(|wanted| wanted.node.control_plane = false).contains("control node -> worker"));
    }

    #[tokio::test]
    async fn recognizes_the_cluster_by_its_ca() {
        let (_dir, own) = crate::testing::control_node();
        let ca = files::read(&own.layout.pki_file("ca.crt")).unwrap();
        for (pins, is_same) in [
            (pins_of(ca.as_bytes()).unwrap(), true),
            (vec!["sha256:00".into()], false),
        ] {
            let (mut discovery, mut found) = (Discovery::default(), Differences::default());
            discovery.bootstrap_token.ca_cert_hashes = pins;
            found.compare_cluster(&own, &discovery).await.unwrap();
            assert_eq!(found.require_none().is_ok(), is_same);
        }
    }

    #[tokio::test]
    async fn half_reset_machine_is_not_unchanged() {
        let (_dir, own) = crate::testing::control_node();
        finish(&own, false, true).await.unwrap();
        files::write_secret(&journal::path(&own.layout, "reset"), "").unwrap();
        let error = finish(&own, false, true).await.unwrap_err();
        assert!(error.to_string().contains("reset of this machine"), "{error}");
    }

    #[test]
    fn removes_only_its_own_link_and_only_once_that_dangles() {
        let home = tempfile::tempdir().unwrap();
        let (home, admin) = (home.path(), home.path().join("admin.conf"));
        let is_kept = |admin: &Path| {
            remove_dangling_link(admin, home).unwrap();
            home.join(".kube/config").is_symlink()
        };
        std::fs::write(&admin, "").unwrap();
        link_kubeconfig(&admin, home, false).unwrap();
        assert!(is_kept(&admin));
        std::fs::remove_file(&admin).unwrap();
        assert!(is_kept(&home.join("other.conf")) && !is_kept(&admin));
    }

    #[test]
    fn links_the_kubeconfig_once_and_replaces_none() {
        let (home, admin) = (tempfile::tempdir().unwrap(), Path::new("/admin.conf"));
        let link = |dry_run| link_kubeconfig(admin, home.path(), dry_run);
        assert_eq!(
            [true, false, false].map(|dry_run| link(dry_run).unwrap()),
            [true, true, false]
        );
        let config = home.path().join(".kube/config");
        std::fs::remove_file(&config).unwrap();
        std::fs::write(&config, "own").unwrap();
        link(false).unwrap_err();
        assert_eq!(files::read(&config).unwrap(), "own");
    }
}
