//! Opens and closes ufw and firewalld.
//!
//! One that is installed but off gets the rules too, so that it can be turned on under a running node.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::FutureExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::machine::Machine;
use crate::engine::{Engine, Host, Plan, Procedure, Resume};
use crate::host::firewall::{self as host, Survey};
use crate::host::services;
use crate::io::output::warn;
use crate::io::{files, process};
use crate::model::addons::optional::{self, Optional};
use crate::model::firewall::{Need, Permission, peers};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::render::firewall::closed::{self, Admitted};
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
    Change::opening(settings, addons, permission, Obsolete::Remove)?
        .run(&Machine, dry_run)
        .map(drop)
}

/// As [`open`], and also adds the rules again that the operator has deleted.
pub(crate) fn reopen(
    settings: &Settings,
    addons: &[Optional],
    permission: &Permission,
    dry_run: bool,
) -> anyhow::Result<()> {
    let _lock = (!dry_run).then(lock).transpose()?;
    let mut change = Change::opening(settings, addons, permission, Obsolete::Remove)?;
    change.reopens = true;
    change.run(&Machine, dry_run).map(drop)
}

/// Updates the rules, if the operator has allowed that and does not hold it. Returns the commands that it ran.
pub(crate) fn follow(
    settings: &Settings,
    addons: &[Optional],
    obsolete: Obsolete,
) -> anyhow::Result<Vec<String>> {
    if !is_followed(&settings.layout) {
        return Ok(Vec::new());
    }
    let _lock = lock()?;
    match Permission::load(&settings.layout)? {
        Some(permission) => Change::opening(settings, addons, &permission, obsolete)?.run(&Machine, false),
        None => Ok(Vec::new()),
    }
}

/// Removes kubeadm's rules, and then the permission.
pub(crate) fn close(layout: &Layout, dry_run: bool) -> anyhow::Result<()> {
    let _lock = (!dry_run).then(lock).transpose()?;
    Change::new(layout, None, Vec::new(), Obsolete::Remove)
        .run(&Machine, dry_run)
        .map(drop)
}

fn is_followed(layout: &Layout) -> bool {
    is_managed(layout) && !holds::is_held(layout, holds::FIREWALL)
}

/// What this machine's firewalls admitted after the last change. On another machine it would be false, so no backup
/// has it.
pub(crate) fn admitted_file(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-firewall-admitted.json")
}

/// `None` if the file is missing or damaged.
fn load<T: DeserializeOwned>(host: &impl Host, path: &Path) -> Option<T> {
    serde_json::from_str(&host.read(path).ok()?).ok()
}

fn load_admitted(host: &impl Host, layout: &Layout) -> Admitted {
    load(host, &admitted_file(layout)).unwrap_or_default()
}

fn save_admitted(host: &impl Host, layout: &Layout, admitted: &Admitted) -> anyhow::Result<()> {
    if load_admitted(host, layout) == *admitted {
        return Ok(());
    }
    host.write_secret(&admitted_file(layout), &serde_json::to_string(admitted)?)
}

/// Returns to a saved record. A rule that kubeadm has removed since then must not look like the operator's deletion.
pub(crate) fn restore_admitted(host: &impl Host, layout: &Layout, saved: &str) -> anyhow::Result<()> {
    let mut admitted: Admitted = serde_json::from_str(saved).unwrap_or_default();
    let now = load_admitted(host, layout);
    for (firewall, parts) in &mut admitted {
        parts.retain(|part| now.get(firewall).is_some_and(|kept| kept.contains(part)));
    }
    save_admitted(host, layout, &admitted)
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
    if !is_followed(&settings.layout) {
        warn_if_blocked(settings, &addons);
    } else if let Err(error) = follow(settings, &addons, Obsolete::Keep) {
        warn(format!("{error:#}"));
    }
}

pub(crate) fn warn_if_blocked(settings: &Settings, addons: &[Optional]) {
    // `kubeadm firewall status` reports rules that cannot be read.
    let permission = Permission::load(&settings.layout)
        .ok()
        .flatten()
        .unwrap_or_default();
    if let Ok(survey) = Survey::take(settings, addons, &permission)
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

/// The firewalls of a machine. One that is not installed has no listing.
pub(crate) trait FirewallHost: Host {
    fn list_ufw(&self) -> Option<anyhow::Result<String>>;
    fn list_firewalld(&self) -> Option<anyhow::Result<firewalld::Listings>>;
    /// Runs a command that changes the rules.
    fn change_rules(&self, words: &Words) -> anyhow::Result<()>;
}

impl FirewallHost for Machine {
    fn list_ufw(&self) -> Option<anyhow::Result<String>> {
        process::find("ufw").map(|_| host::run(&["ufw", "show", "added"]))
    }

    fn list_firewalld(&self) -> Option<anyhow::Result<firewalld::Listings>> {
        process::find("firewall-cmd").map(|_| list_firewalld())
    }

    fn change_rules(&self, words: &Words) -> anyhow::Result<()> {
        host::run(words)?;
        // Neither firewall syncs its files.
        let dirs = ["/etc/ufw", "/etc/firewalld/policies"].map(Path::new);
        let mut paths = dirs
            .into_iter()
            .flat_map(files::entries)
            .chain(dirs.map(Into::into));
        paths.try_for_each(|path| if path.exists() { files::sync(&path) } else { Ok(()) })
    }
}

pub(crate) struct Change<'a> {
    layout: &'a Layout,
    /// `None` withdraws it.
    permission: Option<&'a Permission>,
    rules: Vec<Rule>,
    obsolete: Obsolete,
    reopens: bool,
    /// Those that have run.
    commands: Vec<String>,
}

