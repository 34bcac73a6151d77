//! The phases as they were released, over the frozen settings.

use std::ops::{Deref, DerefMut};

use anyhow::Result;
use futures::future::LocalBoxFuture;
use kube::Client;

use super::frozen::Settings;
#[doc(hidden)]
pub use super::init::PHASES;
use crate::model::configuration::InitConfiguration;
use crate::model::view::View;
use crate::phase as live;
pub use crate::phase::{Found, Options};

impl Options {
    #[deprecated(since = "0.6.0")]
    pub fn new(
        local: &InitConfiguration,
        settings: &Settings,
        interrupted: Option<&Settings>,
    ) -> Result<Self> {
        Self::common(local, &settings.view(), interrupted.map(View::view).as_deref())
    }
}

/// The state that phases share.
#[deprecated(since = "0.6.0")]
pub struct Run {
    pub settings: Settings,
    pub options: Options,
    pub found: Option<Found>,
    /// The source of the live type's private fields.
    rest: live::Run,
}

impl Run {
    pub fn new(settings: Settings, options: Options) -> Self {
        Self::of(&live::Run::new(settings.into(), options))
    }

    pub async fn execute(&mut self, phases: &[&Phase]) -> Result<()> {
        self.lend().execute(&runnable(phases)).await
    }

    pub fn preview(&self, phases: &[&Phase]) -> Result<()> {
        self.live().preview(&runnable(phases))
    }

    pub fn record(&mut self, unfinished: Option<&str>) -> Result<()> {
        self.lend().record(unfinished)
    }

    pub fn install(&mut self, names: &[&str]) -> Result<()> {
        self.lend().install(names)
    }

    pub fn start_queued(&mut self) -> Result<()> {
        self.lend().start_queued()
    }

    fn of(live: &live::Run) -> Self {
        Self {
            settings: live.settings.clone().into(),
            options: live.options.clone(),
            found: live.found.clone(),
            rest: live.clone(),
        }
    }

    fn live(&self) -> live::Run {
        let mut live = self.rest.clone();
        live.settings = self.settings.clone().into();
        (live.options, live.found) = (self.options.clone(), self.found.clone());
        live
    }

    pub(super) fn lend(&mut self) -> Lent<'_> {
        Lent {
            live: self.live(),
            owner: self,
        }
    }
}

/// The live form of a [`Run`]. Its changes are written back when it is dropped.
pub(super) struct Lent<'a> {
    live: live::Run,
    owner: &'a mut Run,
}

impl Deref for Lent<'_> {
    type Target = live::Run;

    fn deref(&self) -> &live::Run {
        &self.live
    }
}

impl DerefMut for Lent<'_> {
    fn deref_mut(&mut self) -> &mut live::Run {
        &mut self.live
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        *self.owner = Run::of(&self.live);
    }
}

/// One step. `run` receives the last part of the name.
#[deprecated(since = "0.6.0")]
pub struct Phase {
    pub name: &'static str,
    pub about: &'static str,
    pub run: for<'a> fn(&'a mut Run, &'static str) -> LocalBoxFuture<'a, Result<()>>,
}

impl Phase {
    pub fn matches(&self, name: &str) -> bool {
        self.heading().matches(name)
    }

    /// A live phase with this one's name and description, for functions that do not run it.
    pub(super) fn heading(&self) -> live::Phase {
        live::Phase {
            name: self.name,
            about: self.about,
            run: &|_, _| Box::pin(async { Ok(()) }),
        }
    }
}

/// Live phases that run these. They are leaked, a few words each, because the commands keep static references.
pub(super) fn runnable(phases: &[&Phase]) -> Vec<&'static live::Phase> {
    let convert = |phase: &&Phase| -> &'static live::Phase {
        let released = phase.run;
        let action: Box<live::Action> = Box::new(move |live, part| {
            Box::pin(async move {
                let mut run = Run::of(live);
                let outcome = released(&mut run, part).await;
                *live = run.live();
                outcome
            })
        });
        Box::leak(Box::new(live::Phase {
            run: Box::leak(action),
            ..phase.heading()
        }))
    };
    phases.iter().map(convert).collect()
}

pub(super) async fn run_live(phase: &live::Phase, run: &mut Run, part: &'static str) -> Result<()> {
    (phase.run)(&mut run.lend(), part).await
}

