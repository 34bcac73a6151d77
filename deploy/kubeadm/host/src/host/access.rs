//! Gives units access to the files that they use, whatever their owners and modes.
//!
//! Only what would be denied changes. A private file gets the unit's user as its owner. Any other file, and each
//! directory above it, gets an entry for that user in its access control list.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use keelson_base::kubeconfig::Kubeconfig;
use nix::unistd::{Gid, User};

use super::services;
use crate::io::files;
use crate::io::inode::{self, Inode};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::permissions::{Account, EXECUTE, Permissions, READ, WRITE};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units::Unit;
use crate::render::units::access::{self, Need, Use};

const LOCK_DIR: &str = "/run/kubeadm";
/// Has a note for each user whose access was restored at a unit's start, until the agent has left an event.
pub const NOTES_DIR: &str = "/run/kubeadm/grants";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the user {0} does not exist")]
    NoUser(String),
    #[error("cannot take the lock in {LOCK_DIR}")]
    Lock(#[source] io::Error),
    #[error("cannot change the permissions of {0}")]
    Change(PathBuf, #[source] io::Error),
    #[error("no access is granted to {0}, because it leads through another user's symbolic link")]
    ForeignLink(PathBuf),
    #[error("cannot use {0}")]
    Denied(PathBuf, #[source] io::Error),
}

/// What was changed, with the previous permissions.
#[derive(Default)]
pub struct Grants(Vec<(Inode, Permissions)>);

impl Grants {
    /// Grants as much as possible, and returns the first error.
    pub fn add(&mut self, user: &str, needs: &[Need]) -> Result<(), Error> {
        if needs.is_empty() {
            return Ok(());
        }
        let (account, _lock) = (account(user)?, lock()?);
        first_error(needs.iter().map(|need| self.add_one(&account, need)))
    }

    fn add_one(&mut self, account: &Account, need: &Need) -> Result<(), Error> {
        for inode in inode::resolve(&need.path).map_err(failed_on(&need.path))? {
            let before = permissions(&inode).map_err(failed_on(&inode.path))?;
            let bits = match need.usage {
                _ if !inode.is_target => EXECUTE,
                Use::Write => READ | WRITE | EXECUTE,
                Use::Read if inode.metadata().is_ok_and(|found| found.is_file()) => READ,
                Use::Read | Use::Run => READ | EXECUTE,
            };
            let mut after = before.clone();
            if inode.is_target && need.is_owned && !before.allows(account, bits) {
                after.owner = account.user;
            }
            // An entry from before the user became the owner would show in the group's mode.
            if after.owner == account.user {
                after.dismiss(account);
            }
            if before.allows(account, bits) && after == before {
                continue;
            }
            if !inode.link_owners.iter().copied().all(is_administrator) {
                return Err(Error::ForeignLink(need.path.clone()));
            }
            after.admit(account, bits);
            let outcome = match set_permissions(&inode, &after) {
                Err(error) if error.kind() == ErrorKind::Unsupported && is_public(&inode.path) => {
                    after.clone_from(&before);
                    after.admit_everyone(bits);
                    set_permissions(&inode, &after)
                }
                outcome => outcome,
            };
            outcome.map_err(failed_on(&inode.path))?;
            self.0.push((inode, before));
        }
        Ok(())
    }

    pub fn undo(self) -> Result<(), Error> {
        let changes = self.0.iter().rev();
        first_error(
            changes.map(|(inode, before)| set_permissions(inode, before).map_err(failed_on(&inode.path))),
        )
    }
}

/// Grants what a starting unit needs, and leaves a note in [`NOTES_DIR`] if that is a repair.
pub fn grant_at_start(user: &str, needs: Vec<Need>) -> Result<(), Error> {
    let (new, used): (Vec<Need>, Vec<Need>) = needs.into_iter().partition(is_new_directory);
    let mut grants = Grants::default();
    let outcome = Grants::default().add(user, &new).and(grants.add(user, &used));
    if let Some((inode, _)) = grants.0.last() {
        let message = format!(
            "Changed the owner or access list of {} paths, such as {}, to start a unit as {user}",
            grants.0.len(),
            inode.path.display()
        );
        // A unit must start even if the note cannot be written.
        _ = files::create_private_dir(NOTES_DIR.as_ref())
            .and_then(|()| files::write_secret(&Path::new(NOTES_DIR).join(user), &message));
    }
    outcome
}

/// Handing over an empty directory is part of a unit's installation.
fn is_new_directory(need: &Need) -> bool {
    need.usage == Use::Write
        && need
            .path
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_none())
}

/// The units that systemd runs on this node. Under the supervisor, all run as root.
pub fn installed_units(settings: &Settings) -> anyhow::Result<Vec<Unit>> {
    if settings.manager != ServiceManager::Systemd {
        return Ok(Vec::new());
    }
    services::installed_units(settings)
}

/// What is granted again while a unit runs. Writable directories go to a user other than root only at a start.
pub fn refreshed_needs(unit: &Unit) -> Vec<Need> {
    let mut needs = access::grants(unit);
    needs.retain(|need| need.usage != Use::Write || access::user(unit) == "root");
    needs
}

/// Lets running units use files that were replaced or restricted, unless that is held. Returns what has changed.
pub fn refresh(units: &[Unit]) -> Result<BTreeSet<PathBuf>, Error> {
    let mut grants = Grants::default();
    if !holds::is_held(&Layout::default(), holds::FILE_ACCESS) {
        first_error(
            units
                .iter()
                .map(|unit| grants.add(access::user(unit), &refreshed_needs(unit))),
        )?;
    }
    Ok(grants.0.iter().map(|(inode, _)| inode.path.clone()).collect())
}

/// Removes the units' users from the access control lists.
pub fn revoke(units: &[Unit]) -> Result<(), Error> {
    let _lock = lock()?;
    for unit in units {
        let Ok(account) = account(access::user(unit)) else {
            continue;
        };
        for need in access::grants(unit) {
            dismiss(&account, &need.path).map_err(failed_on(&need.path))?;
        }
    }
    Ok(())
}

fn dismiss(account: &Account, path: &Path) -> io::Result<()> {
    inode::resolve(path)?.iter().try_for_each(|inode| {
        let mut wanted = permissions(inode)?;
        wanted.dismiss(account);
        set_permissions(inode, &wanted)
    })
}

/// Has the kernel decide whether this process may use a path and, for a kubeconfig, the files that it names.
///
/// Those files are never granted: a unit's user owns its kubeconfig, and could name any file there.
pub fn check(need: &Need) -> Result<(), Error> {
    try_to_open(&need.path, need.usage)?;
    let is_kubeconfig = need.path.extension().is_some_and(|ending| ending == "conf") && need.path.is_file();
    let Some(Ok(kubeconfig)) = is_kubeconfig.then(|| Kubeconfig::load(&need.path)) else {
        return Ok(());
    };
    kubeconfig
        .files()
        .try_for_each(|path| try_to_open(path, Use::Read))
}

/// Only keys and certificates must exist already.
fn try_to_open(path: &Path, usage: Use) -> Result<(), Error> {
    let opened = match usage {
        Use::Write => tempfile::tempfile_in(path),
        Use::Read | Use::Run => File::options()
            .read(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(path),
    };
    let is_fatal = |error: &io::Error| match error.kind() {
        ErrorKind::NotFound => is_public(path) || path.extension().is_some_and(|ending| ending == "key"),
        kind => matches!(kind, ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem),
    };
    opened
        .err()
        .filter(is_fatal)
        .map_or(Ok(()), |error| Err(Error::Denied(path.to_owned(), error)))
}

fn is_public(path: &Path) -> bool {
    path.extension()
        .is_some_and(|ending| ending == "crt" || ending == "pub")
}

/// The owner of the configuration directory can add static pods, and so has root's powers anyway.
fn is_administrator(user: u32) -> bool {
    user == 0
        || Layout::default()
            .conf_dir()
            .metadata()
            .is_ok_and(|dir| dir.uid() == user)
}

pub(super) fn account(name: &str) -> Result<Account, Error> {
    let find = || {
        let user = User::from_name(name).ok()??;
        let groups = nix::unistd::getgrouplist(&std::ffi::CString::new(name).ok()?, user.gid).ok()?;
        Some(Account {
            user: user.uid.as_raw(),
            groups: groups.into_iter().map(Gid::as_raw).collect(),
        })
    };
    find().ok_or_else(|| Error::NoUser(name.to_owned()))
}

/// Units that start together edit the same lists.
fn lock() -> Result<File, Error> {
    let path = Path::new(LOCK_DIR).join("access.lock");
    std::fs::create_dir_all(LOCK_DIR)
        .and_then(|()| File::options().create(true).append(true).mode(0o600).open(path))
        .and_then(|file| file.lock().map(|()| file))
        .map_err(Error::Lock)
}

fn permissions(inode: &Inode) -> io::Result<Permissions> {
    let found = inode.metadata()?;
    Ok(Permissions::new(
        found.uid(),
        found.gid(),
        found.mode(),
        &inode.access_list()?,
    ))
}

fn set_permissions(inode: &Inode, wanted: &Permissions) -> io::Result<()> {
    let found = permissions(inode)?;
    if found.owner != wanted.owner {
        inode.set_owner(wanted.owner)?;
    }
    match found.plain_mode().and(wanted.plain_mode()) {
        _ if found.list() == wanted.list() => Ok(()),
        Some(mode) => inode.set_mode(mode),
        None => inode.set_access_list(&wanted.list()),
    }
}

fn failed_on(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Change(path.to_owned(), error)
}

/// Consumes all outcomes.
fn first_error(outcomes: impl Iterator<Item = Result<(), Error>>) -> Result<(), Error> {
    outcomes.reduce(Result::and).unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};
    use std::os::unix::process::CommandExt;

    use super::*;

    const SERVICE: Account = Account {
        user: 4711,
        groups: Vec::new(),
    };

    /// A link to a private file in a private directory.
    fn linked_file(dir: &Path, is_owned: bool) -> Need {
        files::create_private_dir(&dir.join("pki")).unwrap();
        files::write_secret(&dir.join("pki/sa.pub"), "key").unwrap();
        symlink(dir.join("pki/../pki/sa.pub"), dir.join("link")).unwrap();
        Need {
            path: dir.join("link"),
            usage: Use::Read,
            is_owned,
        }
    }

    fn reads(user: u32, path: &Path) -> bool {
        let mut cat = std::process::Command::new("/bin/cat");
        cat.arg(path)
            .uid(user)
            .gid(user)
            .output()
            .unwrap()
            .status
            .success()
    }

    #[test]
    fn kernel_admits_only_the_service_until_the_grant_is_undone() {
        for is_owned in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (need, mut grants) = (linked_file(dir.path(), is_owned), Grants::default());
            assert!(!reads(SERVICE.user, &need.path));
            grants.add_one(&SERVICE, &need).unwrap();
            assert!(reads(SERVICE.user, &need.path) && !reads(SERVICE.user + 1, &need.path));
            grants.undo().unwrap();
            let file = need.path.metadata().unwrap();
            assert_eq!((file.uid(), file.mode() & 0o777), (0, 0o600));
            assert!(!reads(SERVICE.user, &need.path));
        }
    }

    #[test]
    fn check_opens_the_files_that_a_kubeconfig_names() {
        let dir = tempfile::tempdir().unwrap();
        let (need, key) = (
            Need {
                path: dir.path().join("scheduler.conf"),
                usage: Use::Read,
                is_owned: true,
            },
            dir.path().join("scheduler.key"),
        );
        let kubeconfig = "{current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}],
            clusters: [{name: a, cluster: {server: a.test}}], users: [{name: a, user: {client-key: scheduler.key}}]}";
        files::write_secret(&need.path, &format!("---\n{kubeconfig}")).unwrap();
        assert!(matches!(check(&need), Err(Error::Denied(path, _)) if path == key));
        files::write_secret(&key, "key").unwrap();
        check(&need).unwrap();
    }

    #[test]
    fn only_an_empty_directory_counts_as_new() {
        let dir = tempfile::tempdir().unwrap();
        let need = Need {
            path: dir.path().into(),
            usage: Use::Write,
            is_owned: false,
        };
        assert!(is_new_directory(&need));
        files::write_secret(&need.path.join("data"), "").unwrap();
        assert!(!is_new_directory(&need));
    }

    #[test]
    fn grants_nothing_through_a_link_of_a_service() {
        let dir = tempfile::tempdir().unwrap();
        let need = linked_file(dir.path(), false);
        lchown(&need.path, Some(SERVICE.user), None).unwrap();
        let outcome = Grants::default().add_one(&SERVICE, &need);
        assert!(matches!(outcome, Err(Error::ForeignLink(_))) && !reads(SERVICE.user, &need.path));
    }
}
