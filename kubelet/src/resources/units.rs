//! Follows the systemd units that show as pods. It needs no D-Bus daemon.
//!
//! systemd keeps a link in `/run/systemd/units` for each running unit, so inotify reports every start and end. Nothing
//! announces readiness, so a unit is polled while it is not ready.

use crate::resources::cgroups::systemd;
use crate::rules::units::stand_in::{self, StandIn};
use crate::rules::units::state::{self, Phase, Unit};
use crate::settings::limits;
use crate::system::{directories, program};
use nix::sys::inotify::AddWatchFlags;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::watch;

/// Lists the units, separated by commas. It is not a flag, because the kubelet takes upstream's flags only.
const VARIABLE: &str = "KEELSON_UNIT_PODS";
const LINKS: &str = "/run/systemd/units";
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pods that the server answers for.
pub(crate) type StandIns = watch::Receiver<Vec<Arc<StandIn>>>;

/// Starts to follow the units. The value is `None` until systemd has answered.
pub(crate) fn follow() -> watch::Sender<Option<Vec<Unit>>> {
    let listed = std::env::var(VARIABLE).unwrap_or_default();
    let (names, unknown): (Vec<&str>, Vec<&str>) = listed
        .split(',')
        .filter(|name| !name.is_empty())
        .partition(|name| stand_in::is_component(name));
    if !unknown.is_empty() {
        tracing::warn!(?unknown, "{VARIABLE} names units that cannot have a pod");
    }
    if names.is_empty() || !systemd::is_running() {
        return watch::Sender::new(Some(Vec::new()));
    }
    let services = names.iter().map(|name| format!("{name}.service")).collect();
    let units = watch::Sender::new(None);
    tokio::spawn(keep(services, units.clone()));
    units
}

async fn keep(services: Vec<String>, units: watch::Sender<Option<Vec<Unit>>>) {
    let flags = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE;
    let links = directories::watch(&[LINKS], flags);
    let (mut known, mut pause) = (Vec::new(), limits::UNIT_PAUSE_MIN);
    loop {
        let mut is_settled = false;
        match read(&services, &known).await {
            Ok(found) => {
                is_settled = links.is_some() && found.iter().all(|unit| unit.phase == Phase::Ready);
                if units.borrow().as_ref() != Some(&found) {
                    units.send_replace(Some(found.clone()));
                }
                known = found;
            }
            Err(error) => tracing::warn!(%error, "cannot read the state of the components' units"),
        }
        let wait = if is_settled { limits::UNIT_RESYNC } else { pause };
        // The links of a unit in a crash loop change five times a second.
        tokio::time::sleep(limits::UNIT_PAUSE_MIN).await;
        pause = match tokio::time::timeout(wait, changed(links.as_ref(), &services)).await {
            Ok(()) => limits::UNIT_PAUSE_MIN,
            Err(_) => (pause * 2).min(limits::UNIT_PAUSE_MAX),
        };
    }
}

/// Returns once the link of one of the services has changed. Every container's scope has a link too.
async fn changed(links: Option<&Receiver>, services: &[String]) {
    while let Some(links) = links
        && links.readable().await.is_ok()
    {
        let (mut events, mut is_relevant) = ([0; 4096], false);
        while let Ok(length @ 1..) = links.try_read(&mut events) {
            // Each event ends with the name of its file.
            let text = String::from_utf8_lossy(&events[..length]);
            is_relevant |= services.iter().any(|name| text.contains(name.as_str()));
        }
        if is_relevant {
            return;
        }
    }
    std::future::pending().await
}

/// The journal is read only for a unit that differs from its `known` state.
async fn read(services: &[String], known: &[Unit]) -> Result<Vec<Unit>, program::Error> {
    let mut args = vec!["TZ=UTC", "systemctl", "show", state::PROPERTIES, "--"];
    args.extend(services.iter().map(String::as_str));
    let mut found = state::parse(&program::run("env", &args, TIMEOUT).await?);
    for unit in &mut found {
        let is_same = |old: &&Unit| old.name == unit.name && old.phase == unit.phase && old.run == unit.run;
        let previous = match known.iter().find(is_same) {
            Some(old) => old.previous.clone(),
            None => previous_run(unit).await,
        };
        unit.previous = previous;
    }
    Ok(found)
}

async fn previous_run(unit: &Unit) -> Option<state::Run> {
    let about = format!("UNIT={}.service", unit.name);
    // Any process can write UNIT, but only the journal itself sets _PID.
    let args = [
        "--quiet",
        "--output=json",
        "--lines=50",
        state::FIELDS,
        "_PID=1",
        about.as_str(),
    ];
    match program::run("journalctl", &args, TIMEOUT).await {
        Ok(journal) => state::previous_run(&journal, unit.run.as_ref().map(|run| run.id.as_str())),
        Err(error) => {
            tracing::warn!(unit = unit.name, %error, "cannot read how a unit last ended");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_links_of_listed_units_count() {
        let (dir, services) = (tempfile::tempdir().unwrap(), ["a.service".to_owned()]);
        let links = directories::watch(&[dir.path()], AddWatchFlags::IN_CREATE).unwrap();
        let mut waiting = std::pin::pin!(changed(Some(&links), &services));
        std::fs::write(dir.path().join("invocation:b.scope"), "").unwrap();
        links.readable().await.unwrap();
        assert!(futures::FutureExt::now_or_never(&mut waiting).is_none());
        std::fs::write(dir.path().join("invocation:a.service"), "").unwrap();
        waiting.await;
    }
}
