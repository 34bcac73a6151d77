//! The CSI drivers that are registered on this node.

use super::Error;
use super::driver::{self, Driver};
use super::node_info::{NodeInfo, Record};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// How long a driver is waited for: after a start of the kubelet, or of the driver, it registers soon.
const REGISTRATION_WAIT: Duration = Duration::from_secs(10);

/// Names a registration among others of the same driver.
pub type Registration = u64;

#[derive(Clone)]
struct Entry {
    registration: Registration,
    driver: Driver,
}

/// By name.
pub struct Drivers {
    known: watch::Sender<BTreeMap<String, Entry>>,
    /// Serializes updates of the CSINode.
    record: Mutex<Record>,
}

impl Drivers {
    pub fn new(client: kube::Client, node_name: String) -> Self {
        Drivers {
            known: watch::Sender::default(),
            record: Mutex::new(Record::new(client, node_name)),
        }
    }

    /// Makes the node's CSINode, which others look for though no driver is there.
    pub(crate) async fn ensure_csi_node(&self) -> Result<(), Error> {
        self.record.lock().await.ensure().await
    }

    /// Takes a driver that serves at `endpoint`; a later registration of the same name replaces an earlier one.
    pub(crate) async fn add(
        &self,
        registration: Registration,
        name: &str,
        endpoint: &Path,
        versions: &[String],
    ) -> Result<(), Error> {
        driver::check_versions(versions).map_err(|error| Error::Invalid {
            driver: name.into(),
            endpoint: endpoint.into(),
            source: Box::new(error),
        })?;
        let (driver, info) = Driver::open(endpoint).await?;
        let info = NodeInfo::from_response(name, info)?;
        let record = self.record.lock().await;
        let is_newer = |entry: &Entry| entry.registration > registration;
        if self.known.borrow().get(name).is_some_and(is_newer) {
            return Ok(());
        }
        record.publish(&info).await?;
        let entry = Entry { registration, driver };
        self.known
            .send_modify(|known| drop(known.insert(name.to_owned(), entry)));
        tracing::info!(driver = name, "CSI driver registered");
        Ok(())
    }

    /// Unregisters a driver unless a newer registration has replaced it.
    pub async fn unregister(&self, registration: Registration, name: &str) {
        let record = self.record.lock().await;
        let is_other = |entry: &Entry| entry.registration != registration;
        if self.known.borrow().get(name).is_some_and(is_other) {
            return;
        }
        self.known.send_modify(|known| drop(known.remove(name)));
        match record.unpublish(name).await {
            Ok(()) => tracing::info!(driver = name, "CSI driver unregistered"),
            Err(error) => tracing::warn!(driver = name, %error, "failed to remove a driver from the CSINode"),
        }
    }

    /// The driver, as soon as it is there.
    pub(crate) async fn wait_for(&self, name: &str) -> Result<Driver, Error> {
        let mut known = self.known.subscribe();
        let registered = known.wait_for(|known| known.contains_key(name));
        let found = tokio::time::timeout(REGISTRATION_WAIT, registered).await;
        let entry = found.ok().and_then(|known| known.ok()?.get(name).cloned());
        entry
            .map(|entry| entry.driver)
            .ok_or_else(|| Error::NotRegistered(name.into()))
    }
}
