//! Brings an image archive from a control node to other nodes.
//!
//! The control node serves the archive over HTTPS and announces it in a ConfigMap. Each named node's agent downloads it,
//! imports it and posts the result.

pub(crate) mod server;

use std::sync::Arc;

use anyhow::{Context, ensure};
use kube::Client;

use crate::host::images::{self, archive::Archive};
use crate::io::progress::{Progress, mebibytes};
use crate::io::text::{describe, printable};
use crate::model::images::Offer;
use crate::model::settings::Settings;

/// The longest error that a node reports.
const RESULT_BYTES_MAX: usize = 2048;

fn path(id: u32) -> String {
    format!("/archives/{id}")
}

/// Downloads and imports an offered archive, and tells the control node how that went.
pub(crate) async fn accept(settings: &Settings, offer: &Offer) -> anyhow::Result<()> {
    let (client, body) = super::transfer::get(&settings.layout, offer.server, &path(offer.id)).await?;
    let outcome = import(settings, offer, body).await;
    report(&client, offer, &outcome).await.and(outcome)
}

async fn import(settings: &Settings, offer: &Offer, body: kube::client::Body) -> anyhow::Result<()> {
    let (file, room) = images::spool(settings)?;
    ensure!(
        offer.bytes <= room,
        "{} has no room for {}",
        settings.layout.image_archives().display(),
        mebibytes(offer.bytes)
    );
    let mut file = tokio::fs::File::from_std(file);
    crate::io::stream::receive(body, offer.bytes, &mut file).await?;
    let (file, name) = (file.into_std().await, offer.import.name.clone());
    let verify = move || Archive::verify(file, name.as_deref(), &Progress::default());
    let archive = Arc::new(tokio::task::spawn_blocking(verify).await??);
    images::import(settings, archive, offer.import.keep, &Progress::default()).await
}

/// Posts the error, or nothing after a success.
async fn report(client: &Client, offer: &Offer, outcome: &anyhow::Result<()>) -> anyhow::Result<()> {
    let error = outcome.as_ref().err().map(describe).unwrap_or_default();
    let body = printable(&error, RESULT_BYTES_MAX).into_bytes();
    let request = http::Request::post(path(offer.id)).body(body.into())?;
    client.send(request).await.map(drop).context("report the result")
}
