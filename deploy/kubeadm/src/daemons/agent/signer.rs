//! Approves and signs workers' requests for add-on certificates. Every control node does; the first write wins.

mod dispatch;
mod queue;

use std::collections::HashMap;
use std::future::ready;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use futures::TryStreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest as Csr;
use k8s_openapi::api::core::v1::Node;
use keelson_identity::certificates::SigningRequest;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use self::dispatch::Retries;
use super::duty::{Run, SLOW_PASS_INTERVAL};
use crate::certificates::pki::{self, Leaf};
use crate::model::settings::Settings;
use crate::operations::addons::{credentials, placement};
use crate::operations::{api, expulsion, rights};

/// How long the admission policies of an add-on are taken to exist after they were written.
const CONFINEMENT_LIFETIME: Duration = Duration::from_secs(60);
const RETRIES: Retries = Retries {
    delay: Duration::from_secs(1),
    window: credentials::SIGNING_TIMEOUT,
    slow_pass_interval: SLOW_PASS_INTERVAL,
};

/// The certificate that a request gets, or why it gets none.
type Review = anyhow::Result<(Leaf, rcgen::SubjectPublicKeyInfo)>;

/// Handles requests until the watch fails.
pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    let api: Api<Csr> = Api::all(client.clone());
    let ours = watcher::Config::default().fields(&format!("spec.signerName={}", credentials::SIGNER));
    let is_open = |csr: &Csr| credentials::certificate(csr).is_none() && credentials::refusal(csr).is_none();
    let requests = keelson_client::watch(api, ours)
        .applied_objects()
        .try_filter(|csr| ready(is_open(csr)));
    let mut confined = HashMap::new();
    let step = async |csr: &Csr| handle(client, settings, csr, &mut confined).await;
    Ok(run.lasting(dispatch::run(requests, RETRIES, step)).await?)
}

/// The next step of a request.
enum Step {
    /// Writes these conditions through this subresource.
    Decide(&'static str, Vec<Value>),
    Sign(Leaf, rcgen::SubjectPublicKeyInfo),
}

/// Approves or denies a new request, and signs or fails an approved one.
fn plan(csr: &Csr, review: Review) -> Step {
    let earlier = csr
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let mut conditions = Vec::from_iter(earlier.map(|condition| json!(condition)));
    let is_approved = !conditions.is_empty();
    let (subresource, kind, message) = match (review, is_approved) {
        (Ok((leaf, key)), true) => return Step::Sign(leaf, key),
        (Ok(_), false) => (
            "approval",
            "Approved",
            "requested by the add-on's node".to_owned(),
        ),
        (Err(error), true) => ("status", "Failed", error.to_string()),
        (Err(error), false) => ("approval", "Denied", error.to_string()),
    };
    conditions.push(json!({"type": kind, "status": "True", "reason": "NodeAddon", "message": message}));
    Step::Decide(subresource, conditions)
}

async fn handle(
    client: &Client,
    settings: &Settings,
    csr: &Csr,
    confined: &mut HashMap<&'static str, Instant>,
) -> anyhow::Result<()> {
    let (subresource, status) = match plan(csr, review(client, csr).await?) {
        Step::Decide(subresource, conditions) => (subresource, json!({"conditions": conditions})),
        Step::Sign(leaf, key) => {
            // No worker gets an identity before the policies that confine it exist.
            if confined
                .get(leaf.file)
                .is_none_or(|at| at.elapsed() > CONFINEMENT_LIFETIME)
            {
                rights::confine(client, leaf.file).await?;
                confined.insert(leaf.file, Instant::now());
            }
            let policy = credentials::worker_policy(&settings.cluster);
            let pem = pki::sign(&settings.layout.pki(), &leaf, &key, policy)?;
            ("status", json!({"certificate": ByteString(pem.into_bytes())}))
        }
    };
    let patch =
        Patch::Merge(json!({"metadata": {"resourceVersion": csr.resource_version()}, "status": status}));
    let (requests, name) = (Api::<Csr>::all(client.clone()), csr.name_any());
    let params = PatchParams::default();
    api::unless_superseded(
        requests
            .patch_subresource(subresource, &name, &params, &patch)
            .await,
    )?;
    Ok(())
}

/// Fails only if the API does.
async fn review(client: &Client, csr: &Csr) -> anyhow::Result<Review> {
    let (node, leaf, key) = match parse(csr) {
        Ok(parsed) => parsed,
        Err(error) => return Ok(Err(error)),
    };
    Ok(if expulsion::is_expelled(client, node).await? {
        Err(anyhow!("node {node} was expelled"))
    } else if Api::<Node>::all(client.clone())
        .get_metadata_opt(node)
        .await?
        .is_none()
    {
        Err(anyhow!("Node {node} does not exist"))
    } else if !placement::fetch(client).await?.admits(leaf.file, node) {
        Err(anyhow!("Node {node} does not match the add-on's node selector"))
    } else {
        Ok((leaf, key))
    })
}

fn parse(csr: &Csr) -> anyhow::Result<(&str, Leaf, rcgen::SubjectPublicKeyInfo)> {
    let request = SigningRequest::from_pem(&csr.spec.request.0)?;
    let leaf = credentials::entitlement_for(&csr.spec, &request)?;
    let node = csr
        .spec
        .username
        .as_deref()
        .and_then(|user| user.strip_prefix("system:node:"));
    let node = node
        .filter(|node| keelson_machinery::names::is_dns1123_subdomain(node).is_empty())
        .context("the requester's node name is invalid")?;
    request.verify_signature()?;
    Ok((
        node,
        leaf,
        rcgen::SubjectPublicKeyInfo::from_der(request.public_key())?,
    ))
}
