//! Reads a cluster for `keelson-ingress check`, and prints the findings.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::IngressClass;
use keelson_client::{Key, Object};
use kube::api::ListParams;
use kube::{Api, Client};

use super::findings::{Cluster, findings};
use crate::limits::CHECK_PAGE_OBJECTS;
use crate::program::COMPONENT;

const NGINX_CONTROLLER: &str = "k8s.io/ingress-nginx";
const NGINX_LABELS: &str = "app.kubernetes.io/name in (ingress-nginx,rke2-ingress-nginx)";
const NGINX_NAME: &str = "metadata.name=ingress-nginx-controller";

#[derive(clap::Args)]
pub(crate) struct Check {
    /// Path to a kubeconfig file. Defaults to $KUBECONFIG or ~/.kube/config.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// A ConfigMap of ingress-nginx. May be repeated. Defaults to those with its usual name or label.
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = parse_key)]
    configmap: Vec<Key>,
    /// A manifest of the ConfigMap kube-system/keelson-ingress that you plan to use. Defaults to the cluster's.
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
}

fn parse_key(text: &str) -> anyhow::Result<Key> {
    let parts = text
        .split_once('/')
        .filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    parts
        .map(|(namespace, name)| Key::new(namespace, name))
        .context("must be NAMESPACE/NAME")
}

impl Check {
    pub fn run(&self) -> ExitCode {
        keelson_base::tls::install_provider();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let cluster = match runtime
            .map_err(anyhow::Error::from)
            .and_then(|runtime| runtime.block_on(self.fetch()))
        {
            Ok(cluster) => cluster,
            Err(error) => {
                eprintln!("error: {error:#}");
                return ExitCode::from(2);
            }
        };
        let (count, findings) = (cluster.ingresses.len(), findings(cluster));
        findings.iter().for_each(|finding| println!("{}", finding.line));
        let serious = findings.iter().filter(|finding| finding.is_serious).count();
        println!(
            "Ingresses: {count}, problems that affect rules: {serious}, other findings: {}",
            findings.len() - serious
        );
        ExitCode::from(u8::from(serious > 0))
    }

    async fn fetch(&self) -> anyhow::Result<Cluster> {
        let config = match &self.kubeconfig {
            Some(path) => keelson_client::load_config(Some(path)).await?,
            None => kube::Config::infer().await.context("cannot find a kubeconfig")?,
        };
        let (client, mut gaps) = (keelson_client::connect_config(config, COMPONENT)?, Vec::new());
        let ingresses = list(&client, ListParams::default())
            .await
            .context("cannot list the Ingresses")?;
        let services = list(&client, ListParams::default())
            .await
            .context("cannot list the Services");
        let settings = match &self.settings {
            Some(path) => read_settings(path).with_context(|| format!("cannot read {}", path.display()))?,
            None => {
                let found = Api::namespaced(client.clone(), "kube-system")
                    .get_opt(COMPONENT)
                    .await;
                or_gap(
                    found.context("cannot read Keelson's settings; use --settings"),
                    &mut gaps,
                )
                .unwrap_or_default()
            }
        };
        let old = self
            .fetch_old_settings(&client)
            .await
            .context("cannot read the ConfigMap of ingress-nginx");
        Ok(Cluster {
            ingresses,
            services: or_gap(services, &mut gaps),
            settings,
            old_settings: or_gap(old, &mut gaps),
            gaps,
        })
    }

    async fn fetch_old_settings(&self, client: &Client) -> anyhow::Result<Vec<ConfigMap>> {
        let mut maps = Vec::new();
        for key in &self.configmap {
            maps.push(
                Api::namespaced(client.clone(), &key.namespace)
                    .get(&key.name)
                    .await?,
            );
        }
        if maps.is_empty() {
            maps = list(client, ListParams::default().labels(NGINX_LABELS)).await?;
            maps.append(&mut list(client, ListParams::default().fields(NGINX_NAME)).await?);
        }
        if maps.is_empty() {
            let classes = list::<IngressClass>(client, ListParams::default()).await?;
            let controllers =
                BTreeSet::from_iter(classes.into_iter().filter_map(|class| class.spec?.controller));
            anyhow::ensure!(
                !controllers.contains(NGINX_CONTROLLER),
                "name it with --configmap"
            );
        }
        Ok(maps)
    }
}

/// The check goes on without what it may not read, but does not pass.
fn or_gap<T: Default>(outcome: anyhow::Result<T>, gaps: &mut Vec<String>) -> T {
    outcome
        .inspect_err(|error| gaps.push(format!("{error}: {}", error.root_cause())))
        .unwrap_or_default()
}

fn read_settings(path: &Path) -> anyhow::Result<ConfigMap> {
    let map: ConfigMap = serde_yaml::from_str(&std::fs::read_to_string(path)?)?;
    anyhow::ensure!(
        map.metadata.name.as_deref() == Some(COMPONENT),
        "it is not the ConfigMap {COMPONENT}"
    );
    Ok(map)
}

async fn list<K: Object>(client: &Client, parameters: ListParams) -> kube::Result<Vec<K>> {
    let api = Api::<K>::all(client.clone());
    let (mut objects, mut parameters) = (Vec::new(), parameters.limit(CHECK_PAGE_OBJECTS));
    loop {
        let page = api.list(&parameters).await?;
        objects.extend(page.items);
        parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if parameters.continue_token.is_none() {
            return Ok(objects);
        }
    }
}
