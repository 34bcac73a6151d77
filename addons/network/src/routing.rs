//! Keeps routes, masquerading and the CNI configuration in line with the Nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Node;
use keelson_client::Informer;
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::Family;
use tokio::sync::Notify;

use crate::flags::Flags;
use crate::netlink::Netlink;
use crate::plan::{self, Desired, Member};
use crate::table::Table;
use crate::{cni, render, wake};

const RETRY: Duration = Duration::from_secs(2);
/// Minimum time between passes. Every pod start causes a burst of link notifications.
const PAUSE: Duration = Duration::from_millis(200);

struct Router<'a> {
    flags: &'a Flags,
    netlink: Netlink,
    /// Indexed by whether the family is IPv6.
    masquerade: [Table; 2],
    applied: Option<Desired>,
    conf: String,
}

/// Reconciles after every change of the Nodes or the kernel's state.
pub async fn run(flags: &Flags, name: &str, nodes: &Informer<Node>) -> Result<()> {
    let (rules, routes) = (Monitor::nftables()?, Monitor::routes()?);
    let changed = Arc::new(Notify::new());
    wake::on_change(nodes, &changed);
    let mut router = Router {
        flags,
        netlink: Netlink::connect()?,
        masquerade: [Family::Ip, Family::Ip6].map(|family| Table::new(family, render::TABLE, "postrouting")),
        applied: None,
        conf: String::new(),
    };
    nodes.synced().await;
    loop {
        let members: Vec<_> = nodes
            .list()
            .iter()
            .filter_map(|node| Member::new(node, &flags.cluster_cidr))
            .collect();
        let Some(own) = members.iter().find(|member| member.name == name) else {
            tracing::info!(
                node = name,
                "waiting for an InternalIP and a pod CIDR in a family of --cluster-cidr"
            );
            changed.notified().await;
            continue;
        };
        if let Err(error) = router.reconcile(own, &members).await {
            tracing::warn!("cannot set up the pod network; retrying: {error:#}");
            tokio::time::sleep(RETRY).await;
            continue;
        }
        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            () = changed.notified() => {}
            () = rules.changed() => {}
            () = routes.changed() => {}
        }
    }
}

impl Router<'_> {
    async fn reconcile(&mut self, own: &Member, members: &[Member]) -> Result<()> {
        let links = self.netlink.links_of(&own.addresses).await?;
        let desired = plan::plan(own, members, &links, self.flags.backend)
            .with_context(|| format!("no interface has the node's address {:?}", own.addresses))?;
        for cidr in &desired.pod_cidrs {
            let table = &mut self.masquerade[usize::from(cidr.addr().is_ipv6())];
            table
                .ensure(&render::masquerade(*cidr, &self.flags.cluster_cidr))
                .await?;
        }
        let applied = self.applied.take();
        self.netlink.apply(&desired, applied.as_ref()).await?;
        // Written last, because it makes the node Ready, and only on change, because service meshes add plugins to it.
        let conf = render::cni_conf(&desired);
        if conf != self.conf {
            cni::write_conf(&self.flags.cni_conf_dir, &conf)?;
            self.conf = conf;
        }
        if applied.as_ref() != Some(&desired) {
            tracing::info!(pod_cidrs = ?desired.pod_cidrs, routes = desired.routes.len(), "the pod network is set up");
        }
        self.applied = Some(desired);
        Ok(())
    }
}
