//! The recording proxy in front of the runtime. It also injects a life's faults and answers exec probes and hooks.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use keelson_proto::cri::v1 as cri;
use prost::Message;
use serde_json::{Value, json};
use tonic::Status;

use super::grpc::{self, Answer, Call};
use super::scripted::Scripted;
use super::wire::Definitions;
use crate::host;
use crate::journal::{Instance, SANDBOX, Shared, pace};
use crate::life::{self, HANDLERS, Runtime, items, text};

/// Reads are not recorded, and neither are removals, which upstream leaves to a periodic collection.
const RECORDED: [&str; 8] = [
    "RunPodSandbox",
    "StopPodSandbox",
    "UpdatePodSandboxResources",
    "PullImage",
    "CreateContainer",
    "StartContainer",
    "StopContainer",
    "UpdateContainerResources",
];

pub enum Backend {
    Scripted(Scripted),
    Containerd(grpc::Client),
}

pub struct Proxy {
    pub backend: Backend,
    journal: Shared,
    definitions: Definitions,
}

impl Proxy {
    pub async fn start(runtime: Runtime, journal: &Shared) -> Result<Arc<Self>> {
        let proxy = Arc::new(Self {
            backend: match runtime {
                Runtime::Scripted => Backend::Scripted(Scripted::new(journal.clone())),
                Runtime::Containerd => {
                    Backend::Containerd(grpc::Client::connect(host::CONTAINERD_SOCKET).await?)
                }
            },
            journal: journal.clone(),
            definitions: Definitions::load()?,
        });
        let served = proxy.clone();
        grpc::listen(host::CRI_SOCKET, move |call| served.clone().handle(call))?;
        Ok(proxy)
    }

    async fn handle(self: Arc<Self>, call: Call) -> grpc::Response {
        if RECORDED.contains(&call.method()) {
            return grpc::respond(self.record(&call).await);
        }
        match &self.backend {
            _ if call.method() == "ExecSync" => grpc::respond(self.exec(&call).await),
            Backend::Scripted(runtime) if call.method() == "GetContainerEvents" => {
                grpc::stream(runtime.events())
            }
            Backend::Scripted(runtime) => grpc::respond(runtime.answer(&call).await),
            Backend::Containerd(client) => {
                let response = client.forward(&call).await;
                response.unwrap_or_else(|status| grpc::respond(Err(status)))
            }
        }
    }

    async fn unary(&self, call: &Call) -> Answer {
        match &self.backend {
            Backend::Scripted(runtime) => runtime.answer(call).await,
            Backend::Containerd(client) => client.unary(call).await,
        }
    }

    /// Calls the runtime without a record.
    pub async fn ask<M: Message + Default>(&self, method: &str, request: impl Message) -> Result<M> {
        let call = Call {
            path: format!("/runtime.v1.RuntimeService/{method}"),
            user_agent: String::new(),
            message: request.encode_to_vec().into(),
        };
        Ok(M::decode(self.unary(&call).await?)?)
    }

    async fn record(&self, call: &Call) -> Answer {
        let method = call.method();
        let request = self
            .definitions
            .decode(&format!(".runtime.v1.{method}Request"), &call.message);
        let mut request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some((number, mut subject)) = self.subject(method, &request) else {
            return self.unary(call).await;
        };
        {
            let mut journal = self.journal.lock();
            let entry = journal.entry(number);
            if entry.spend_fault(&format!("{method} {}", subject.name)) {
                journal.note_call(
                    number,
                    format!("{method} {} (fails)", subject.label()),
                    Value::Null,
                );
                return Err(Status::unknown("scripted failure"));
            }
            let is_sidecar = matches!(subject.name.as_str(), "sidecar" | "proxy");
            // The end of a short grace period races with the other containers' exits.
            let has_time = request["timeout"].as_u64() > Some(2);
            if method == "StopPodSandbox" || (method == "StopContainer" && is_sidecar && has_time) {
                request["whileRunning"] = json!(entry.running_containers());
            }
            // What is left of a grace period depends on the speed of hooks and of earlier stops.
            if let Some(seconds) = request["timeout"].as_u64().filter(|seconds| *seconds > 2) {
                request["timeout"] = seconds.next_multiple_of(10).into();
            }
            // Upstream passes on either the limit that it wants or the one that the kernel has rounded to pages.
            if let Some(limit) = request.pointer_mut("/resources/memory_limit_in_bytes") {
                *limit = limit.as_u64().map(|bytes| bytes / 4096 * 4096).into();
            }
            if subject.attempt == 0 {
                subject.failing = entry.life.behaviour(&subject.name).failing;
            }
            journal.note_call(number, format!("{method} {}", subject.label()), request);
            journal.calls_in_flight += 1;
        }
        // Before the call, because a probe can arrive before the response is processed here.
        self.set_running(number, &subject.id, (method == "StartContainer").then_some(true));
        let answer = self.unary(call).await;
        let ended = method.starts_with("Stop") || (method == "StartContainer" && answer.is_err());
        self.set_running(number, &subject.id, ended.then_some(false));
        let mut journal = self.journal.lock();
        journal.calls_in_flight -= 1;
        if let ("RunPodSandbox" | "CreateContainer", Ok(message)) = (method, &answer) {
            // Both responses consist of the id.
            subject.id = String::decode(message.clone()).unwrap_or_default();
            subject.running = subject.name == SANDBOX;
            journal.owners.insert(subject.id.clone(), number);
            journal.entry(number).instances.push(subject);
        }
        answer
    }

