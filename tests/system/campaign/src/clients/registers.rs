//! Reads, lists, writes and conditionally writes a few ConfigMaps through one API server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures::FutureExt;
use keelson_store_sim::chance::Chance;
use serde_json::{Value, json};

use crate::api::{self, Api, OBJECTS, Reply};
use crate::history::{Call, Outcome, Request, Time, Version};
use crate::node::Node;

const REGISTERS: usize = 2;
const PAUSE_MS_MAX: u64 = 1500;

pub(super) fn list_path() -> String {
    format!("{OBJECTS}/configmaps?labelSelector=campaign%3Dregister")
}

pub(super) fn revision(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

/// A register's number and version. What is malformed becomes a version that nobody wrote.
pub(super) fn parse(object: &Value) -> (usize, Version) {
    let number = api::name(object)
        .strip_prefix("register-")
        .and_then(|number| number.parse().ok());
    let value = object["data"]["value"]
        .as_str()
        .and_then(|value| value.parse().ok());
    let version = Version {
        revision: revision(object).unwrap_or(0),
        value: value.unwrap_or(u64::MAX),
    };
    (number.unwrap_or(usize::MAX), version)
}

fn object(register: usize, value: u64, expected: Option<u64>) -> Value {
    json!({
        "metadata": {
            "name": format!("register-{register}"),
            "labels": {"campaign": "register"},
            "resourceVersion": expected.map(|revision| revision.to_string()),
        },
        "data": {"value": value.to_string()},
    })
}

fn outcome(reply: anyhow::Result<Reply>) -> Outcome {
    match reply {
        Ok(Reply {
            code: 200 | 201,
            body,
        }) => Outcome::Ok(parse(&body).1),
        Ok(Reply { code: 404, .. }) => Outcome::NotFound,
        Ok(Reply { code: 409, .. }) => Outcome::Conflict,
        _ => Outcome::Unknown,
    }
}

/// Records a request before it is sent, because others may see its effect before it ends.
async fn record(api: &Api, server: Node, register: usize, call: Call, line: &str) -> Outcome {
    let (cluster, sent) = (&api.cluster, api.cluster.now());
    let mut request = Request {
        server,
        register,
        call,
        outcome: Outcome::Unknown,
        sent,
        ended: Time::MAX,
    };
    let index = {
        let requests = &mut cluster.history.lock().requests;
        requests.push(request);
        requests.len() - 1
    };
    let body = match call {
        Call::Read => Value::Null,
        Call::Write { value, expected } => object(register, value, expected),
    };
    request.outcome = outcome(api.send(server, line, &body).await);
    request.ended = cluster.now();
    cluster.history.lock().requests[index] = request;
    request.outcome
}

/// Creates the registers with the value 0.
pub(super) async fn create(api: &Api) -> anyhow::Result<()> {
    let line = format!("POST {OBJECTS}/configmaps");
    for register in 0..REGISTERS {
        let call = Call::Write {
            value: 0,
            expected: None,
        };
        let mut outcome = record(api, Node::C1, register, call, &line).await;
        // The response can be late on a busy host.
        for _ in 0..10 {
            if outcome == Outcome::Unknown {
                outcome = match api
                    .get(Node::C1, &format!("{OBJECTS}/configmaps/register-{register}"))
                    .await
                {
                    Ok(object) => Outcome::Ok(parse(&object).1),
                    Err(_) => tokio::time::sleep(Duration::from_secs(2)).map(|()| outcome).await,
                };
            }
        }
        ensure!(
            matches!(outcome, Outcome::Ok(_)),
            "cannot create a register: {outcome:?}"
        );
    }
    Ok(())
}

/// Lists the registers, which counts as a read of each. Returns the list's revision.
pub(super) async fn list(api: &Api, server: Node) -> Option<u64> {
    let sent = api.cluster.now();
    let list = api.get(server, &list_path()).await.ok()?;
    let ended = api.cluster.now();
    let found: Vec<_> = api::items(&list).iter().map(parse).collect();
    api.cluster
        .history
        .lock()
        .requests
        .extend((0..REGISTERS).map(|register| {
            let own = found.iter().find(|(number, _)| *number == register);
            let outcome = own.map_or(Outcome::NotFound, |(_, version)| Outcome::Ok(*version));
            Request {
                server,
                register,
                call: Call::Read,
                outcome,
                sent,
                ended,
            }
        }));
    revision(&list)
}

pub(super) async fn run(api: Arc<Api>, server: Node, seed: u64) {
    let client = server as u64 + 1;
    let mut chance = Chance::new(seed ^ (client << 32));
    let mut seen = [None; REGISTERS];
    for value in client * 1_000_000_000..u64::MAX {
        tokio::time::sleep(Duration::from_millis(chance.below(PAUSE_MS_MAX))).await;
        let register = chance.place(REGISTERS);
        let (method, call) = match chance.below(10) {
            0..3 => ("GET", Call::Read),
            3..6 => (
                "PUT",
                Call::Write {
                    value,
                    expected: seen[register],
                },
            ),
            6..8 => (
                "PUT",
                Call::Write {
                    value,
                    expected: None,
                },
            ),
            _ => {
                list(&api, server).await;
                continue;
            }
        };
        let line = format!("{method} {OBJECTS}/configmaps/register-{register}");
        if let Outcome::Ok(version) = record(&api, server, register, call, &line).await {
            seen[register] = Some(version.revision);
        }
    }
}
