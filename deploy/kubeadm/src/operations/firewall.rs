//! Opens and closes ufw and firewalld.
//!
//! One that is installed but off gets the rules too, so that it can be turned on under a running node.

use std::fmt;
use std::fs::File;

use anyhow::Context;
use futures::FutureExt;
use serde::{Deserialize, Serialize};

use super::machine::Machine;
use crate::engine::{Engine, Host, Plan, Procedure, Resume};
use crate::host::firewall::{self as host, Survey};
use crate::host::services;
use crate::io::output::warn;
use crate::io::{files, process};
use crate::model::addons::optional::{self, Optional};
use crate::model::firewall::{Need, Permission};
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::render::firewall::{self as render, Obsolete, Rule, Words, firewalld, ufw};
use crate::render::openings;

pub(crate) const REQUEST: &str = "run 'kubeadm firewall open' on each node";
/// The node's own lock is held for a whole `init` or upgrade, during which the agent must get its turn.
const LOCK_DIR: &str = "/run/kubeadm/firewall";

/// Records the permission, and makes the rules those that the node needs.
pub(crate) fn open(
    settings: &Settings,
    addons: &[Optional],
    permission: &Permission,
    dry_run: bool,
) -> anyhow::Result<()> {
    let _lock = (!dry_run).then(lock).transpose()?;
    Change::opening(settings, addons, permission, Obsolete::Remove)?.run(dry_run)
}

/// Updates the rules, if the operator has allowed that.
pub(crate) fn follow(settings: &Settings, addons: &[Optional], obsolete: Obsolete) -> anyhow::Result<()> {
    if !is_managed(&settings.layout) {
        return Ok(());
    }
    let _lock = lock()?;
    match Permission::load(&settings.layout)? {
        Some(permission) => Change::opening(settings, addons, &permission, obsolete)?.run(false),
        None => Ok(()),
    }
}

/// Removes kubeadm's rules, and then the permission.
pub(crate) fn close(layout: &Layout, dry_run: bool) -> anyhow::Result<()> {
    let _lock = (!dry_run).then(lock).transpose()?;
    Change {
        layout,
        permission: None,
        rules: Vec::new(),
        obsolete: Obsolete::Remove,
    }
    .run(dry_run)
}

pub(crate) fn is_managed(layout: &Layout) -> bool {
    Permission::path(layout).exists()
}

pub(crate) fn installed_addons(layout: &Layout) -> Vec<Optional> {
    optional::ALL
        .into_iter()
        .filter(|addon| !services::present(layout, &[addon.unit]).is_empty())
        .collect()
}

/// Opens what new settings or add-ons need, or else warns if it is blocked. The agent closes what they no longer need.
pub(crate) fn prepare_for(settings: &Settings, added: &[Optional]) {
    let mut addons = installed_addons(&settings.layout);
    addons.retain(|addon| !added.contains(addon));
    addons.extend(added);
    if !is_managed(&settings.layout) {
        warn_if_blocked(settings, &addons);
    } else if let Err(error) = follow(settings, &addons, Obsolete::Keep) {
        warn(format!("{error:#}"));
    }
}

pub(crate) fn warn_if_blocked(settings: &Settings, addons: &[Optional]) {
    // `kubeadm firewall status` reports rules that cannot be read.
    if let Ok(survey) = Survey::take(settings, addons, &Permission::default())
        && survey.lacks(Need::Feature)
    {
        warn(survey.describe(REQUEST));
    }
}

fn lock() -> anyhow::Result<File> {
    files::create_private_dir(LOCK_DIR.as_ref())?;
    let file = File::open(LOCK_DIR).and_then(|file| file.lock().map(|()| file));
    file.with_context(|| format!("lock {LOCK_DIR} (this command needs root)"))
}

struct Change<'a> {
    layout: &'a Layout,
    /// `None` withdraws it.
    permission: Option<&'a Permission>,
    rules: Vec<Rule>,
    obsolete: Obsolete,
}