impl<'a> Change<'a> {
    pub(crate) fn new(
        layout: &'a Layout,
        permission: Option<&'a Permission>,
        rules: Vec<Rule>,
        obsolete: Obsolete,
    ) -> Self {
        Self {
            layout,
            permission,
            rules,
            obsolete,
            reopens: false,
            commands: Vec::new(),
        }
    }

    fn opening(
        settings: &'a Settings,
        addons: &[Optional],
        permission: &'a Permission,
        obsolete: Obsolete,
    ) -> anyhow::Result<Self> {
        let networks = host::networks(settings, permission)?;
        let openings = openings::narrow(openings::of(settings, addons)?, &networks);
        let rules = render::rules(&openings, &networks);
        Ok(Self::new(&settings.layout, Some(permission), rules, obsolete))
    }

    /// Returns the commands that it ran.
    pub(crate) fn run(mut self, host: &impl FirewallHost, dry_run: bool) -> anyhow::Result<Vec<String>> {
        let layout = self.layout;
        if !dry_run {
            // After an interruption, a rule that this change has removed must not look like the operator's deletion.
            let mut admitted = load_admitted(host, layout);
            closed::forget_unwanted(
                &mut admitted,
                if self.reopens { &[] } else { self.rules.as_slice() },
            );
            save_admitted(host, layout, &admitted)?;
        }
        let engine = Engine::without_lock(host, layout, dry_run);
        engine
            .run(&mut self)
            .now_or_never()
            .expect("the firewall's steps are synchronous")?;
        if !dry_run && self.permission.is_some() {
            save_admitted(host, layout, &Facts::observe(host, layout)?.admitted(&self.rules))?;
        }
        Ok(self.commands)
    }

    /// What stays closed. The record counts, because the caller's copy may be older than the lock.
    fn closed(&self, facts: &Facts, permission: &Permission) -> BTreeSet<String> {
        if self.reopens {
            return BTreeSet::new();
        }
        let mut names = facts.recorded.as_ref().unwrap_or(permission).closed.clone();
        let mut before = facts.admitted_before.clone();
        closed::forget_unwanted(&mut before, &self.rules);
        closed::update(&mut names, &before, &facts.admitted(&self.rules));
        names
    }
}

/// The records, and the listings of the firewalls that are installed.
pub(crate) struct Facts {
    recorded: Option<Permission>,
    admitted_before: Admitted,
    ufw: Option<String>,
    firewalld: Option<firewalld::Listings>,
}

impl Facts {
    fn observe(host: &impl FirewallHost, layout: &Layout) -> anyhow::Result<Self> {
        let (ufw, firewalld) = (host.list_ufw(), host.list_firewalld());
        Ok(Self {
            recorded: load(host, &Permission::path(layout)),
            admitted_before: load_admitted(host, layout),
            ufw: ufw.transpose().context("cannot list ufw's rules")?,
            firewalld: firewalld
                .transpose()
                .context("cannot list firewalld's policies")?,
        })
    }

    fn admitted(&self, rules: &[Rule]) -> Admitted {
        let mut all = Admitted::new();
        if let Some(listing) = &self.ufw {
            all.insert(
                "ufw".to_owned(),
                closed::names(rules, |part| ufw::admits(listing, part)),
            );
        }
        if let Some(listings) = &self.firewalld {
            let names = closed::names(rules, |part| firewalld::admits(listings, part));
            all.insert("firewalld".to_owned(), names);
        }
        all
    }
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
pub(crate) enum Step {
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

impl<H: FirewallHost> Procedure<H> for Change<'_> {
    const NAME: &'static str = "firewall";
    const RESUME: Resume = Resume::Replan;

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        format!("kubeadm firewall {}", self.permission.map_or("close", |_| "open"))
    }

    async fn observe(&mut self, host: &H) -> anyhow::Result<Facts> {
        Facts::observe(host, self.layout)
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        let (mut plan, mut rules) = (Plan::new(), Vec::new());
        if let Some(permission) = self.permission {
            let new = Permission {
                closed: self.closed(facts, permission),
                ..permission.clone()
            };
            rules = closed::without(&self.rules, &new.closed);
            if facts.recorded.as_ref() != Some(&new) {
                plan.then(Step::Record(new));
            }
        }
        let ufw = facts
            .ufw
            .iter()
            .flat_map(|listing| ufw::plan(listing, &rules, self.obsolete));
        let firewalld = facts
            .firewalld
            .iter()
            .flat_map(|listings| firewalld::plan(listings, &rules, self.obsolete));
        for words in ufw.chain(firewalld) {
            let line = render::command_line(&words);
            plan.then(Step::Run(words)).progress(line);
        }
        if self.permission.is_none() {
            plan.then(Step::Forget);
        }
        Ok(plan)
    }

    async fn apply(&mut self, host: &H, step: &Step) -> anyhow::Result<()> {
        let path = Permission::path(self.layout);
        match step {
            Step::Record(permission) => host.write_secret(&path, &serde_json::to_string(permission)?),
            Step::Run(words) => {
                self.commands.push(render::command_line(words));
                host.change_rules(words)
            }
            Step::Forget => {
                host.remove(&admitted_file(self.layout))?;
                host.remove(&peers::path(self.layout))?;
                host.remove(&path)
            }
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