#[deprecated(since = "0.6.0")]
pub fn select(table: &'static [Phase], only: &[String], skip: &[String]) -> Result<Vec<&'static Phase>> {
    let headings = Vec::from_iter(table.iter().map(Phase::heading));
    let selected = live::select(&headings, only, skip)?;
    let is_selected = |phase: &&Phase| selected.iter().any(|live| live.name == phase.name);
    Ok(table.iter().filter(is_selected).collect())
}

#[deprecated(since = "0.6.0")]
pub fn describe(table: &[Phase]) -> String {
    live::describe(&Vec::from_iter(table.iter().map(Phase::heading)))
}

#[deprecated(since = "0.6.0")]
pub fn split_preflight<'a>(phases: &'a [&'static Phase]) -> (&'a [&'static Phase], &'a [&'static Phase]) {
    phases.split_at(live::split_preflight(&runnable(phases)).0.len())
}

pub mod addons {
    use super::*;

    forward! { crate::phase::addons =>
        async fn enable(run: &mut Run, part: &str) -> Result<()>;
    }
}

pub mod certs {
    use super::*;
    use crate::certificates::{kubeconfig::Identity, pki::Leaf};

    forward! { crate::phase::certs =>
        fn ensure_kubeconfig(settings: &Settings, identity: &Identity) -> Result<()>;
        fn ensure_leaf(settings: &Settings, leaf: &Leaf) -> Result<()>;
        async fn generate(run: &mut Run, name: &str) -> Result<()>;
        async fn kubeconfig(run: &mut Run, name: &str) -> Result<()>;
        async fn service_account(run: &mut Run, name: &str) -> Result<()>;
    }
}

pub mod preflight {
    use super::*;
    pub use crate::phase::preflight::{Failure, Refused, file_available, port_free, report};

    forward! { crate::phase::preflight =>
        async fn run(run: &mut Run, phase: &str) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn machine(run: &Run) -> Vec<Failure> {
        live::machine(&run.live())
    }

    #[deprecated(since = "0.6.0")]
    pub async fn components(run: &Run) -> Vec<Failure> {
        live::components(&run.live()).await
    }
}

pub mod runtime {
    use super::*;
    pub use crate::phase::runtime::detect_socket;

    forward! { crate::phase::runtime =>
        async fn check(settings: &Settings) -> Option<preflight::Failure>;
        async fn import_pause_image(settings: &Settings) -> Result<()>;
    }
}

pub mod services {
    use super::*;
    use crate::render::units::Unit;

    forward! { crate::phase::services =>
        fn files_of(settings: &Settings, unit: &Unit) -> Result<Vec<(std::path::PathBuf, String)>>;
        fn install(settings: &Settings, unit: &Unit) -> Result<()>;
        async fn addon(run: &mut Run, name: &str) -> Result<()>;
        async fn agent(run: &mut Run, part: &str) -> Result<()>;
        async fn component(run: &mut Run, name: &str) -> Result<()>;
        async fn kubelet(run: &mut Run, part: &str) -> Result<()>;
        async fn store(run: &mut Run, part: &str) -> Result<()>;
        async fn wait(run: &mut Run, part: &str) -> Result<()>;
    }
}

pub mod upload {
    use super::*;
    pub use crate::phase::upload::join_command;

    forward! { crate::phase::upload =>
        async fn admin(run: &mut Run) -> Result<Client>;
        async fn bootstrap(run: &mut Run, phase: &str) -> Result<()>;
        async fn cluster_config(run: &mut Run, part: &str) -> Result<()>;
        async fn kubelet_config(run: &mut Run, part: &str) -> Result<()>;
        async fn mark(run: &mut Run, phase: &str) -> Result<()>;
        async fn shared_keys(run: &mut Run, phase: &str) -> Result<()>;
        async fn show_join(run: &mut Run, part: &str) -> Result<()>;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{init, join};

    #[test]
    fn tables_have_all_live_phases() {
        assert_eq!(describe(PHASES), live::describe(init::PHASES));
        assert_eq!(
            describe(crate::compat::join::PHASES),
            live::describe(join::PHASES)
        );
    }

    #[tokio::test]
    async fn callers_phase_changes_the_settings_of_a_released_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut run = Run::new(crate::testing::sample().into(), Options::default());
        run.settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        let own = Phase {
            name: "own",
            about: "",
            run: |run, part| {
                run.settings.layout = crate::model::layout::Layout::new(
                    run.settings.layout.state_dir().map(|dir| dir.join(part)),
                    None,
                );
                Box::pin(async { Ok(()) })
            },
        };
        let released = select(PHASES, &["certs/sa".to_owned()], &[]).unwrap();
        run.execute(&[&own, released[0]]).await.unwrap();
        let key = run.settings.layout.pki_file("sa.key");
        assert!(key.starts_with(dir.path().join("own")) && key.exists());
    }
}
