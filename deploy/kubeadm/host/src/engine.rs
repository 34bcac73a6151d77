//! The engine of kubeadm's procedures: observe facts, plan steps with a pure function, execute them with a journal.
//!
//! A plan is never replayed: the cluster may have changed since an interruption, so every run observes and plans anew.
//! A step and its undo are in the journal before the step begins, so both must tolerate a partial earlier attempt.

mod failure;
mod host;
pub mod journal;
mod plan;

use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::failure::Failure;
pub use self::host::{Host, UnitAction};
pub use self::journal::Journal;
pub use self::plan::Plan;
use crate::io::text;
use crate::model::layout::Layout;

/// A command that changes a node or a cluster in several steps.
pub trait Procedure<H: Host> {
    /// The prefix of its output and the name of its journal.
    const NAME: &'static str;
    const RESUME: Resume;
    /// The command that goes back, if there is one.
    const BACK: Option<&'static str> = None;

    type Facts;
    /// Displays as an instruction, such as "restart kubelet". Later releases must be able to read its serialized form.
    type Step: Clone + Display + PartialEq + Serialize + DeserializeOwned;

    /// The command that continues it, without secrets.
    fn command(&self) -> String;

    /// Changes nothing on the host.
    async fn observe(&mut self, host: &H) -> anyhow::Result<Self::Facts>;

    /// A pure function. An error is a refusal.
    fn plan(&self, facts: &Self::Facts) -> anyhow::Result<Plan<Self::Step>>;

    async fn apply(&mut self, host: &H, step: &Self::Step) -> anyhow::Result<()>;

    /// Shows the plan before anything changes. An error cancels the run.
    fn present(&self, host: &H, plan: &Plan<Self::Step>, dry_run: bool) -> anyhow::Result<()> {
        if dry_run {
            plan.print(host, Self::NAME, dry_run);
        }
        Ok(())
    }

    /// Corrects the journal for what a release without the engine has begun or undone.
    fn migrate(&self, _host: &H, _journal: &mut Option<Journal<Self::Step>>) -> anyhow::Result<()> {
        Ok(())
    }
}

/// What a run does about an unfinished earlier one.
#[derive(Clone, Copy, PartialEq)]
pub enum Resume {
    /// Runs the whole new plan. This also works if the journal is damaged or the disk is full.
    Replan,
    /// Leaves out the steps that are done, and keeps their undo.
    SkipDone,
    /// Undoes the earlier run first, unless that has passed its point of no return.
    RollBack,
}

/// Runs procedures on one node.
pub struct Engine<'a, H: Host> {
    host: &'a H,
    layout: Layout,
    dry_run: bool,
    follows_preview: bool,
    _lock: Option<H::Lock>,
}

impl<'a, H: Host> Engine<'a, H> {
    /// Holds the node's lock until it is dropped, except in a dry run. Read the node's settings after this.
    pub fn lock(host: &'a H, layout: &Layout, dry_run: bool) -> anyhow::Result<Self> {
        let mut engine = Self::without_lock(host, layout, dry_run);
        engine._lock = (!dry_run).then(|| host.lock(layout)).transpose()?;
        Ok(engine)
    }

    /// For a caller that holds the node's lock or a rollout's lease.
    pub fn without_lock(host: &'a H, layout: &Layout, dry_run: bool) -> Self {
        Self {
            host,
            layout: layout.clone(),
            dry_run,
            follows_preview: false,
            _lock: None,
        }
    }

    /// For the real run after a dry run, which has already told of an unfinished one.
    pub fn after_preview(self) -> Self {
        Self {
            dry_run: false,
            follows_preview: true,
            ..self
        }
    }

    pub fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Runs or resumes a procedure. Once it has changed anything, an error has a [`Failure`] as its context.
    pub async fn run<P: Procedure<H>>(&self, procedure: &mut P) -> anyhow::Result<()> {
        if P::RESUME == Resume::RollBack {
            self.roll_back(procedure).await?;
        }
        let mut earlier = self.load(procedure)?;
        if let Some(earlier) = earlier.as_ref().filter(|_| !self.follows_preview) {
            self.host.say(P::NAME, earlier.position.to_string());
        }
        // The steps of a half-undone run are neither done nor undone.
        if P::RESUME == Resume::SkipDone && earlier.take_if(|journal| journal.is_rolling_back).is_some() {
            self.roll_back(procedure).await?;
        }
        let facts = procedure.observe(self.host).await?;
        let mut plan = procedure.plan(&facts)?;
        let continued = earlier.take_if(|_| P::RESUME == Resume::SkipDone);
        let mut journal = continued.unwrap_or_else(|| Journal::new(procedure.command()));
        journal.position.command = procedure.command();
        plan.skip(&journal.done);
        procedure.present(self.host, &plan, self.dry_run)?;
        if self.dry_run {
            return Ok(());
        }
        for step in &plan.preparations {
            procedure.apply(self.host, step).await?;
        }
        if let Err(cause) = self.execute(procedure, &plan, &mut journal).await {
            let failure = self.recover(procedure, journal, &cause).await;
            if let (Failure::RolledBack { .. }, Some(earlier)) = (&failure, &earlier) {
                // Only this run was undone. Its cause matters more than an error here.
                _ = self.save::<P>(earlier);
            }
            return Err(cause.context(failure));
        }
        if let Err(error) = journal::remove(self.host, &self.layout, P::NAME) {
            self.host
                .warn(format!("the {} is done; delete its journal: {error:#}", P::NAME));
        }
        Ok(())
    }