impl<'a> Change<'a> {
    fn opening(
        settings: &'a Settings,
        addons: &[Optional],
        permission: &'a Permission,
        obsolete: Obsolete,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            layout: &settings.layout,
            permission: Some(permission),
            rules: render::rules(
                &openings::of(settings, addons)?,
                &host::networks(settings, permission)?,
            ),
            obsolete,
        })
    }

    fn run(mut self, dry_run: bool) -> anyhow::Result<()> {
        let engine = Engine::without_lock(&Machine, self.layout, dry_run);
        engine
            .run(&mut self)
            .now_or_never()
            .expect("the firewall's steps are synchronous")
    }
}

/// The listings of the firewalls that are installed.
struct Facts {
    recorded: Option<Permission>,
    ufw: Option<String>,
    firewalld: Option<firewalld::Listings>,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
enum Step {
    Record(Permission),
    Run(Words),
    Forget,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Record(_) => f.write_str("let the agent keep the rules current"),
            Self::Run(words) => write!(f, "run {}", render::command_line(words)),
            Self::Forget => f.write_str("stop managing the firewall"),
        }
    }
}

fn list_firewalld() -> anyhow::Result<firewalld::Listings> {
    const LIST: &str = "--list-all-policies";
    let is_active =
        || host::run(&["systemctl", "is-active", "firewalld"]).is_ok_and(|state| state.trim() == "active");
    Ok(match host::run(&["firewall-cmd", "--state"]) {
        Ok(_) => firewalld::Listings {
            permanent: host::run(&["firewall-cmd", "--permanent", LIST])?,
            runtime: Some(host::run(&["firewall-cmd", LIST])?),
        },
        Err(error) if is_active() => return Err(error),
        Err(_) => firewalld::Listings {
            permanent: host::run(&["firewall-offline-cmd", LIST])?,
            runtime: None,
        },
    })
}

impl Procedure<Machine> for Change<'_> {
    const NAME: &'static str = "firewall";
    const RESUME: Resume = Resume::Replan;

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        format!("kubeadm firewall {}", self.permission.map_or("close", |_| "open"))
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<Facts> {
        let ufw = process::find("ufw").map(|_| host::run(&["ufw", "show", "added"]));
        let firewalld = process::find("firewall-cmd").map(|_| list_firewalld());
        Ok(Facts {
            recorded: Permission::load(self.layout).ok().flatten(),
            ufw: ufw.transpose().context("cannot list ufw's rules")?,
            firewalld: firewalld
                .transpose()
                .context("cannot list firewalld's policies")?,
        })
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        let mut plan = Plan::new();
        if let Some(permission) = self.permission.filter(|new| facts.recorded.as_ref() != Some(new)) {
            plan.then(Step::Record(permission.clone()));
        }
        let ufw = facts
            .ufw
            .iter()
            .flat_map(|listing| ufw::plan(listing, &self.rules, self.obsolete));
        let firewalld = facts
            .firewalld
            .iter()
            .flat_map(|listings| firewalld::plan(listings, &self.rules, self.obsolete));
        for words in ufw.chain(firewalld) {
            let line = render::command_line(&words);
            plan.then(Step::Run(words)).progress(line);
        }
        if self.permission.is_none() {
            plan.then(Step::Forget);
        }
        Ok(plan)
    }

    async fn apply(&mut self, machine: &Machine, step: &Step) -> anyhow::Result<()> {
        let path = Permission::path(self.layout);
        match step {
            Step::Record(permission) => machine.write_secret(&path, &serde_json::to_string(permission)?),
            Step::Run(words) => {
                host::run(words)?;
                // Neither firewall syncs its files.
                let dirs = ["/etc/ufw", "/etc/firewalld/policies"].map(std::path::Path::new);
                let mut paths = dirs
                    .into_iter()
                    .flat_map(files::entries)
                    .chain(dirs.map(Into::into));
                paths.try_for_each(|path| if path.exists() { files::sync(&path) } else { Ok(()) })
            }
            Step::Forget => machine.remove(&path),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("firewall");
    }
}
