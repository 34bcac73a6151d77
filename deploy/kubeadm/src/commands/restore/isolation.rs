//! A thread with a network and a root directory of its own, which its sockets, threads and child processes share.
//!
//! The network has only a loopback device. The root has none of the machine's settings, data or sockets, and shows its
//! programs read-only. The kernel removes the mounts and the network when the last process in them ends.

use std::fs::File;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::io::{files, process};
use crate::model::layout;

/// Where this kubeadm's programs are inside.
pub(super) const PROGRAMS: &str = "/.programs";
const SHOWN: [&str; 9] = [
    "/bin",
    "/dev/null",
    "/dev/urandom",
    "/etc/ssl/certs",
    "/lib",
    "/lib64",
    "/proc",
    "/sbin",
    "/usr",
];
/// As much as a main thread has.
const STACK_BYTES: usize = 8 << 20;

/// Runs `work` with `root` as its root directory, and `address` as its only address besides the loopback ones.
pub(super) fn run<T: Send>(
    root: &Path,
    address: IpAddr,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, || {
            enter(root, address).context("cannot isolate the rehearsal, which needs root")?;
            work()
        })?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn enter(root: &Path, address: IpAddr) -> anyhow::Result<()> {
    let programs = layout::bin_dir()?;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("create namespaces")?;
    // Otherwise the mounts would also appear on the machine, below a directory that is deleted afterwards.
    set_flags(Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
    let ip = process::find("ip").context("ip is not installed")?;
    process::output(Command::new(&ip).args(["link", "set", "lo", "up"]))?;
    if !address.is_loopback() {
        let address = address.to_string();
        process::output(Command::new(&ip).args(["address", "add", address.as_str(), "dev", "lo"]))?;
    }
    let inside = |path: &str| root.join(path.trim_start_matches('/'));
    for path in SHOWN.into_iter().filter(|path| Path::new(path).exists()) {
        show(Path::new(path), &inside(path))?;
    }
    show(&programs, &inside(PROGRAMS))?;
    files::create_dirs(&inside("/tmp"))?;
    files::write_public(&inside("/etc/hosts"), "127.0.0.1 localhost\n")?;
    std::os::unix::fs::chroot(root).context("change the root directory")?;
    Ok(std::env::set_current_dir("/")?)
}

fn show(source: &Path, target: &Path) -> anyhow::Result<()> {
    bind(source, target)?;
    set_flags(
        target,
        MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY,
    )
}

/// Mounts a file or directory at `target` too, without the mounts below it. Call it only on the isolated thread.
pub(super) fn bind(source: &Path, target: &Path) -> anyhow::Result<()> {
    if source.is_dir() {
        files::create_dirs(target)?;
    } else if !target.exists() {
        target.parent().map_or(Ok(()), files::create_dirs)?;
        File::create(target).with_context(|| format!("create {}", target.display()))?;
    }
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("mount {} at {}", source.display(), target.display()))
}

fn set_flags(target: &Path, flags: MsFlags) -> anyhow::Result<()> {
    mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
        .with_context(|| format!("change the mount at {}", target.display()))
}
