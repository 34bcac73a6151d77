//! `kubeadm repair certificates`: brings back a node whose certificates are damaged or no longer valid.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::certificates::kubeconfig::Target;
use crate::certificates::pki::{CAS, Policy, Validity};
use crate::engine::{Engine, Plan, Procedure, Resume, journal};
use crate::host::{certs, copies, damage, kubelet_certificate, services, trust};
use crate::io::files;
use crate::io::output::say;
use crate::model::settings::Settings;
use crate::model::token::Token;
use crate::operations::addons::credentials;
use crate::operations::api;
use crate::operations::machine::Machine;
use crate::render::units;

const TOKEN_CHECK_LIMIT: Duration = Duration::from_secs(15);
/// At this distance, every certificate is due for renewal.
const FAR_FUTURE: SignedDuration = SignedDuration::from_hours(24 * 365 * 1000);

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster does not trust the CA of this node's certificates, as after a restore from before a rotation; run \
     'kubeadm reset' here, then the command that 'kubeadm token create --print-join-command' prints on a control node"
)]
struct NotTrusted;

/// Replaces this node's invalid certificates, and restarts its units. A worker needs a bootstrap token.
/// The caller holds the node's lock.
pub(crate) async fn repair(settings: &Settings, token: Option<&Token>, dry_run: bool) -> anyhow::Result<()> {
    let mut renewal = Renewal {
        settings,
        token,
        bootstrap: None,
    };
    Engine::without_lock(&Machine, &settings.layout, dry_run)
        .run(&mut renewal)
        .await
}

struct Renewal<'a> {
    settings: &'a Settings,
    token: Option<&'a Token>,
    /// The kubeconfig with the token, once the cluster has accepted that.
    bootstrap: Option<String>,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
struct Invalid {
    all: Vec<PathBuf>,
    damaged: Vec<PathBuf>,
    has_kubelet: bool,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
enum Step {
    TryToken,
    KeepCopies(Invalid),
    Replace(Invalid),
    Restart,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TryToken => write!(f, "check that the cluster accepts the token"),
            Self::KeepCopies(_) => write!(f, "keep a copy of the node's certificates"),
            Self::Replace(invalid) => write!(f, "replace the certificates in {:?}", invalid.all),
            Self::Restart => write!(f, "restart the node's units; containers keep running"),
        }
    }
}

impl Procedure<Machine> for Renewal<'_> {
    const NAME: &'static str = "renewal";
    const RESUME: Resume = Resume::Replan;

    /// `None` if there is nothing to replace or to finish.
    type Facts = Option<Invalid>;
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm repair certificates".to_owned()
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<Option<Invalid>> {
        let (settings, layout, now) = (self.settings, &self.settings.layout, Timestamp::now());
        if let Some(path) = damage::shared_keys(settings).first() {
            bail!(
                "{} is missing or damaged, and cannot be issued again: {}",
                path.display(),
                damage::SHARED_KEY_ADVICE
            );
        }
        trust::require_current_ca(settings).await?;
        let damaged = damage::credentials(settings);
        let mut all = [certs::out_of_date(layout, now), damaged.clone()].concat();
        all.extend((!kubelet_certificate::is_valid(layout, now)).then(|| layout.conf("kubelet")));
        all.sort();
        all.dedup();
        if all.is_empty() && !journal::path(layout, Self::NAME).exists() && !old_mark(settings).exists() {
            ensure!(
                settings.node.control_plane || !is_refused(settings).await,
                NotTrusted
            );
            return Ok(None);
        }
        let has_kubelet = all.contains(&layout.conf("kubelet"));
        check(settings, has_kubelet, self.token, now)?;
        Ok(Some(Invalid {
            all,
            damaged,
            has_kubelet,
        }))
    }

    fn plan(&self, invalid: &Option<Invalid>) -> anyhow::Result<Plan<Step>> {
        let mut plan = Plan::new();
        let Some(invalid) = invalid else { return Ok(plan) };
        if invalid.has_kubelet && self.token.is_some() {
            plan.prepare(Step::TryToken);
        }
        plan.prepare(Step::KeepCopies(invalid.clone()));
        plan.then(Step::Replace(invalid.clone()));
        plan.then(Step::Restart);
        Ok(plan)
    }

    fn present(&self, host: &Machine, plan: &Plan<Step>, dry_run: bool) -> anyhow::Result<()> {
        match plan.steps().next() {
            Some(_) => plan.print(host, "repair", dry_run),
            None => say("repair", "All certificates of this node are valid"),
        }
        Ok(())
    }

    async fn apply(&mut self, _: &Machine, step: &Step) -> anyhow::Result<()> {
        let (settings, layout) = (self.settings, &self.settings.layout);
        match step {
            Step::TryToken => {
                let token = self.token.context("pass --token")?;
                self.bootstrap = Some(bootstrap_kubeconfig(settings, token).await?);
            }
            Step::KeepCopies(invalid) => {
                // Those that are merely due are renewed too.
                let mut replaced = certs::paths(layout);
                replaced.extend(invalid.damaged.iter().map(|path| path.with_extension("key")));
                replaced.extend(
                    invalid
                        .has_kubelet
                        .then(|| layout.kubelet().join("pki/kubelet-client-current.pem")),
                );
                copies::keep_or_warn(layout, "certificates", &replaced);
            }
            Step::Replace(invalid) if settings.node.control_plane => {
                renew_control_node(settings, &invalid.damaged, invalid.has_kubelet, Timestamp::now())?;
            }
            Step::Replace(invalid) => renew_worker(settings, self.bootstrap.take(), &invalid.all).await?,
            Step::Restart => {
                restart_and_wait(settings).await?;
                files::remove_file(&old_mark(settings))?;
                say("repair", "The node's certificates are valid again");
            }
        }
        Ok(())
    }
}