    fn set_running(&self, number: u16, id: &str, running: Option<bool>) {
        let mut journal = self.journal.lock();
        if let (Some(instance), Some(running)) = (journal.entry(number).instance(id), running)
            && std::mem::replace(&mut instance.running, running) != running
        {
            journal.changed = Instant::now();
        }
    }

    /// The life and the instance that a request is about.
    fn subject(&self, method: &str, request: &Value) -> Option<(u16, Instance)> {
        let config = &request["config"];
        let sandbox = request.get("sandbox_config").unwrap_or(config);
        let Some(number) = life::number_in(text(&sandbox["metadata"]["namespace"])) else {
            let id = text(request.get("container_id").unwrap_or(&request["pod_sandbox_id"]));
            let mut journal = self.journal.lock();
            let number = *journal.owners.get(id)?;
            return Some((number, journal.entry(number).instance(id)?.clone()));
        };
        let message_path = &config["annotations"]["io.kubernetes.container.terminationMessagePath"];
        let mounts = items(&config["mounts"]);
        let message_mount = mounts
            .iter()
            .rfind(|mount| mount["container_path"] == *message_path);
        let instance = Instance {
            name: match method {
                "RunPodSandbox" => SANDBOX,
                "PullImage" => text(&request["image"]["image"]),
                _ => text(&config["metadata"]["name"]),
            }
            .to_owned(),
            attempt: config["metadata"]["attempt"].as_u64().unwrap_or(0) as u32,
            message_file: message_mount.map(|mount| text(&mount["host_path"]).to_owned()),
            mounts: mounts
                .iter()
                .map(|it| (text(&it["container_path"]).into(), text(&it["host_path"]).into()))
                .collect(),
            ..Instance::default()
        };
        Some((number, instance))
    }

    /// The first word of the command names the handler. The second may choose an unusual result.
    async fn exec(&self, call: &Call) -> Answer {
        let request: cri::ExecSyncRequest = call.decode()?;
        let word = |index: usize| request.cmd.get(index).map_or("", String::as_str);
        let handler = HANDLERS
            .into_iter()
            .find(|handler| format!("{handler:?}") == word(0));
        let owner = self.subject("ExecSync", &json!({"container_id": request.container_id}));
        let (handler, (number, instance)) = handler
            .zip(owner)
            .ok_or_else(|| Status::not_found("not scripted"))?;
        pace(&self.journal, number, &instance.name, handler, 1).await;
        let seen = format!("exec {:?} timeout {}", request.cmd, request.timeout);
        let passes = self
            .journal
            .lock()
            .note_handler(number, &instance.name, handler, seen);
        let output = match word(1) {
            "error" => return Err(Status::unknown("scripted failure")),
            "timeout" => return Err(Status::deadline_exceeded("scripted timeout")),
            "long" => life::padded("{pad 20000}"),
            _ => "out\n".to_owned(),
        };
        grpc::encode(cri::ExecSyncResponse {
            stdout: output.into(),
            stderr: "err\n".into(),
            exit_code: if passes { 0 } else { 3 },
        })
    }
}
