//! Adds a LUN to the host's block devices and removes it. All state is read from sysfs, so every step can be repeated.

use super::Error;
use super::initiator::{self, Credentials};
use super::source::{Lun, Source};
use crate::system::program;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const SESSIONS: &str = "/sys/class/iscsi_session";
/// How long the kernel, or multipathd, may take to create a device. sysfs has no change notifications.
const DEVICE_WAIT: Duration = Duration::from_secs(10);
const DEVICE_POLL: Duration = Duration::from_millis(100);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(150);

struct Session {
    id: String,
    /// The number of its SCSI host.
    host: String,
    /// The SCSI target's directory, which has one entry per LUN.
    target: PathBuf,
}

impl Session {
    async fn find(lun: &Lun, portal: &str) -> Option<Session> {
        let addresses = keelson_base::dial::lookup(portal).await.ok()?;
        entries(Path::new(SESSIONS)).find_map(|name| {
            let (id, dir) = (name.strip_prefix("session")?, Path::new(SESSIONS).join(&name));
            let connection = PathBuf::from(format!("/sys/class/iscsi_connection/connection{id}:0"));
            let address = SocketAddr::new(
                attribute(&connection, "persistent_address")?.parse().ok()?,
                attribute(&connection, "persistent_port")?.parse().ok()?,
            );
            let matches = addresses.contains(&address)
                && attribute(&dir, "targetname")? == lun.iqn
                && attribute(&dir, "ifacename")? == lun.login_interface();
            let device = dir.join("device").canonicalize().ok()?;
            let host = device.parent()?.file_name()?.to_str()?.strip_prefix("host")?;
            let target = device.join(format!("target{host}:0:{}", attribute(&dir, "target_id")?));
            matches.then(|| Session {
                id: id.into(),
                host: host.into(),
                target,
            })
        })
    }

    /// The numbers of the scanned LUNs and their disks, such as `sdb`.
    fn disks(&self) -> impl Iterator<Item = (i32, String)> {
        entries(&self.target).filter_map(|address| {
            let number = address.rsplit_once(':')?.1.parse().ok()?;
            Some((number, entries(&self.target.join(address).join("block")).next()?))
        })
    }

    fn disk(&self, lun: &Lun) -> Option<String> {
        self.disks()
            .find(|(number, _)| *number == lun.number)
            .map(|(_, disk)| disk)
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

fn attribute(dir: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(dir.join(name)).ok()?.trim().into())
}

/// The multipath device above one of these disks, such as `dm-0`.
fn multipath_device(disks: &[String]) -> Option<String> {
    let block = Path::new("/sys/block");
    let mut holders = disks
        .iter()
        .flat_map(|disk| entries(&block.join(disk).join("holders")));
    holders
        .find(|holder| attribute(&block.join(holder), "dm/uuid").is_some_and(|id| id.starts_with("mpath-")))
}

async fn wait_for_device(find: impl Fn() -> Option<String>) -> Option<String> {
    let poll = async {
        loop {
            match find().filter(|name| Path::new("/dev").join(name).exists()) {
                Some(name) => return name,
                None => tokio::time::sleep(DEVICE_POLL).await,
            }
        }
    };
    tokio::time::timeout(DEVICE_WAIT, poll).await.ok()
}

/// Returns the path of the LUN's device. One working portal is enough.
pub(super) async fn attach(source: &Source, credentials: &Credentials) -> Result<String, Error> {
    let (mut disks, mut failure) = (Vec::new(), Error::NoDisk(source.lun.number));
    for portal in &source.lun.portals {
        match attach_path(source, portal, credentials).await {
            Ok(disk) => disks.push(disk),
            Err(error) => {
                tracing::warn!(volume = source.lun.name, portal, %error, "failed to attach an iSCSI path");
                failure = error;
            }
        }
    }
    let multipath = match disks.len() {
        0 => return Err(failure),
        1 => multipath_device(&disks),
        _ => wait_for_device(|| multipath_device(&disks)).await,
    };
    Ok(format!("/dev/{}", multipath.as_ref().unwrap_or(&disks[0])))
}

async fn attach_path(source: &Source, portal: &str, credentials: &Credentials) -> Result<String, Error> {
    let lun = &source.lun;
    if Session::find(lun, portal).await.is_none() {
        initiator::log_in(source, portal, credentials).await?;
    }
    let session = Session::find(lun, portal)
        .await
        .ok_or(Error::NoDisk(lun.number))?;
    if session.disk(lun).is_none() {
        let scan = format!("/sys/class/scsi_host/host{}/scan", session.host);
        tokio::fs::write(scan, format!("- - {}", lun.number)).await?;
    }
    wait_for_device(|| session.disk(lun))
        .await
        .ok_or(Error::NoDisk(lun.number))
}

/// Removes the LUN's devices, and closes the sessions that have no other disk.
pub(super) async fn detach(lun: &Lun) -> Result<(), Error> {
    let mut sessions = Vec::new();
    for portal in &lun.portals {
        sessions.extend(Session::find(lun, portal).await);
    }
    let disks: Vec<String> = sessions.iter().filter_map(|session| session.disk(lun)).collect();
    if let Some(device) = multipath_device(&disks) {
        program::run("multipath", &["-f", &format!("/dev/{device}")], FLUSH_TIMEOUT).await?;
    }
    for disk in disks {
        // An exclusive open fails while the disk is mounted in any namespace.
        let opened = tokio::fs::File::options()
            .read(true)
            .custom_flags(libc::O_EXCL)
            .open(format!("/dev/{disk}"))
            .await;
        if opened.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            return Err(Error::Busy(disk));
        }
        tokio::fs::write(format!("/sys/block/{disk}/device/delete"), "1").await?;
    }
    let (unused, used): (Vec<_>, Vec<_>) = sessions
        .into_iter()
        .partition(|session| session.disks().next().is_none());
    for session in unused {
        initiator::log_out(&session.id).await?;
    }
    if used.is_empty() {
        initiator::delete_records(lun).await;
    }
    Ok(())
}
