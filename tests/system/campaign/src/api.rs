//! HTTPS requests from the machines' network to their API servers, store members and kubelets. None is retried.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use parking_lot::Mutex;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::node::Node;

pub const TIMEOUT: Duration = Duration::from_secs(4);
pub const OBJECTS: &str = "/api/v1/namespaces/default";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Api = 6443,
    Store = 2379,
    Kubelet = 10250,
}

pub struct Api {
    pub cluster: Arc<Cluster>,
    configs: BTreeMap<Port, Config>,
    clients: Mutex<BTreeMap<(Ipv4Addr, Port), Client>>,
}

pub struct Reply {
    pub code: u16,
    /// Null unless it is JSON.
    pub body: Value,
}

impl Api {
    /// Takes the credentials from the first control node.
    pub async fn new(cluster: Arc<Cluster>) -> anyhow::Result<Self> {
        let source = cluster.work.join("c1/etc/kubernetes");
        // This identity needs no stored binding, so it would also be served from a store that has lost everything.
        let admin = Kubeconfig::read_from(source.join("super-admin.conf"))?;
        let mut api = Config::from_custom_kubeconfig(admin, &KubeConfigOptions::default()).await?;
        api.tls_server_name = Some("kubernetes".to_owned());
        // Store members and kubelets are only probed, so their certificates are not verified.
        let mut kubelet = Config::new(api.cluster_url.clone());
        kubelet.accept_invalid_certs = true;
        kubelet.root_cert.clone_from(&api.root_cert);
        let mut store = kubelet.clone();
        let keep = |name: &str| {
            let copy = cluster.work.join(name);
            std::fs::copy(source.join(Path::new("pki/etcd").join(name)), &copy)?;
            anyhow::Ok(Some(copy.to_string_lossy().into_owned()))
        };
        store.auth_info.client_certificate = keep("healthcheck-client.crt")?;
        store.auth_info.client_key = keep("healthcheck-client.key")?;
        let configs = BTreeMap::from([(Port::Api, api), (Port::Store, store), (Port::Kubelet, kubelet)]);
        Ok(Self {
            cluster,
            configs,
            clients: Mutex::default(),
        })
    }

    pub fn client(&self, address: Ipv4Addr, port: Port) -> anyhow::Result<Client> {
        if let Some(client) = self.clients.lock().get(&(address, port)) {
            return Ok(client.clone());
        }
        let mut config = self.configs[&port].clone();
        config.cluster_url = format!("https://{address}:{}", port as u16).parse()?;
        config.proxy_url = None;
        config.default_retry = false;
        let client = Client::try_from(config)?;
        self.clients.lock().insert((address, port), client.clone());
        Ok(client)
    }

    /// Sends a request, such as `GET /readyz`. A null body is left out.
    pub async fn send_to(
        &self,
        address: Ipv4Addr,
        port: Port,
        line: &str,
        body: &Value,
    ) -> anyhow::Result<Reply> {
        let (method, path) = line
            .split_once(' ')
            .context("a request has a method and a path")?;
        let body = if body.is_null() {
            Body::empty()
        } else {
            serde_json::to_vec(body)?.into()
        };
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json");
        let exchange = async {
            let response = self.client(address, port)?.send(request.body(body)?).await?;
            let code = response.status().as_u16();
            let bytes = response.into_body().collect_bytes().await?;
            Ok(Reply {
                code,
                body: serde_json::from_slice(&bytes).unwrap_or_default(),
            })
        };
        tokio::time::timeout(TIMEOUT, exchange)
            .await
            .context("no response")?
    }

    /// Sends a request to a node's API server.
    pub async fn send(&self, server: Node, line: &str, body: &Value) -> anyhow::Result<Reply> {
        self.send_to(self.cluster.address(server), Port::Api, line, body)
            .await
    }

    pub async fn get(&self, server: Node, path: &str) -> anyhow::Result<Value> {
        let Reply { code, body } = self.send(server, &format!("GET {path}"), &Value::Null).await?;
        ensure!(
            code == 200,
            "{server} answers {code} for {path}: {}",
            body["message"]
        );
        Ok(body)
    }
}

pub fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}
