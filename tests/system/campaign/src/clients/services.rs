//! Creates NodePort Services through all API servers at once, and records who holds which address and port.
//!
//! A Service is deleted only after a list has shown it, so two that share something appear in one list.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use keelson_store_sim::chance::Chance;
use serde_json::{Value, json};

use crate::api::{self, Api, OBJECTS};
use crate::history::{Claim, Snapshot};
use crate::node::Node;

const PAUSE: Duration = Duration::from_secs(10);
const KEPT: usize = 4;

pub(super) async fn run(api: Arc<Api>, seed: u64) {
    let mut chance = Chance::new(!seed);
    for turn in 0..usize::MAX {
        // All three ask for the same address, for the same port, or for any.
        let (contest, choice) = (chance.below(3), chance.below(4));
        let address = (contest == 0).then(|| format!("10.96.0.{}", 30 + choice));
        let port = (contest == 1).then_some(30020 + choice);
        let line = format!("POST {OBJECTS}/services");
        let create = async |server: Node| {
            let service = json!({
                "metadata": {"name": format!("contest-{turn:05}-{server}")},
                "spec": {"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]},
            });
            api.send(server, &line, &service).await.ok();
        };
        join_all(Node::CONTROL.map(&create)).await;
        record_and_prune(&api, Node::control(turn)).await.ok();
        tokio::time::sleep(PAUSE).await;
    }
}

async fn record_and_prune(api: &Api, server: Node) -> anyhow::Result<()> {
    let list = api.get(server, "/api/v1/services").await?;
    let claims = api::items(&list).iter().flat_map(claims).collect();
    api.cluster.history.lock().services.push(Snapshot {
        at: api.cluster.now(),
        claims,
    });
    let own = api::items(&list)
        .iter()
        .map(api::name)
        .filter(|name| name.starts_with("contest-"));
    for name in Vec::from_iter(own.rev().skip(KEPT)) {
        api.send(server, &format!("DELETE {OBJECTS}/services/{name}"), &Value::Null)
            .await?;
    }
    Ok(())
}

fn claims(service: &Value) -> Vec<Claim> {
    let spec = &service["spec"];
    let address = spec["clusterIP"]
        .as_str()
        .map(|address| format!("cluster IP {address}"));
    let port = spec["ports"][0]["nodePort"]
        .as_u64()
        .map(|port| format!("node port {port}"));
    let claim = |resource| Claim {
        holder: format!("Service {}", api::name(service)),
        resource,
    };
    address.into_iter().chain(port).map(claim).collect()
}
