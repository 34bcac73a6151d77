//! A node's ticket and current order on disk, and the transient unit that carries the order out.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::{package, services};
use crate::certificates::signed_order;
use crate::io::age::Identity;
use crate::io::{files, process};
use crate::model::layout::Layout;
use crate::model::orders::{Action, History, Package, Receipt};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;

/// It runs outside the agent's sandbox, and survives the agent's restart.
pub const UNIT: &str = "keelson-order";

#[derive(Deserialize, Serialize)]
pub struct State {
    ticket: Identity,
    pub history: History,
    pub job: Option<Job>,
}

/// An accepted order that has not finished.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    pub action: Action,
    pub package: Option<Package>,
    /// How often the unit has started on it.
    pub attempts: u32,
    /// The ID of the boot in which the job asked for a reboot.
    pub reboot_from: Option<String>,
}

impl State {
    /// Accepts or refuses the order in the Node's annotation. While a job runs, the next order waits.
    pub fn consider(&mut self, text: Option<&str>, node: &str, ca_bundle: &str, now_s: i64) {
        let id = text.map(signed_order::id);
        self.history.refused = None;
        let Some((text, id)) = text
            .zip(id)
            .filter(|(_, id)| self.job.is_none() && !self.history.has_accepted(id))
        else {
            return;
        };
        let opened = signed_order::verify(text, ca_bundle).and_then(|order| {
            Ok((
                signed_order::open(&order, node, &self.ticket, now_s)?,
                order.package,
            ))
        });
        match opened {
            Ok((action, package)) => {
                self.void_orders();
                self.job = Some(Job {
                    action,
                    package,
                    attempts: 0,
                    reboot_from: None,
                });
                self.history.accepted = Some(id);
                self.history.running = true;
            }
            Err(refusal) => self.history.refused = Some((id, refusal.to_string())),
        }
    }

    pub fn finish(&mut self, error: Option<String>) {
        self.job = None;
        self.history.running = false;
        self.history.error = error;
    }

    /// Invalidates every order that has been signed for this node, and forgets the last failure.
    pub fn void_orders(&mut self) {
        self.ticket = Identity::generate();
        self.history.error = None;
    }
}

pub fn are_supported(settings: &Settings) -> bool {
    settings.manager == ServiceManager::Systemd && !settings.layout.is_local()
}

fn path(layout: &Layout) -> PathBuf {
    layout.orders().join("state.json")
}

/// Changes the state under a lock. A lost or damaged state gets a new ticket, which no existing order names.
pub fn update<T>(layout: &Layout, change: impl FnOnce(&mut State) -> T) -> anyhow::Result<T> {
    files::create_private_dir(&layout.orders())?;
    let lock = File::open(layout.orders())?;
    lock.lock()?;
    let found = files::read_json::<State>(&path(layout));
    let history = History {
        error: found.as_ref().err().map(ToString::to_string),
        ..History::default()
    };
    let found = found.unwrap_or_default();
    let before = serde_json::to_string(&found)?;
    let mut state = found.unwrap_or_else(|| State {
        ticket: Identity::generate(),
        history,
        job: None,
    });
    let result = change(&mut state);
    let after = serde_json::to_string(&state)?;
    if after != before {
        files::write_secret(&path(layout), &after)?;
    }
    Ok(result)
}

pub fn receipt(layout: &Layout) -> Option<Receipt> {
    let State { ticket, history, .. } = files::read_json(&path(layout)).ok()??;
    Some(Receipt {
        ticket: ticket.recipient(),
        platform: package::own_platform().ok()?,
        history,
    })
}

/// Starts the unit unless it is running.
pub fn start_unit(settings: &Settings) -> anyhow::Result<()> {
    if services::systemctl(&["is-active", UNIT]).is_ok() {
        return Ok(());
    }
    let options = [
        "--collect",
        "--unit",
        UNIT,
        "--description",
        "Keelson rollout step",
    ];
    process::output(
        Command::new("systemd-run")
            .args(options)
            .arg(settings.bin_dir.join("kubeadm"))
            .arg("run-order"),
    )
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::pki;
    use crate::testing::order_for;

    #[test]
    fn runs_each_order_at_most_once() {
        let (_dir, Settings { layout, .. }) = crate::testing::control_node();
        let ca = files::read(&layout.pki_file("ca.crt")).unwrap();
        let sign = || {
            let ticket = update(&layout, |state| state.ticket.recipient()).unwrap();
            signed_order::sign(&order_for(ticket), &[pki::read_key(&layout.pki(), "ca").unwrap()]).unwrap()
        };
        let runs = |text: &str| {
            update(&layout, |state| state.consider(Some(text), "one", &ca, 0)).unwrap();
            let is_running = receipt(&layout).unwrap().history.running;
            update(&layout, |state| state.finish(None)).unwrap();
            is_running
        };
        let (withheld, first) = (sign(), sign());
        assert!(runs(&first) && !runs(&first) && !runs(&withheld));
        assert!(runs(&sign()) && !runs(&first));
        assert!(
            receipt(&layout)
                .unwrap()
                .history
                .notice()
                .unwrap()
                .contains("used before")
        );

        let voided = sign();
        update(&layout, State::void_orders).unwrap();
        assert!(!runs(&voided));
        std::fs::write(path(&layout), "{").unwrap();
        assert!(!runs(&first) && runs(&sign()));
    }
}
