//! The CSI drivers that are registered on this node.

use super::Error;
use super::driver::{self, Driver};
use super::limit_updates;
use super::node_info::{NodeInfo, Record};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio_util::task::AbortOnDropHandle;

/// How long a driver is waited for: after a start of the kubelet, or of the driver, it registers soon.
const REGISTRATION_WAIT: Duration = Duration::from_secs(10);

/// Names a registration among others of the same driver.
pub type Registration = u64;

struct Entry {
    registration: Registration,
    driver: Driver,
    _limit_updates: AbortOnDropHandle<()>,
}

/// By name.
pub struct Drivers {
    known: watch::Sender<BTreeMap<String, Entry>>,
    /// Serializes updates of the CSINode.
    record: Arc<Mutex<Record>>,
    client: kube::Client,
}

impl Drivers {
    pub fn new(client: kube::Client, node_name: String) -> Self {
        Drivers {
            known: watch::Sender::default(),
            record: Arc::new(Mutex::new(Record::new(client.clone(), node_name))),
            client,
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
        let (driver, info) = Driver::open(name, endpoint).await?;
        let info = NodeInfo::from_response(name, info)?;
        let record = self.record.lock().await;
        let is_newer = |entry: &Entry| entry.registration > registration;
        if self.known.borrow().get(name).is_some_and(is_newer) {
            return Ok(());
        }
        record.publish(&info).await?;
        let entry = Entry {
            registration,
            _limit_updates: self.start_limit_updates(name, &driver),
            driver,
        };
        self.known
            .send_modify(|known| drop(known.insert(name.to_owned(), entry)));
        tracing::info!(driver = name, "CSI driver registered");
        Ok(())
    }

    fn start_limit_updates(&self, name: &str, driver: &Driver) -> AbortOnDropHandle<()> {
        let (name, driver) = (name.to_owned(), driver.clone());
        let (client, record) = (self.client.clone(), self.record.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            let update = || async {
                if let Err(error) = update_limit(&name, &driver, &record).await {
                    tracing::warn!(driver = name, %error, "failed to update the volume limit of a CSI driver");
                }
            };
            limit_updates::follow(client, &name, update).await;
        }))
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
        let driver = found
            .ok()
            .and_then(|known| Some(known.ok()?.get(name)?.driver.clone()));
        driver.ok_or_else(|| Error::NotRegistered(name.into()))
    }
}

async fn update_limit(name: &str, driver: &Driver, record: &Mutex<Record>) -> Result<(), Error> {
    let info = NodeInfo::from_response(name, driver.node_get_info().await?)?;
    record.lock().await.update_limit(&info).await
}
