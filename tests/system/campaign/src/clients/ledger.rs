//! Creates ConfigMaps and Secrets that nobody deletes, and lists them to find lost ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::api::{self, Api, OBJECTS};
use crate::history::Audit;
use crate::node::Node;

const PAUSE: Duration = Duration::from_secs(4);
/// Secrets test the key rotation, which has to rewrite each of them.
const SECRET_EVERY: u64 = 8;
const PAGE_ITEMS: usize = 200;

pub(super) async fn run(api: Arc<Api>, server: Node) {
    for number in 0..u64::MAX {
        let kind = if number % SECRET_EVERY == 0 {
            "secrets"
        } else {
            "configmaps"
        };
        let name = format!("{kind}-{server}-{number}");
        let object = json!({"metadata": {"name": name, "labels": {"campaign": "ledger"}}, "data": {"key": "dmFsdWU="}});
        let reply = api.send(server, &format!("POST {OBJECTS}/{kind}"), &object).await;
        if reply.is_ok_and(|reply| reply.code == 201) {
            api.cluster.history.lock().created.push((api.cluster.now(), name));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Records which of the objects a server has.
pub async fn audit(api: &Api, server: Node) -> anyhow::Result<()> {
    let (sent, mut names) = (api.cluster.now(), BTreeSet::new());
    for kind in ["configmaps", "secrets"] {
        let first = format!("{OBJECTS}/{kind}?labelSelector=campaign%3Dledger&limit={PAGE_ITEMS}");
        let mut next = Some(first.clone());
        while let Some(path) = next {
            let page = api.get(server, &path).await?;
            let is_intact = |object: &&Value| object["data"]["key"] == "dmFsdWU=";
            names.extend(
                api::items(&page)
                    .iter()
                    .filter(is_intact)
                    .map(|object| api::name(object).to_owned()),
            );
            let token = page["metadata"]["continue"]
                .as_str()
                .filter(|token| !token.is_empty());
            next = token.map(|token| format!("{first}&continue={token}"));
        }
    }
    api.cluster
        .history
        .lock()
        .audits
        .push(Audit { server, sent, names });
    Ok(())
}
