//! `kubeadm upgrade cluster`: rolls packages and this node's cluster settings out to all nodes.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::batch::{self, Batch};
use super::ending::{self, Ending};
use super::members::{self, Member};
use super::{API_LIMIT, Error, PODS_LIMIT, Rollout};
use crate::certificates::signed_order;
use crate::engine::{Plan, Procedure, Resume, journal};
use crate::host::package::{self, Unpacked};
use crate::host::scratch::Scratch;
use crate::io::output::{say, warn};
use crate::io::{files, process, stream};
use crate::model::addons;
use crate::model::cluster::Cluster;
use crate::model::configuration::{Configuration, Period};
use crate::model::local_settings::{self, LocalSettings};
use crate::model::orders::{Action, CATCH_UP_LIFETIME, PORT, Package, Upgrade};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::fitness::ClusterRows;
use crate::operations::fitness::readiness::{self, Readiness};
use crate::operations::machine::Machine;
use crate::operations::status::verdict::Observations;
use crate::operations::status::{local, observe};
use crate::render::changes;

const NAME: &str = "rollout";
const TRIAL_LIMIT: Duration = Duration::from_secs(600);

pub(crate) struct Request {
    pub packages: Vec<PathBuf>,
    pub file: Option<Configuration>,
    pub skip: Vec<String>,
    pub overwrite_config: bool,
    pub health_timeout: Option<Period>,
    pub is_dry_run: bool,
}

/// `proceed` is asked after the checks, before any node changes.
pub(crate) async fn run(
    rollout: &Rollout,
    request: &Request,
    proceed: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let outcome = check_and_upgrade(rollout, request, proceed).await;
    if let Err(error) = remove_unused_packages(rollout).await {
        warn(format!(
            "packages remain in {}: {error:#}",
            rollout.settings.layout.packages().display()
        ));
    }
    outcome
}

async fn check_and_upgrade(
    rollout: &Rollout,
    request: &Request,
    proceed: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut packages = Vec::<Package>::new();
    for path in &request.packages {
        let package = offer(&rollout.settings, path).with_context(|| path.display().to_string())?;
        ensure!(
            packages.iter().all(|other| other.platform != package.platform),
            "more than one {}",
            package.platform
        );
        packages.push(package);
    }
    if super::unchanged::is_done(rollout, request, &packages).await? {
        let line = if packages.is_empty() {
            "unchanged: the nodes already have these settings; to change their release, name a package"
        } else {
            "unchanged: the nodes already run this package with these settings"
        };
        say("rollout", line);
        return Ok(());
    }
    print_changes(rollout, request).await?;
    if request.is_dry_run && !packages.is_empty() {
        try_package(rollout, request, &packages).await?;
    }
    let mut upgrade = ClusterUpgrade {
        rollout,
        request,
        packages,
        members: Vec::new(),
        down: RefCell::default(),
        readiness: Readiness::default(),
        rows: ClusterRows::default(),
        has_failed: Cell::new(false),
        has_passed_first: false,
    };
    let layout = &rollout.settings.layout;
    let (was_unfinished, record) = (
        journal::path(layout, NAME).exists(),
        files::read(&layout.record())?,
    );
    let error = match rollout.run(&mut upgrade, proceed).await {
        Err(error) if upgrade.has_failed.get() => error,
        outcome => return outcome,
    };
    if upgrade.has_passed_first {
        return Err(error.context(Ending::Partial));
    }
    if was_unfinished || layout.rollback().exists() || files::read(&layout.record())? != record {
        return Err(error.context(Ending::Unfinished));
    }
    // The status goes on saying that a package does not work on this node.
    ending::forget(layout, NAME, !request.packages.is_empty())?;
    // The engine's advice to continue does not apply.
    Err(anyhow::Error::msg(error.root_cause().to_string()).context(Ending::Undone))
}