/// How 0.3.0 marks a repair that was interrupted after it had replaced the files.
fn old_mark(settings: &Settings) -> PathBuf {
    settings.layout.kubelet().join("keelson-repair-certificates")
}

/// Whether the API answers, but does not accept the kubelet's certificate.
async fn is_refused(settings: &Settings) -> bool {
    let Ok(client) = api::kubelet(settings).await else {
        return false;
    };
    let nodes = kube::Api::<Node>::all(client);
    let answer = tokio::time::timeout(TOKEN_CHECK_LIMIT, nodes.get(&settings.node.name)).await;
    matches!(answer, Ok(Err(kube::Error::Api(status))) if status.code == 401)
}

/// Fails if the repair cannot succeed.
fn check(settings: &Settings, kubelet: bool, token: Option<&Token>, now: Timestamp) -> anyhow::Result<()> {
    for (ca, _) in CAS {
        let path = settings.layout.pki_file(&format!("{ca}.crt"));
        if let Ok(Validity { start, end }) = files::read(&path).and_then(|pem| Validity::of(&pem)) {
            ensure!(
                (start..=end).contains(&now),
                "the CA {} is valid from {start} to {end}: correct this machine's clock, or replace the CA",
                path.display()
            );
        }
    }
    if settings.node.control_plane {
        ensure!(
            token.is_none(),
            "--token is for workers; a control node signs its own certificates"
        );
        ensure!(
            settings.layout.pki_file("ca.key").exists(),
            "the CA's key is not on this node: have the external CA renew what 'kubeadm certs check-expiration' lists"
        );
    } else {
        ensure!(
            !kubelet || token.is_some(),
            "this worker has no valid certificate to ask with: run 'kubeadm token create' on a control node, \
             then 'kubeadm repair certificates --token TOKEN' here"
        );
    }
    Ok(())
}

fn renew_control_node(
    settings: &Settings,
    damaged: &[PathBuf],
    kubelet: bool,
    now: Timestamp,
) -> anyhow::Result<()> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    let _lock = certs::lock(layout)?;
    damaged
        .iter()
        .try_for_each(|path| damage::replace(settings, path))?;
    certs::renew_due(layout, policy, now)?;
    if !certs::out_of_date(layout, Timestamp::now()).is_empty() {
        // These were issued while the clock was ahead.
        certs::renew_due(layout, policy, now + FAR_FUTURE)?;
    }
    if kubelet {
        kubelet_certificate::reissue(settings)?;
    }
    Ok(())
}

/// The kubeconfig for TLS bootstrap, once the cluster has accepted its token.
async fn bootstrap_kubeconfig(settings: &Settings, token: &Token) -> anyhow::Result<String> {
    let text = Target::new(settings, settings.node_server())?
        .render("tls-bootstrap-token-user", &json!({"token": token.reveal()}));
    let nodes = kube::Api::<Node>::all(api::connect_text(&text).await?);
    api::retry(TOKEN_CHECK_LIMIT, async || {
        Ok(nodes.get_opt(&settings.node.name).await?)
    })
    .await
    .context(
        "cannot use the token, so nothing was changed; check it with 'kubeadm token list' on a control node",
    )?;
    Ok(text)
}

