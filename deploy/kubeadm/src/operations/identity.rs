//! The identity with which a control node's agent and commands use the API, so that `admin.conf` can be revoked.

use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::{Api, Client};
use kubeadm_model::api::is_never_restored;

use super::api;
use crate::certificates::kubeconfig::{self, AGENT_CONF};
use crate::certificates::pki;
use crate::host::certs;
use crate::io::output::warn;
use crate::io::text::describe;
use crate::model::adoption;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::render::rbac;

/// The group of `admin.conf`, and its binding.
const ADMINS: &str = "kubeadm:cluster-admins";
/// How long an API server may take to honour a new binding.
const BINDING_LIMIT: Duration = Duration::from_secs(10);

/// Binds the identity and then issues its kubeconfig, where either is missing. Until then, commands use an
/// administrator's. Without a ready API server it does nothing, and the caller's own request reports that.
pub(crate) async fn establish(settings: &Settings) -> anyhow::Result<()> {
    let has_identity = api::has_identity(&settings.layout);
    if !has_identity && !can_issue(&settings.layout) {
        return Ok(());
    }
    let Some(server) = ready_server(settings).await else {
        return Ok(());
    };
    if has_identity && read_binding(settings, &server).await.is_ok() {
        return Ok(());
    }
    let (client, binding) = (super_admin(settings, &server).await?, rbac::agents());
    let bindings = Api::<ClusterRoleBinding>::all(client.clone());
    if bindings.get_opt(pki::AGENTS).await?.is_none() && !is_never_restored(&client, &binding).await? {
        api::ensure(&client, &binding).await?;
    }
    issue(settings)?;
    api::retry(BINDING_LIMIT, async || read_binding(settings, &server).await)
        .await
        .with_context(|| {
            format!(
                "{AGENT_CONF}.conf has no rights: bind the group {} to the ClusterRole cluster-admin",
                pki::AGENTS
            )
        })
}

/// The agent's client. A control node's agent creates a missing binding as soon as it is refused.
pub(crate) async fn agent_client(settings: &Settings) -> anyhow::Result<Client> {
    let layout = &settings.layout;
    if !settings.node.control_plane {
        return api::connect(&layout.conf("kubelet"), Some(&settings.node_server())).await;
    }
    if let Err(error) = issue(settings) {
        tracing::warn!(error = describe(&error), "failed to issue the agent's kubeconfig");
    }
    api::connect(&api::own_conf(layout), Some(&settings.node_server())).await
}

/// Writes the kubeconfig, unless it is valid or this node cannot sign it.
pub(crate) fn issue(settings: &Settings) -> anyhow::Result<()> {
    if api::has_identity(&settings.layout) || !can_issue(&settings.layout) {
        return Ok(());
    }
    let _lock = certs::lock(&settings.layout)?;
    kubeconfig::identities(settings)
        .iter()
        .filter(|identity| identity.file == AGENT_CONF)
        .try_for_each(|identity| kubeconfig::write(settings, identity))
}

/// Only the operator can get the certificate from an external CA.
pub(crate) fn warn_if_external(settings: &Settings) {
    if settings.node.external_ca && !api::has_identity(&settings.layout) {
        warn(format!(
            "this node's agent uses admin.conf, which therefore cannot be revoked: have your CA issue {} for the \
             group {}, then restart keelson-agent",
            settings.layout.conf(AGENT_CONF).display(),
            pki::AGENTS
        ));
    }
}

/// A new `admin.conf` has the usual group, whose rights the operator may have withdrawn.
pub(crate) async fn warn_if_revoked(client: &Client, layout: &Layout) {
    let found = Api::<ClusterRoleBinding>::all(client.clone())
        .get_opt(ADMINS)
        .await;
    if found.is_ok_and(|binding| !binds_admins(binding)) {
        warn(format!(
            "the group {ADMINS} is revoked, so a new {} has no rights: see docs/tasks/revoke-admin.md",
            layout.conf("admin").display()
        ));
    }
}

