//! Brings an image archive from a control node to other nodes.
//!
//! The control node serves the archive over HTTPS and puts a signed offer into a ConfigMap. Each named node's agent
//! downloads it, compares its digest, imports it and posts the result.

pub(crate) mod server;

use std::sync::Arc;

use anyhow::{Context, ensure};
use kube::Client;
use serde::{Deserialize, Serialize};

use crate::host::images::{self, archive::Archive};
use crate::host::signed::Signed;
use crate::io::progress::{Progress, mebibytes};
use crate::io::text::{describe, printable};
use crate::model::images::{CONFIG_MAP, Offer};
use crate::model::settings::Settings;

/// The longest error that a node reports.
const RESULT_BYTES_MAX: usize = 2048;

/// A value of the ConfigMap.
#[derive(Deserialize, Serialize)]
struct Entry {
    /// For agents of 0.3.
    #[serde(flatten)]
    plain: Offer,
    signed: Option<Signed>,
}

/// The offers to one node.
#[derive(Default)]
pub(crate) struct Offers {
    pub signed: Vec<Offer>,
    pub has_unsigned: bool,
}

impl Offers {
    pub(crate) fn to(node: &str, entries: impl IntoIterator<Item = String>, ca_bundle: &str) -> Self {
        let is_addressed = |offer: &Offer| offer.nodes.iter().any(|name| name == node);
        let mut offers = Self::default();
        for text in entries {
            let Ok(Entry { plain, signed }) = serde_json::from_str(&text) else {
                continue;
            };
            match signed.and_then(|signed| signed.open(CONFIG_MAP, ca_bundle)) {
                None => offers.has_unsigned |= is_addressed(&plain),
                offer => offers.signed.extend(offer.filter(is_addressed)),
            }
        }
        offers
    }
}

fn render_entry(settings: &Settings, offer: &Offer) -> anyhow::Result<String> {
    let signed = Some(Signed::new(settings, CONFIG_MAP, offer)?);
    Ok(serde_json::to_string(&Entry {
        plain: offer.clone(),
        signed,
    })?)
}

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
    let sha256 = crate::io::stream::receive(body, offer.bytes, &mut file).await?;
    ensure!(
        sha256 == offer.sha256,
        "the download is not the offered archive: import it again"
    );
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::control_node;

    fn offer() -> Offer {
        let text = r#"{"id": 1, "server": "127.0.0.1:1", "bytes": 1, "nodes": ["one"], "name": "app:1"}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn acts_only_on_the_signed_part_of_an_offer() {
        let (_dir, settings) = control_node();
        let ca = crate::io::files::read(&settings.layout.pki_file("ca.crt")).unwrap();
        let entry = render_entry(&settings, &offer()).unwrap();
        let offers = Offers::to("one", [entry.replacen("app:1", "other:1", 1)], &ca);
        assert_eq!(offers.signed[0].import.name.as_deref(), Some("app:1"));
        assert!(
            Offers::to("two", [entry.replacen("one", "two", 1)], &ca)
                .signed
                .is_empty()
        );
        for forged in [
            entry.replace("app:1", "other:1"),
            serde_json::to_string(&offer()).unwrap(),
        ] {
            let offers = Offers::to("one", [forged], &ca);
            assert!(offers.signed.is_empty() && offers.has_unsigned);
        }
    }

    #[tokio::test]
    async fn refuses_a_download_with_another_digest() {
        let (_dir, settings) = control_node();
        let offer = Offer {
            sha256: crate::io::stream::sha256(&b"a"[..]).unwrap(),
            ..offer()
        };
        let error = import(&settings, &offer, b"b".to_vec().into()).await.unwrap_err();
        assert!(error.to_string().contains("not the offered archive"), "{error}");
    }
}
