//! The engine's own rules, with a procedure whose steps are letters: a capital undoes its small letter.

use anyhow::{Result, ensure};
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::setup::{Kind, Starts};
use super::world::World;
use crate::engine::{Engine, Plan, Procedure, Resume, journal};
use crate::model::layout::Layout;

const REPLAN: usize = 0;
const SKIP_DONE: usize = 1;
const ROLL_BACK: usize = 2;

struct Letters<const MODE: usize> {
    failing: &'static str,
    applied: String,
}

impl<const MODE: usize> Procedure<SimHost<'_>> for Letters<MODE> {
    const NAME: &'static str = "test";
    const RESUME: Resume = [Resume::Replan, Resume::SkipDone, Resume::RollBack][MODE];

    type Facts = ();
    type Step = char;

    fn command(&self) -> String {
        "kubeadm test".to_owned()
    }

    async fn observe(&mut self, _: &SimHost<'_>) -> Result<()> {
        Ok(())
    }

    fn plan(&self, (): &()) -> Result<Plan<char>> {
        let mut plan = Plan::new();
        plan.then('a').undo('A');
        plan.then('b').undo('B');
        plan.point_of_no_return();
        plan.then('c');
        Ok(plan)
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &char) -> Result<()> {
        host.change(|_| Ok(()))?;
        self.applied.push(*step);
        ensure!(!self.failing.contains(*step), "no {step}");
        Ok(())
    }
}

/// The steps that ran, and the error.
fn run<const MODE: usize>(world: &mut World, failing: &'static str, fault: Fault) -> String {
    let host = SimHost::new(world, 0, fault);
    let mut letters = Letters::<MODE> {
        failing,
        applied: String::new(),
    };
    let engine = Engine::lock(&host, &Layout::default(), false).unwrap();
    match engine.run(&mut letters).now_or_never().unwrap() {
        Ok(()) => letters.applied,
        Err(error) => format!("{}: {error:#}", letters.applied),
    }
}

fn world() -> World {
    Starts::default().get(Kind::Plain, 1)
}

#[test]
fn failure_names_the_state_and_the_next_run_continues_from_it() {
    for (failing, first, second) in [
        ("b", "abBA: the test failed and was rolled back: no b", "abc"),
        (
            "bA",
            "abBA: the test failed, and so did the rollback; retry with 'kubeadm test': no b",
            "Aabc",
        ),
        (
            "c",
            "abc: the test stopped at step 3 of 3 (run 'kubeadm test' again to continue): no c",
            "c",
        ),
    ] {
        let mut world = world();
        assert_eq!(run::<SKIP_DONE>(&mut world, failing, Fault::None), first);
        assert_eq!(run::<SKIP_DONE>(&mut world, "", Fault::None), second);
    }
}

#[test]
fn resumes_after_an_interruption_at_every_change() {
    // The journal is written before each step.
    let expected = [
        ("abc", "abc"),
        ("abc", "Aabc"),
        ("abc", "Aabc"),
        ("bc", "BAabc"),
        ("bc", "BAabc"),
        ("c", "abc"),
        ("c", "abc"),
    ];
    for (at, (skipping, undoing)) in (0..).zip(expected) {
        let mut world = world();
        run::<SKIP_DONE>(&mut world, "", Fault::Kill(at));
        assert_eq!(run::<REPLAN>(&mut world.clone(), "", Fault::None), "abc");
        assert_eq!(run::<SKIP_DONE>(&mut world.clone(), "", Fault::None), skipping);
        assert_eq!(run::<ROLL_BACK>(&mut world, "", Fault::None), undoing);
    }
}

#[test]
fn only_replanning_works_without_a_journal() {
    let mut world = world();
    assert_eq!(run::<REPLAN>(&mut world, "", Fault::DiskFull(0)), "abc");
    assert!(run::<ROLL_BACK>(&mut world, "", Fault::DiskFull(0)).starts_with(": "));
    world.machines[0].write(&journal::path(&Layout::default(), "test"), "{", 0o600);
    assert!(run::<SKIP_DONE>(&mut world, "", Fault::None).contains("delete it and run the command again"));
    assert_eq!(run::<REPLAN>(&mut world, "", Fault::None), "abc");
}
