//! Finds what would be ignored or blocked: in a whole cluster for `keelson-ingress check`, and in one Ingress for the webhook.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_controller::Note;
use kube::Api;
use kube::api::ListParams;

use crate::limits::{CHECK_PAGE_OBJECTS, EVENT_MESSAGE_BYTES_MAX};
use crate::program::COMPONENT;
use crate::routing::authenticators::AuthenticatorError;
use crate::routing::compile::Compiler;
use crate::routing::configuration::Configuration;
use crate::routing::hosts::namespace;
use crate::routing::quota::Held;
use crate::routing::tenant::TenantCompiler;

/// The reasons that leave every rule working.
const HARMLESS: [&str; 2] = ["AnnotationIgnored", "HostClaimed"];

#[derive(clap::Args)]
pub struct Check {
    /// Path to a kubeconfig file. Defaults to $KUBECONFIG or ~/.kube/config.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
}

impl Check {
    pub fn run(&self) -> ExitCode {
        keelson_base::tls::install_provider();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let ingresses = match runtime
            .map_err(anyhow::Error::from)
            .and_then(|runtime| runtime.block_on(self.list()))
        {
            Ok(ingresses) => ingresses,
            Err(error) => {
                eprintln!("error: {error:#}");
                return ExitCode::from(2);
            }
        };
        let configuration = Arc::new(Configuration::for_every_class());
        let (count, notes) = (ingresses.len(), findings(ingresses, &configuration));
        notes.iter().for_each(|note| println!("{}", line(note)));
        let serious = notes
            .iter()
            .filter(|note| !HARMLESS.contains(&note.reason))
            .count();
        println!(
            "Ingresses: {count}, problems that affect rules: {serious}, other findings: {}",
            notes.len() - serious
        );
        ExitCode::from(u8::from(serious > 0))
    }

    async fn list(&self) -> anyhow::Result<Vec<Ingress>> {
        let config = match &self.kubeconfig {
            Some(path) => keelson_client::load_config(Some(path)).await?,
            None => kube::Config::infer().await.context("cannot find a kubeconfig")?,
        };
        let api = Api::<Ingress>::all(keelson_client::connect_config(config, COMPONENT)?);
        let (mut ingresses, mut parameters) = (Vec::new(), ListParams::default().limit(CHECK_PAGE_OBJECTS));
        loop {
            let page = api.list(&parameters).await.context("cannot list the Ingresses")?;
            ingresses.extend(page.items);
            parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if parameters.continue_token.is_none() {
                return Ok(ingresses);
            }
        }
    }
}

/// The events about annotations that `ingress` would get on its own, each as one line.
pub(crate) fn annotation_warnings(mut ingress: Ingress, configuration: &Arc<Configuration>) -> Vec<String> {
    // Paths do not affect them, and their expressions can take long to compile.
    let rules = ingress
        .spec
        .iter_mut()
        .flat_map(|spec| spec.rules.iter_mut().flatten());
    rules.for_each(|rule| rule.http = None);
    let mut notes = findings(vec![ingress], configuration);
    notes.retain(|note| matches!(note.reason, "AnnotationIgnored" | "AccessBlocked"));
    let warning = |Note { object, message, .. }| {
        let message = &message[..message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX)];
        // kubectl prints equal warnings only once, and does not say which object they are about.
        printable(&format!("Ingress {}: {message}", object.name.unwrap_or_default()))
    };
    notes.into_iter().map(warning).collect()
}

/// The events that the Ingresses would get, apart from those about Secrets and endpoints.
fn findings(ingresses: Vec<Ingress>, configuration: &Arc<Configuration>) -> Vec<Note> {
    let mut held: BTreeMap<String, Held<Ingress>> = BTreeMap::new();
    for ingress in ingresses {
        held.entry(namespace(&ingress).to_owned())
            .or_default()
            .objects
            .push(Arc::new(ingress));
    }
    let tenants = held.into_iter().map(|(namespace, held)| {
        let mut compiler = TenantCompiler::default();
        compiler.compile(held, configuration);
        (namespace, compiler.tenant)
    });
    let table = Compiler::default().compile(configuration, tenants.collect(), Vec::new());
    let unreachable = table
        .authenticator_errors()
        .filter(|(_, error)| !matches!(error, AuthenticatorError::Unavailable(_)));
    let unreachable =
        unreachable.map(|(ingress, error)| Note::warning(ingress, "BackendUnavailable", error.message()));
    let mut notes = Vec::from_iter(table.warnings().chain(unreachable));
    notes.sort_by_cached_key(line);
    notes
}

fn line(note: &Note) -> String {
    let [namespace, name] =
        [&note.object.namespace, &note.object.name].map(|part| part.as_deref().unwrap_or_default());
    printable(&format!("{namespace}/{name}: {}: {}", note.reason, note.message))
}

/// Paths and messages hold tenants' text, which must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::tests::{annotated, ingress};

    #[test]
    fn reports_the_ingresses_of_any_class() {
        let ingresses = [
            annotated(ingress("a/fine", "a.test", &["/"]), "enable-cors", "true"),
            annotated(
                ingress("a/own", "b.test", &["/"]),
                "auth-url",
                "http://login.a.svc",
            ),
            annotated(
                ingress("b/snippet", "c.test", &["/"]),
                "server-snippet",
                "deny all;",
            ),
            annotated(
                ingress("b/login", "d.test", &["/"]),
                "auth-url",
                "http://login.a.svc",
            ),
            annotated(ingress("b/buffer", "e.test", &["/"]), "proxy-buffering", "on"),
        ];
        let ingresses = ingresses.map(|mut ingress| {
            ingress["spec"]["ingressClassName"] = "nginx".into();
            serde_json::from_value(ingress).unwrap()
        });
        let configuration = Arc::new(Configuration::for_every_class());
        let lines = Vec::from_iter(findings(ingresses.into(), &configuration).iter().map(line));
        let starts = [
            "b/buffer: AnnotationIgnored: nginx.",
            "b/login: BackendUnavailable: auth-url",
            "b/snippet: AccessBlocked",
        ];
        assert!(
            lines.len() == 3
                && lines
                    .iter()
                    .zip(starts)
                    .all(|(line, start)| line.starts_with(start)),
            "{lines:?}"
        );
    }
}