/// Has the package's kubeadm try the settings on this node, as it would before a real upgrade.
async fn try_package(rollout: &Rollout, request: &Request, packages: &[Package]) -> anyhow::Result<()> {
    let (settings, members) = (&rollout.settings, select(rollout, request, packages).await?);
    let own = members.first().context("the cluster has no nodes")?;
    let (Some(package), Action::Upgrade(action)) =
        (package_for(own, packages)?, action_for(settings, request, own)?)
    else {
        return Ok(());
    };
    let scratch = Scratch::beside(&settings.layout.releases())?;
    let (copy, cluster) = (
        scratch.path().join("package"),
        scratch.path().join("cluster.json"),
    );
    std::fs::copy(settings.layout.packages().join(&package.sha256), &copy)?;
    let unpacked = Unpacked::new(&copy, scratch.path())?;
    files::write_secret(&cluster, &action.cluster.to_string())?;
    let mut command = process::limited(&unpacked.programs().join("kubeadm"), TRIAL_LIMIT);
    command
        .args(["upgrade", "apply", "--dry-run", "--ordered-settings"])
        .arg(cluster);
    process::output_of("the dry run of the package's kubeadm", &mut command)?;
    say(
        "rollout",
        format!("The package's kubeadm accepts the settings on {}", own.name),
    );
    Ok(())
}

async fn print_changes(rollout: &Rollout, request: &Request) -> anyhow::Result<()> {
    let mut old = rollout.settings.clone();
    old.cluster = local_settings::shared(&old)?;
    let mut new = old.clone();
    if let Some(file) = &request.file {
        new.cluster = old.cluster.with(file)?;
    }
    // The option is also the way out of unreadable ConfigMaps.
    if request.overwrite_config
        && let Ok(stored) = Cluster::fetch(&rollout.client().await?).await
    {
        old.cluster = stored;
    }
    say("rollout", changes::describe(&old, &new));
    for member in rollout.members("").await? {
        if !member.local_settings.is_empty() && !request.skip.contains(&member.name) {
            warn(format!(
                "{} keeps its own values of {}, so the health gate tries no other values of these there",
                member.name, member.local_settings
            ));
        }
    }
    Ok(())
}

/// Checks a private copy of a package, and hands that to this node's agent.
fn offer(settings: &Settings, path: &Path) -> anyhow::Result<Package> {
    let layout = &settings.layout;
    let (staging, scratch) = (
        Scratch::beside(&layout.packages())?,
        Scratch::beside(&layout.releases())?,
    );
    let copy = staging.path().join("package");
    let bytes = std::io::copy(
        &mut File::open(path)?.take(package::BYTES_MAX + 1),
        &mut File::create(&copy)?,
    )?;
    ensure!(
        bytes <= package::BYTES_MAX,
        "it is larger than {} bytes",
        package::BYTES_MAX
    );
    let unpacked = Unpacked::new(&copy, scratch.path())?;
    let (platform, sha256) = (unpacked.platform, stream::sha256(File::open(&copy)?)?);
    say("rollout", format!("Checked a {platform} with SHA-256 {sha256}"));
    if platform.machine == package::own_platform()?.machine {
        say("rollout", format!("It holds {}", unpacked.version()?));
    }
    files::sync(&copy)?;
    files::rename(&copy, &layout.packages().join(&sha256))?;
    Ok(Package {
        sha256,
        bytes,
        platform,
        server: (settings.node.address, PORT).into(),
    })
}

