//! The flags of `kubeadm unit-access`, which units and their trials run.

use std::path::PathBuf;

use clap::Args;

use crate::host::access;
use crate::render::units::access::{Need, Use};

#[derive(Args, Debug)]
pub(super) struct UnitAccessArgs {
    /// Give this user access, instead of checking the caller's.
    #[arg(long)]
    grant: Option<String>,
    /// A file or directory that the unit reads.
    #[arg(long)]
    read: Vec<PathBuf>,
    /// A program that the unit runs.
    #[arg(long)]
    run: Vec<PathBuf>,
    /// A directory in which the unit creates files.
    #[arg(long)]
    write: Vec<PathBuf>,
}

pub(super) fn run(args: UnitAccessArgs) -> anyhow::Result<()> {
    let mut needs = Vec::new();
    for (usage, paths) in [
        (Use::Read, args.read),
        (Use::Run, args.run),
        (Use::Write, args.write),
    ] {
        needs.extend(paths.into_iter().map(|path| Need {
            path,
            usage,
            is_owned: false,
        }));
    }
    match args.grant {
        Some(user) => Ok(access::grant_at_start(&user, needs)?),
        None => Ok(needs.iter().try_for_each(access::check)?),
    }
}