fn binds_admins(binding: Option<ClusterRoleBinding>) -> bool {
    let subjects = binding.and_then(|binding| binding.subjects).unwrap_or_default();
    subjects
        .iter()
        .any(|one| one.kind == "Group" && one.name == ADMINS)
}

/// A client that needs no binding. Most control nodes have no `super-admin.conf`, so its key exists only in memory.
/// With an external CA, an administrator's kubeconfig has to do.
pub(super) async fn super_admin(settings: &Settings, server: &str) -> anyhow::Result<Client> {
    const USER: &str = "keelson-agent";
    if !settings.layout.pki_file("ca.key").exists() {
        return api::connect(&api::administrator_conf(&settings.layout), Some(server)).await;
    }
    let leaf = pki::Leaf::client(USER, "ca", pki::subject(USER, &["system:masters"]));
    let mut policy = pki::Policy::of(&settings.cluster);
    policy.leaf = Duration::from_secs(300);
    let issued = pki::issue(&settings.layout.pki(), &leaf, policy)?;
    let target = kubeconfig::Target::new(settings, server.to_owned())?;
    api::connect_text(&target.with_certificate(USER, &issued)).await
}

/// An unfinished adoption adds nothing that its rollback would have to remove. It restarts the agent at its end.
fn can_issue(layout: &Layout) -> bool {
    layout.pki_file("ca.key").exists() && !adoption::is_unfinished(layout)
}

async fn ready_server(settings: &Settings) -> Option<String> {
    let others = Servers::other_control_nodes(settings).into_iter();
    for server in std::iter::once(settings.local_server()).chain(others.map(|at| format!("https://{at}"))) {
        let probe =
            async { api::probe(&api::connect(&api::own_conf(&settings.layout), Some(&server)).await?).await };
        if probe.await.is_ok() {
            return Some(server);
        }
    }
    None
}

/// Succeeds if the identity has its rights, through whichever binding.
async fn read_binding(settings: &Settings, server: &str) -> anyhow::Result<()> {
    let client = api::connect(&settings.layout.conf(AGENT_CONF), Some(server)).await?;
    Api::<ClusterRoleBinding>::all(client)
        .get_opt(pki::AGENTS)
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::files;

    fn control_node(dir: &std::path::Path) -> Settings {
        let mut settings = crate::testing::sample();
        settings.layout = Layout::new(Some(dir.to_owned()), None);
        pki::ensure_ca(&settings.layout.pki(), "ca", "kubernetes", pki::Policy::default()).unwrap();
        settings
    }

    #[test]
    fn replaces_a_missing_damaged_or_foreign_kubeconfig() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (settings, other) = (control_node(dirs[0].path()), control_node(dirs[1].path()));
        let (layout, path) = (&settings.layout, settings.layout.conf(AGENT_CONF));
        issue(&other).unwrap();
        let foreign = files::read(&other.layout.conf(AGENT_CONF)).unwrap();
        for text in [None, Some("damaged"), Some(foreign.as_str())] {
            if let Some(text) = text {
                files::write_secret(&path, text).unwrap();
            }
            assert_eq!(api::own_conf(layout), layout.conf("admin"));
            issue(&settings).unwrap();
            assert_eq!(api::own_conf(layout), path);
        }
    }

    #[test]
    fn a_deleted_or_emptied_binding_revokes_the_administrators() {
        let mut binding: ClusterRoleBinding = serde_json::from_value(rbac::admins()).unwrap();
        assert!(binds_admins(Some(binding.clone())));
        binding.subjects = None;
        assert!(!binds_admins(Some(binding)) && !binds_admins(None));
    }

    #[test]
    fn falls_back_to_the_administrator_with_an_external_ca() {
        let dir = tempfile::tempdir().unwrap();
        let settings = control_node(dir.path());
        files::remove_file(&settings.layout.pki_file("ca.key")).unwrap();
        issue(&settings).unwrap();
        assert_eq!(api::own_conf(&settings.layout), settings.layout.conf("admin"));
    }
}