/// The nodes to upgrade, if all of them can be.
async fn select(rollout: &Rollout, request: &Request, packages: &[Package]) -> anyhow::Result<Vec<Member>> {
    let mut members = rollout.members("").await?;
    members::require_known(
        &members,
        &[&request.skip, std::slice::from_ref(&rollout.settings.node.name)].concat(),
    )?;
    for member in members.iter().filter(|member| member.is_control) {
        let may_stay = packages.is_empty() && member.name != rollout.settings.node.name;
        require_part_of_control(member, request.skip.contains(&member.name), may_stay)?;
    }
    members.retain(|member| !request.skip.contains(&member.name));
    for member in &members {
        package_for(member, packages)?;
    }
    let mut own = Settings::load(&rollout.settings.layout)?.context("this node's record is missing")?;
    own.cluster = local_settings::shared(&own)?;
    ensure!(
        request.overwrite_config
            || observe::settings_hash(&rollout.client().await?, &own).await == local::settings_hash(&own),
        "the ConfigMaps kubeadm-config and kubelet-config differ from this node's settings: review them and run \
         'kubeadm upgrade node' here, or discard them with --overwrite-config"
    );
    Ok(members)
}

/// `may_stay` says whether the node may keep its state, which holds for another node's settings but not its release.
fn require_part_of_control(member: &Member, is_skipped: bool, may_stay: bool) -> anyhow::Result<()> {
    let name = &member.name;
    if is_skipped {
        ensure!(
            may_stay,
            "{name} is a control node, and can be skipped only in a change of settings that another node runs"
        );
        return Ok(());
    }
    ensure!(
        !(member.is_down && may_stay),
        "{name} is down: start it, or pass --skip-nodes {name} and run 'kubeadm upgrade node' there once it is back"
    );
    Ok(member.require_up()?)
}

fn package_for<'a>(member: &Member, packages: &'a [Package]) -> anyhow::Result<Option<&'a Package>> {
    let platform = member.receipt()?.platform;
    let found = packages.iter().find(|package| package.platform == platform);
    ensure!(
        found.is_some() || packages.is_empty(),
        "{} needs a {platform}: name that too",
        member.name
    );
    Ok(found)
}

struct ClusterUpgrade<'a> {
    rollout: &'a Rollout,
    request: &'a Request,
    packages: Vec<Package>,
    members: Vec<Member>,
    /// The workers that were down before the rollout, and still at their turn.
    down: RefCell<Vec<(Member, Action)>>,
    /// The nodes that were up when the rollout began, and their status then.
    readiness: Readiness,
    rows: ClusterRows,
    /// Whether a node has reported that its order failed.
    has_failed: Cell<bool>,
    has_passed_first: bool,
}

impl Procedure<Machine> for ClusterUpgrade<'_> {
    const NAME: &'static str = NAME;
    const RESUME: Resume = Resume::Replan;

    type Facts = Vec<Member>;
    type Step = Batch;

    fn command(&self) -> String {
        "kubeadm upgrade cluster".to_owned()
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<Vec<Member>> {
        self.members = select(self.rollout, self.request, &self.packages).await?;
        Ok(self.members.clone())
    }

    fn plan(&self, members: &Vec<Member>) -> anyhow::Result<Plan<Batch>> {
        Ok(batch::plan("upgrade", members, self.rollout.batch_size))
    }

    async fn apply(&mut self, _: &Machine, batch: &Batch) -> anyhow::Result<()> {
        if batch.positions.start == 0 {
            Box::pin(self.note_health()).await?;
        }
        let step = async |member: &Member| self.upgrade(member).await;
        self.rollout
            .for_part(&self.members, batch.positions.clone(), step)
            .await?;
        self.has_passed_first = true;
        let is_judged = !self.removes_addon()?;
        if is_judged {
            Box::pin(self.require_nodes_ready(batch))
                .await
                .context(Ending::Partial)?;
        }
        if batch.positions.end == self.members.len() {
            if is_judged {
                Box::pin(self.require_status()).await?;
            }
            // Only what has worked on all other nodes is left to run unattended.
            self.post_catch_up_orders().await?;
            say("rollout", "SUCCESS! The rollout is complete");
        }
        Ok(())
    }
}

