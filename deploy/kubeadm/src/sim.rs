//! A deterministic simulation of kubeadm: seeded histories of commands, faults and mistakes on machines in memory.
//!
//! `docs/decisions/0015-procedure-engine.md` says which product code runs here and which is replaced.

mod adoption;
mod agents;
mod command;
mod engine_tests;
mod firewall;
mod history;
mod holds;
mod host;
mod invariants;
mod machine;
mod manifests;
mod membership;
mod operator;
mod recovery;
mod repair_host;
mod reset;
mod restore;
mod rollbacks;
mod rollout;
mod rotation;
mod script;
mod service;
mod setup;
mod store;
mod upgrade_host;
mod withdrawals;
mod world;

use std::collections::BTreeMap;

/// `KEELSON_SIM_SEEDS=1..=10000` selects other seeds. The first history with a violation is printed.
/// `KEELSON_SIM_SCRIPTS` names a directory that gets each history as a script for real machines.
#[test]
fn histories_keep_the_invariants() {
    let seeds = std::env::var("KEELSON_SIM_SEEDS").unwrap_or("1..=40".to_owned());
    let (first, last) = seeds.split_once("..=").unwrap_or((&seeds, &seeds));
    let (mut failed, mut counts) = (Vec::new(), BTreeMap::<String, u32>::new());
    let mut starts = setup::Starts::default();
    for seed in first.parse().unwrap()..=last.parse().unwrap() {
        let world = history::run(seed, &mut starts);
        if let Some(violation) = &world.violation {
            if failed.is_empty() {
                println!("{}", world.log.join("\n"));
            }
            println!("seed {seed}: {violation}");
            failed.push(seed);
        }
        if let Some(dir) = std::env::var_os("KEELSON_SIM_SCRIPTS") {
            let path = std::path::Path::new(&dir).join(format!("{seed}.history"));
            std::fs::write(path, world.script.text()).unwrap();
        }
        for outcome in world.outcomes {
            *counts.entry(outcome).or_default() += 1;
        }
    }
    println!("{counts:#?}");
    assert!(!counts.is_empty(), "no command ran");
    assert!(failed.is_empty(), "{} seeds have violations", failed.len());
}

#[test]
fn interrupted_rollback_finishes_when_repeated() {
    use command::{Command, EDITS};
    use host::Fault;

    let run = |world: &mut world::World, command, fault| world.attempt(0, command, fault, false);
    let mut before = setup::Starts::default().get(setup::Kind::Plain, 1);
    let upgrade = Command::Upgrade(crate::commands::upgrade::target::Scope::Cluster, Some(EDITS[3]));
    let (_, changes) = run(&mut before.clone(), upgrade, Fault::None);
    run(&mut before, upgrade, Fault::Kill(changes / 2)).0.unwrap_err();
    let (result, changes) = run(&mut before.clone(), Command::Rollback, Fault::None);
    result.unwrap();
    for change in 0..changes {
        let mut world = before.clone();
        run(&mut world, Command::Rollback, Fault::Kill(change))
            .0
            .unwrap_err();
        let (result, _) = run(&mut world, Command::Rollback, Fault::None);
        assert!(
            result.is_ok() && world.unfinished(0).is_empty(),
            "{}",
            world.log.join("\n")
        );
    }
}

/// The operator deletes a manifest by mistake, and restores the backup from before. Few seeds draw this history.
#[test]
fn histories_prune_nothing_that_a_restore_brings_back() {
    let mut before = setup::Starts::default().get(setup::Kind::Plain, 1);
    // The first file keeps a reset from removing the directory.
    before.add_manifest(0, "bank");
    before.add_manifest(0, "shop");
    before.run_agents();
    for (with_files, reuses) in [(false, true), (false, false), (true, true)] {
        let mut world = before.clone();
        let backup = std::rc::Rc::new(world.back_up(0, with_files).unwrap().1);
        world.delete_last_manifest(0);
        world.run_agents();
        assert!(!world.stores[&world.store_id].objects.contains("shop"));
        world.restore(&backup, reuses, host::Fault::None);
        world.run_agents();
        world.check_data();
        let problem = world.problem(world.control_nodes()[0]);
        assert_eq!(
            (world.violation, problem),
            (None, None),
            "{}",
            world.log.join("\n")
        );
    }
}