    /// Undoes an unfinished run. Returns whether there was one that could be undone.
    pub async fn roll_back<P: Procedure<H>>(&self, procedure: &mut P) -> anyhow::Result<bool> {
        let Some(journal) = self.load(procedure)?.filter(Journal::can_roll_back) else {
            return Ok(false);
        };
        if self.dry_run {
            self.host.say(
                P::NAME,
                format!("The unfinished {} would be rolled back first", P::NAME),
            );
        } else {
            let undone = self.undo(procedure, journal).await;
            undone.map_err(|cause| cause.context(Failure::of_rollback(procedure)))?;
        }
        Ok(true)
    }

    async fn execute<P: Procedure<H>>(
        &self,
        procedure: &mut P,
        plan: &Plan<P::Step>,
        journal: &mut Journal<P::Step>,
    ) -> anyhow::Result<()> {
        journal.position.steps = journal.done.len() + plan.entries.len();
        for entry in &plan.entries {
            // The previous step may have discarded what a rollback needs, so this holds even if the save fails.
            journal.is_committed |= entry.is_committed;
            let begun = journal.with_begun(entry);
            self.save::<P>(&begun)?;
            *journal = begun;
            if let Some(line) = &entry.progress {
                self.host.say(P::NAME, line.clone());
            }
            procedure.apply(self.host, &entry.step).await?;
            journal.done.push(entry.step.clone());
        }
        Ok(())
    }

    /// Rolls a failed run back if that is possible.
    async fn recover<P: Procedure<H>>(
        &self,
        procedure: &mut P,
        journal: Journal<P::Step>,
        cause: &anyhow::Error,
    ) -> Failure {
        if !journal.can_roll_back() {
            return Failure::Stopped {
                name: P::NAME,
                back: P::BACK.filter(|_| !journal.is_committed),
                position: journal.position,
            };
        }
        self.host
            .say(P::NAME, format!("Failed: {}", text::describe(cause)));
        match self.undo(procedure, journal).await {
            Ok(()) => Failure::RolledBack { name: P::NAME },
            Err(error) => {
                self.host.warn(format!("cannot undo the {}: {error:#}", P::NAME));
                Failure::of_rollback(procedure)
            }
        }
    }

    async fn undo<P: Procedure<H>>(
        &self,
        procedure: &mut P,
        mut journal: Journal<P::Step>,
    ) -> anyhow::Result<()> {
        self.host.say(P::NAME, "Rolling back".to_owned());
        journal.is_rolling_back = true;
        while let Some(step) = journal.undo.last() {
            // A full disk must not prevent a rollback, unless the next run would then skip undone steps.
            match self.save::<P>(&journal) {
                Err(error) if P::RESUME == Resume::SkipDone => return Err(error),
                _ => procedure.apply(self.host, step).await?,
            }
            journal.undo.pop();
        }
        journal::remove(self.host, &self.layout, P::NAME)
    }

    fn load<P: Procedure<H>>(&self, procedure: &P) -> anyhow::Result<Option<Journal<P::Step>>> {
        let mut journal = match Journal::load(self.host, &self.layout, P::NAME) {
            Err(_) if P::RESUME == Resume::Replan => None,
            loaded => loaded?,
        };
        procedure.migrate(self.host, &mut journal)?;
        Ok(journal)
    }

    fn save<P: Procedure<H>>(&self, journal: &Journal<P::Step>) -> anyhow::Result<()> {
        match journal.save(self.host, &self.layout, P::NAME) {
            Err(error) if P::RESUME == Resume::Replan => {
                if journal.done.is_empty() {
                    self.host.warn(format!("continuing without a journal: {error:#}"));
                }
                Ok(())
            }
            saved => saved,
        }
    }
}