impl ClusterUpgrade<'_> {
    /// What `kubeadm status` sees on this node, whose settings the rollout changes.
    async fn look(&self) -> anyhow::Result<Observations> {
        let own = Settings::load(&self.rollout.settings.layout)?.context("this node's record is missing")?;
        let seen = Box::pin(observe::from_node(&own)).await?;
        match &seen.api_error {
            Some(error) => anyhow::bail!("cannot read the nodes: {error}"),
            None => Ok(seen),
        }
    }

    /// Without the pod network, kube-proxy or DNS, the nodes are unhealthy until the operator installs a replacement.
    fn removes_addon(&self) -> anyhow::Result<bool> {
        let (old, Some(file)) = (&self.rollout.settings.cluster, &self.request.file) else {
            return Ok(false);
        };
        let kept = addons::enabled(&old.with(file)?);
        Ok(addons::enabled(old).iter().any(|addon| !kept.contains(addon)))
    }

    async fn note_health(&mut self) -> anyhow::Result<()> {
        let seen = api::retry(API_LIMIT, async || self.look().await).await?;
        self.readiness = Readiness::of(&seen);
        for name in &self.request.skip {
            self.readiness.forget(name);
        }
        self.rows = ClusterRows::of(&seen, |name| self.readiness.has(name));
        Ok(())
    }

    /// The nodes of the batch that has just finished may have had a gap during their own restarts.
    async fn require_nodes_ready(&mut self, batch: &Batch) -> anyhow::Result<()> {
        let nodes = self
            .rollout
            .retry(async |client| readiness::list_nodes(&client).await)
            .await?;
        for member in &self.members[batch.positions.clone()] {
            if let Some(node) = nodes
                .iter()
                .find(|node| node.metadata.name.as_ref() == Some(&member.name))
            {
                self.readiness.restart(node);
            }
        }
        Ok(self.readiness.compare(&nodes)?)
    }

    async fn require_status(&self) -> anyhow::Result<()> {
        let limit = self.rollout.node_limit.min(PODS_LIMIT);
        let compared = api::retry(limit, async || {
            self.rows.compare(&self.look().await?, !self.packages.is_empty())
        })
        .await;
        compared.context(
            "the nodes keep the change, but 'kubeadm status' shows a problem that it did not show before",
        )
    }

    async fn upgrade(&self, member: &Member) -> anyhow::Result<&'static str> {
        let package = package_for(member, &self.packages)?;
        let action = action_for(&self.rollout.settings, self.request, member)?;
        match self.rollout.execute(member, &action, package).await {
            Err(error) if matches!(error.downcast_ref(), Some(Error::Down(_))) && !member.is_control => {
                if self.readiness.has(&member.name) {
                    return Err(error.context("it was ready when the rollout began"));
                }
                self.down.borrow_mut().push((member.clone(), action));
                Ok("is down")
            }
            Err(error) => {
                self.has_failed
                    .set(self.has_failed.get() || ending::has_failed(&error));
                Err(ending::explain(error))
            }
            Ok(()) => Ok("upgraded"),
        }
    }

    async fn post_catch_up_orders(&self) -> anyhow::Result<()> {
        let ca = files::read(&self.rollout.settings.layout.pki_file("ca.crt"))?;
        for (member, action) in self.down.take() {
            // A false ticket cannot revive an old package, because the new order names the same ticket.
            let package = package_for(&member, &self.packages)?
                .cloned()
                .or_else(|| pending_package(&member, &ca));
            self.rollout
                .post(&member, &action, package.as_ref(), CATCH_UP_LIFETIME)
                .await?;
            say(
                "rollout",
                format!("{} will catch up when it is back", member.name),
            );
        }
        Ok(())
    }
}