async fn renew_worker(
    settings: &Settings,
    bootstrap: Option<String>,
    invalid: &[PathBuf],
) -> anyhow::Result<()> {
    let layout = &settings.layout;
    if let Some(text) = bootstrap {
        files::write_secret(&layout.conf("bootstrap-kubelet"), &text)?;
        files::remove_file(&layout.conf("kubelet"))?;
        services::restart(settings.manager, layout, &["kubelet"])?;
        say("repair", "Waiting for the kubelet to perform the TLS Bootstrap");
        api::retry(settings.node.timeouts.bootstrap(), async || {
            ensure!(
                kubelet_certificate::is_valid(layout, Timestamp::now()),
                "the kubelet has no certificate: see {} and 'kubectl get csr'",
                settings.log_of("kubelet")
            );
            Ok(())
        })
        .await?;
    }
    files::remove_file(&layout.conf("bootstrap-kubelet"))?;
    // A certificate from the future is not due for renewal, but a missing one is.
    for path in invalid.iter().filter(|path| **path != layout.conf("kubelet")) {
        files::remove_file(path)?;
    }
    credentials::obtain_credentials(settings).await
}

/// Ends the back-off and the connections that were made with the old certificates.
async fn restart_and_wait(settings: &Settings) -> anyhow::Result<()> {
    let (manager, layout) = (settings.manager, &settings.layout);
    if manager == crate::model::service_manager::ServiceManager::None {
        return Ok(());
    }
    // The store loads certificates for each new connection, and its restart could cost the quorum.
    let mut names = services::present(layout, units::ALL);
    names.retain(|name| ![units::BALANCER, "kube-store"].contains(name));
    services::restart(manager, layout, &names)?;
    let nodes = kube::Api::<Node>::all(api::kubelet(settings).await?);
    api::retry(settings.node.timeouts.control_plane(), async || {
        Ok(nodes.get_opt(&settings.node.name).await?)
    })
    .await
    .context("the certificates are replaced, but the API does not respond; run 'kubeadm status'")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::kubeconfig;
    use crate::certificates::pki::{ensure_ca, ensure_service_account_key};
    use crate::model::configuration::Period;
    use crate::model::layout::Layout;

    /// A node whose kubeconfigs expire at once.
    fn expired_node(dir: &std::path::Path) -> Settings {
        let layout = Layout::new(Some(dir.into()), None);
        ensure_ca(&layout.pki(), "ca", "kubernetes", Policy::default()).unwrap();
        ensure_service_account_key(&layout.pki(), Policy::default()).unwrap();
        let settings = Settings {
            layout,
            ..crate::testing::sample()
        };
        let mut brief = settings.clone();
        brief.cluster.config.certificate_validity_period = Some(Period(Duration::ZERO));
        for identity in kubeconfig::identities(&brief) {
            kubeconfig::write(&brief, &identity).unwrap();
        }
        settings
    }

    #[tokio::test]
    async fn repairs_a_control_node_once_and_keeps_copies() {
        let dir = tempfile::tempdir().unwrap();
        let settings = expired_node(dir.path());
        let layout = &settings.layout;
        let old = files::read(&layout.conf("admin")).unwrap();

        repair(&settings, None, true).await.unwrap();
        assert!(files::read(&layout.conf("admin")).unwrap() == old && !layout.backups().exists());

        for _ in 0..2 {
            repair(&settings, None, false).await.unwrap();
            assert!(certs::out_of_date(layout, Timestamp::now()).is_empty());
            assert!(kubelet_certificate::is_valid(layout, Timestamp::now()));
            let [copies] = &files::entries(&layout.backups())[..] else {
                panic!()
            };
            assert_eq!(files::read(&copies.join("admin.conf")).unwrap(), old);
        }
    }

    #[tokio::test]
    async fn finishes_a_repair_that_an_earlier_release_began() {
        let dir = tempfile::tempdir().unwrap();
        let settings = expired_node(dir.path());
        repair(&settings, None, false).await.unwrap();
        files::write_public(&old_mark(&settings), "").unwrap();
        repair(&settings, None, false).await.unwrap();
        assert!(!old_mark(&settings).exists());
    }

    #[tokio::test]
    async fn worker_without_a_token_is_told_how_to_get_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = expired_node(dir.path());
        settings.node.control_plane = false;
        let error = repair(&settings, None, false).await.unwrap_err();
        assert!(error.to_string().contains("kubeadm token create"));
        assert!(settings.layout.conf("kubelet").exists());
    }

    #[tokio::test]
    async fn replaces_a_damaged_kubeconfig_and_keeps_its_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let settings = expired_node(dir.path());
        let layout = &settings.layout;
        std::fs::write(layout.conf("scheduler"), [0xff; 9]).unwrap();
        repair(&settings, None, false).await.unwrap();
        certs::embedded_certificate(&layout.conf("scheduler")).unwrap();
        let copy = files::entries(&layout.backups())[0].join("scheduler.conf");
        assert_eq!(std::fs::read(copy).unwrap(), [0xff; 9]);

        std::fs::write(layout.pki_file("ca.key"), "").unwrap();
        let error = repair(&settings, None, false).await.unwrap_err();
        assert!(error.to_string().contains("ca.key is missing or damaged"));
    }

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("renewal");
    }
}
