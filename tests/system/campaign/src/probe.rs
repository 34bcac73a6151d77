//! The independent probe: asks the components themselves, and uses nothing of kubeadm.

use anyhow::{Context, ensure};
use futures::future::join_all;
use serde_json::{Value, json};

use crate::api::{self, Api, OBJECTS, Port};
use crate::history::Health;
use crate::node::Node;
use crate::processes;

const PODS: usize = 3;

/// Whether each store member, API server and kubelet works. A kubelet needs free disk space for that.
pub async fn components(api: &Api) -> Health {
    let control = Node::CONTROL
        .into_iter()
        .flat_map(|node| [(node, Port::Store), (node, Port::Api)]);
    let all = control.chain(Node::ALL.map(|node| (node, Port::Kubelet)));
    let probe = async |(node, port): (Node, Port)| {
        let (component, line) = match port {
            Port::Api => ("kube-apiserver", "GET /readyz"),
            Port::Store => ("kube-store", "GET /health"),
            Port::Kubelet => ("kubelet", "GET /healthz"),
        };
        let reply = api
            .send_to(api.cluster.address(node), port, line, &Value::Null)
            .await;
        let works = reply.is_ok_and(|reply| match port {
            // The probe has no credentials for it.
            Port::Kubelet => reply.code < 500 && has_disk_space(api, node),
            _ => reply.code == 200,
        });
        (format!("{node}/{component}"), works)
    };
    join_all(all.map(&probe)).await.into_iter().collect()
}

fn has_disk_space(api: &Api, node: Node) -> bool {
    nix::sys::statvfs::statvfs(&api.cluster.work.join(node.name()))
        .is_ok_and(|disk| disk.blocks_available() > 0)
}

/// Fails with the first reason why the cluster is not whole and working.
pub async fn healthy(api: &Api) -> anyhow::Result<()> {
    let mut failing = components(api).await;
    failing.retain(|_, works| !*works);
    ensure!(failing.is_empty(), "the probe fails for {:?}", failing.keys());
    for node in Node::CONTROL {
        let line = "POST /v3/cluster/member/list";
        let list = api
            .send_to(api.cluster.address(node), Port::Store, line, &json!({}))
            .await?
            .body;
        let members = list["members"].as_array().context("the store lists no members")?;
        let has_voters = members.len() == 3 && members.iter().all(|member| member["isLearner"] != true);
        ensure!(
            has_voters,
            "the store on {node} has the members {}",
            list["members"]
        );
    }
    let nodes = api.get(Node::C1, "/api/v1/nodes").await?;
    for node in Node::ALL {
        let object = api::items(&nodes)
            .iter()
            .find(|object| api::name(object) == node.name());
        let object = object.with_context(|| format!("{node} is not registered"))?;
        ensure!(is_ready(object), "{node} is not ready");
        let addresses = &object["status"]["addresses"];
        let own = json!({"type": "InternalIP", "address": api.cluster.address(node)});
        ensure!(
            addresses.as_array().is_some_and(|all| all.contains(&own)),
            "{node} has the addresses {addresses}"
        );
    }
    serving(api, Node::C1).await
}

/// Fails unless all pods run, and the workers reach the API and the pods.
pub async fn serving(api: &Api, server: Node) -> anyhow::Result<()> {
    let pods = api.get(server, &format!("{OBJECTS}/pods")).await?;
    let ready = api::items(&pods)
        .iter()
        .filter(|pod| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null());
    let ready = ready.count();
    ensure!(ready == PODS, "{ready} of {PODS} pods are ready");
    let running = processes::scan(&api.cluster);
    ensure!(running.len() == 2 * PODS, "the machines run {running:?}");
    for worker in Node::WORKERS {
        api.cluster.call(&["reaches_api_and_pods", worker.name()]).await?;
    }
    Ok(())
}

fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