/// This node goes first, so the others get the settings that have passed its health gate.
fn action_for(settings: &Settings, request: &Request, member: &Member) -> anyhow::Result<Action> {
    let record: Value =
        files::read_json(&settings.layout.record())?.context("this node's record is missing")?;
    let (mut cluster, is_first) = (record["cluster"].clone(), member.name == settings.node.name);
    let own: Settings = serde_json::from_value(record)?;
    let local = LocalSettings::load(&own)?;
    if !local.is_empty() {
        cluster = serde_json::to_value(local.remove_from(&own.cluster)?)?;
    }
    // The order holds the result, because the package's kubeadm may be one that replaces documents.
    if let Some(file) = request.file.as_ref().filter(|_| is_first) {
        cluster = serde_json::to_value(serde_json::from_value::<Cluster>(cluster)?.with(file)?)?;
    }
    Ok(Action::Upgrade(Upgrade {
        cluster,
        documents: is_first.then(Vec::new),
        health_timeout: request.health_timeout,
    }))
}

/// The package of an earlier order that a node has yet to accept.
fn pending_package(member: &Member, ca: &str) -> Option<Package> {
    let order = signed_order::verify(member.order.as_ref()?, ca).ok()?;
    let is_pending = order.node == member.name && order.ticket == member.receipt().ok()?.ticket;
    order.package.filter(|_| is_pending)
}

async fn remove_unused_packages(rollout: &Rollout) -> anyhow::Result<()> {
    let layout = &rollout.settings.layout;
    let (ca, members) = (
        files::read(&layout.pki_file("ca.crt"))?,
        rollout.members("").await?,
    );
    if members.iter().any(|member| member.history().running) {
        return Ok(());
    }
    let used = Vec::from_iter(members.iter().filter_map(|member| pending_package(member, &ca)));
    let mut unused = files::entries(&layout.packages());
    unused.retain(|path| used.iter().all(|package| package.sha256 != files::name(path)));
    unused.iter().try_for_each(|path| files::remove_file(path))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::certificates::pki;
    use crate::model::orders::Order;
    use crate::operations::rollout::members::tests::member;

    fn package_like(member: &Member) -> Package {
        Package {
            sha256: "00".into(),
            bytes: 1,
            platform: member.receipt().unwrap().platform,
            server: "192.0.2.1:1".parse().unwrap(),
        }
    }

    #[test]
    fn every_node_needs_a_package_for_its_platform() {
        let [amd, arm] =
            [62, 183].map(|machine| member(&json!({"platform": {"machine": machine}}), "Healthy"));
        let packages = [&amd, &arm].map(package_like);
        assert_eq!(package_for(&arm, &packages).unwrap(), Some(&packages[1]));
        assert!(
            package_for(&arm, &packages[..1])
                .unwrap_err()
                .to_string()
                .contains("Debian package for arm64")
        );
        assert!(
            package_for(&Member::default(), &[])
                .unwrap_err()
                .to_string()
                .contains("takes no orders")
        );
    }

    #[test]
    fn carries_a_package_over_only_from_a_signed_unused_order() {
        let (_dir, Settings { layout, .. }) = crate::testing::control_node();
        let ca = files::read(&layout.pki_file("ca.crt")).unwrap();
        let [node, with_new_ticket] = [(); 2].map(|()| member(&json!({}), "Healthy"));
        let order = Order {
            package: Some(package_like(&node)),
            ..crate::testing::order_for(node.receipt().unwrap().ticket)
        };
        let pending = |mut member: Member, signer| {
            member.order = signed_order::sign(&order, &[pki::read_key(&layout.pki(), signer).unwrap()]).ok();
            pending_package(&member, &ca)
        };
        assert_eq!(pending(node.clone(), "ca"), order.package);
        assert_eq!(pending(node, "front-proxy-ca"), None);
        assert_eq!(pending(with_new_ticket, "ca"), None);
    }

    #[test]
    fn control_node_that_is_off_can_be_skipped_in_a_change_of_settings() {
        let mut off = member(&json!({}), "Healthy");
        off.is_down = true;
        require_part_of_control(&off, true, true).unwrap();
        require_part_of_control(&off, true, false).unwrap_err();
        let advice = require_part_of_control(&off, false, true)
            .unwrap_err()
            .to_string();
        assert!(advice.contains("--skip-nodes one"), "{advice}");
    }

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Batch>("rollout");
    }
}
