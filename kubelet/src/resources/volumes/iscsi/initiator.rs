//! Logs in to iSCSI targets and out of them with `iscsiadm`.

use super::Error;
use super::source::{Lun, Source};
use crate::system::program;
use std::collections::HashMap;
use std::time::Duration;

/// open-iscsi itself gives up on a login after two minutes.
const TIMEOUT: Duration = Duration::from_secs(150);
const SESSION_EXISTS: i32 = 15;
const NOT_FOUND: i32 = 21;

/// The content of a CHAP Secret, whose keys are open-iscsi's setting names.
pub(super) type Credentials = HashMap<String, String>;

async fn iscsiadm(record: &[&str], operation: &[&str]) -> Result<String, program::Error> {
    program::run("iscsiadm", &[record, operation].concat(), TIMEOUT).await
}

async fn set(record: &[&str], name: &str, value: &str) -> Result<(), program::Error> {
    iscsiadm(record, &["-o", "update", "-n", name, "-v", value])
        .await
        .map(drop)
}

fn tolerate(status: i32, result: Result<String, program::Error>) -> Result<(), Error> {
    match result {
        Err(program::Error::Failed { code, .. }) if code == status => Ok(()),
        other => Ok(other.map(drop)?),
    }
}

/// Discovers the target at `portal` and opens a session, which has no disks until they are scanned.
pub(super) async fn log_in(source: &Source, portal: &str, credentials: &Credentials) -> Result<(), Error> {
    let interface = source.lun.login_interface();
    copy_interface(&source.lun).await?;
    let discovery = [
        "-m",
        "discoverydb",
        "-t",
        "sendtargets",
        "-p",
        portal,
        "-I",
        &interface,
    ];
    iscsiadm(&discovery, &["-o", "new"]).await?;
    if source.discovery_chap {
        set_chap(&discovery, "discovery.sendtargets.auth", credentials).await?;
    }
    // `-o new` leaves the records of the portal's other targets as they are.
    iscsiadm(&discovery, &["--discover", "-o", "new"]).await?;
    let node = [
        "-m",
        "node",
        "-p",
        portal,
        "-T",
        &source.lun.iqn,
        "-I",
        &interface,
    ];
    if source.session_chap {
        set_chap(&node, "node.session.auth", credentials).await?;
    }
    set(&node, "node.startup", "manual").await?;
    set(&node, "node.session.scan", "manual").await?;
    tolerate(SESSION_EXISTS, iscsiadm(&node, &["--login"]).await)
}

async fn set_chap(record: &[&str], prefix: &str, credentials: &Credentials) -> Result<(), Error> {
    set(record, &format!("{prefix}.authmethod"), "CHAP").await?;
    for key in ["username", "password", "username_in", "password_in"].map(|key| format!("{prefix}.{key}")) {
        let Some(value) = credentials
            .get(&key)
            .map(|value| value.trim_end_matches('\n'))
            .filter(|value| !value.is_empty())
        else {
            continue;
        };
        // iscsiadm's own message could quote the value.
        if value.contains(char::is_control) || set(record, &key, value).await.is_err() {
            return Err(Error::Credential(key));
        }
    }
    Ok(())
}

/// Creates the interface for a custom initiator name.
async fn copy_interface(lun: &Lun) -> Result<(), Error> {
    const INITIATOR: &str = "iface.initiatorname";
    let Some(initiator) = &lun.initiator else {
        return Ok(());
    };
    let name = lun.login_interface();
    let copy = ["-m", "iface", "-I", &name];
    let original = iscsiadm(&["-m", "iface", "-I", &lun.interface], &[]).await?;
    if iscsiadm(&copy, &[]).await.is_err() {
        iscsiadm(&copy, &["-o", "new"]).await?;
    }
    let current = iscsiadm(&copy, &[]).await?;
    let mut wanted = settings(&original);
    wanted.remove("iface.iscsi_ifacename");
    wanted.insert(INITIATOR, initiator);
    let current = settings(&current);
    wanted.retain(|key, value| current.get(key) != Some(value));
    for (key, value) in wanted {
        set(&copy, key, value).await?;
    }
    Ok(())
}

fn settings(record: &str) -> HashMap<&str, &str> {
    record
        .lines()
        .filter_map(|line| line.split_once(" = "))
        .filter(|(_, value)| *value != "<empty>")
        .collect()
}

/// Closes a session.
pub(super) async fn log_out(session_id: &str) -> Result<(), Error> {
    tolerate(
        NOT_FOUND,
        iscsiadm(&["-m", "session", "-r", session_id], &["--logout"]).await,
    )
}

/// Deletes the records of a target without sessions, with their credentials. There are none if discovery failed.
pub(super) async fn delete_records(lun: &Lun) {
    let interface = lun.login_interface();
    let mut records: Vec<_> = lun
        .portals
        .iter()
        .map(|portal| vec!["-m", "node", "-p", portal, "-T", &lun.iqn])
        .collect();
    records.extend(lun.initiator.is_some().then(|| vec!["-m", "iface"]));
    for record in records {
        if let Err(error) = iscsiadm(&record, &["-I", &interface, "-o", "delete"]).await {
            tracing::debug!(volume = lun.name, %error, "failed to delete an iSCSI record");
        }
    }
}
