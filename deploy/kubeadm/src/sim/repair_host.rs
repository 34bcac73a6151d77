//! The effects of repairs on a simulated machine. Certificates and keys have no content there.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use super::host::SimHost;
use super::store::Data;
use crate::commands::repair::host::RepairHost;
use crate::model::cluster::{Cluster, ControlNodes};
use crate::model::settings::Settings;
use crate::operations::live_cluster::Sign;

impl SimHost<'_> {
    pub fn write_to_api(&self, change: impl FnOnce(&mut Data)) -> Result<()> {
        self.change(|world| {
            world.commit(world.api(self.node)?, change);
            Ok(())
        })
    }

    /// Lists a control node, or without an address drops it, through any API server.
    pub fn set_listed(&self, name: &str, address: Option<SocketAddr>) -> Result<()> {
        self.change(|world| {
            world.commit(world.any_api()?, |data| match address {
                Some(address) => _ = data.control_nodes.insert(name.to_owned(), address),
                None => _ = data.control_nodes.remove(name),
            });
            Ok(())
        })
    }
}

impl RepairHost for SimHost<'_> {
    fn require_store_credentials(&self, _: &Settings) -> Result<()> {
        Ok(())
    }

    async fn find_live_cluster(&self, _: &Settings) -> Vec<Sign> {
        // No simulated firewall hides a member, so the members' own answers show every quorum.
        Vec::new()
    }

    fn keep_configuration(&self, _: &Settings, _: &str) {}

    fn try_units(&self, _: &Settings, names: &[&str]) -> Result<()> {
        let machine = self.machine();
        let mut services = names.iter().filter_map(|name| machine.service(name));
        ensure!(
            services.all(|service| machine.unreadable(&service).is_none()),
            "permission denied"
        );
        Ok(())
    }

    fn recover(&self, _: &Settings, flags: &[&str]) -> Result<()> {
        if flags.contains(&"--dry-run") {
            return Ok(());
        }
        self.change(|world| {
            ensure!(
                world.machines[self.node].member.is_none(),
                "the data directory is in use"
            );
            let id = world
                .member_on_disk(self.node)
                .context("there is no data to recover")?;
            let member = world.members[&id].clone();
            if flags.contains(&"--drop-other-members") {
                world.store_id = world.found_store(self.node, member.data.unwrap());
            } else {
                ensure!(
                    world.members_of(member.store).all(|(other, _)| other == id),
                    "the store has other members"
                );
            }
            Ok(())
        })
    }

    fn add_address_to_certificates(&self, _: &Settings) -> Result<()> {
        self.change(|_| Ok(()))
    }

    async fn fetch_keys(&self, _: &Settings, _: SocketAddr) -> Result<()> {
        self.change(|world| world.any_api().map(drop))
    }

    async fn wait_for_node_address(&self, _: &Settings) -> Result<()> {
        self.world.borrow().any_api().map(drop)
    }

    async fn stored_cluster(&self, _: &Settings) -> Result<Cluster> {
        let world = self.world.borrow();
        world.stores[&world.api(self.node)?].cluster()
    }

    async fn publish_endpoint(&self, settings: &Settings, stored: &Cluster) -> Result<()> {
        self.write_to_api(|data| data.apply_config_map(&stored.config_map(&settings.endpoint())))
    }

    async fn control_nodes(&self, _: &Settings) -> Result<ControlNodes> {
        let world = self.world.borrow();
        Ok(world.stores[&world.api(self.node)?].control_nodes.clone())
    }

    async fn register(&self, settings: &Settings) -> Result<()> {
        self.write_to_api(|data| {
            _ = data
                .control_nodes
                .insert(settings.node.name.clone(), settings.api_address())
        })
    }

    async fn unregister(&self, _: &Settings, name: &str) -> Result<()> {
        self.write_to_api(|data| _ = data.control_nodes.remove(name))
    }
}
