//! The address of a sink. Nodes do not use cluster DNS, so the name of a Service is resolved through the API.

use std::io;

use k8s_openapi::api::core::v1::Service;
use kube::{Api, Client};
use parking_lot::Mutex;

pub struct Address {
    pub host: String,
    port: u16,
    client: Option<Client>,
    cluster_ip: Mutex<Option<String>>,
}

impl Address {
    /// Without a client, every name is left to the node's resolver.
    pub fn new((host, port): (&str, u16), client: Option<Client>) -> Self {
        Self {
            host: host.to_owned(),
            port,
            client,
            cluster_ip: Mutex::default(),
        }
    }

    /// The host and port to connect to.
    pub async fn resolve(&self) -> io::Result<(String, u16)> {
        let (Some(client), Some((name, namespace))) = (&self.client, service_name(&self.host)) else {
            return Ok((self.host.clone(), self.port));
        };
        if let Some(known) = self.cluster_ip.lock().clone() {
            return Ok((known, self.port));
        }
        let service = Api::<Service>::namespaced(client.clone(), namespace)
            .get_opt(name)
            .await
            .map_err(io::Error::other)?;
        let ip = service
            .and_then(|service| service.spec?.cluster_ip)
            .filter(|ip| ip != "None");
        let ip = ip.ok_or_else(|| {
            io::Error::other(format!(
                "Service {namespace}/{name} does not exist or has no cluster IP"
            ))
        })?;
        *self.cluster_ip.lock() = Some(ip.clone());
        Ok((ip, self.port))
    }

    /// Called after a failure, because the Service may have been recreated.
    pub fn forget(&self) {
        self.cluster_ip.lock().take();
    }
}

fn service_name(host: &str) -> Option<(&str, &str)> {
    host.trim_end_matches('.')
        .trim_end_matches(".cluster.local")
        .strip_suffix(".svc")?
        .rsplit_once('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_service_names() {
        assert_eq!(service_name("loki.logs.svc"), Some(("loki", "logs")));
        assert_eq!(
            service_name("loki.logs.svc.cluster.local."),
            Some(("loki", "logs"))
        );
        assert_eq!(service_name("loki.logs.svc.example.com"), None);
    }
}
