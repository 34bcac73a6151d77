//! Maintains `kube-system/extension-apiserver-authentication`, from which aggregated API servers learn which CAs to trust.
//!
//! Servers may have different CAs during a rotation, so each adds its own and removes only expired ones.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_machinery::{GroupResource, Status, Value};
use serde_json::{Map, json};
use x509_parser::pem::parse_x509_pem;

use crate::options::AuthnOptions;
use crate::registry::Backend;

const CONFIG_MAPS: GroupResource = GroupResource::new("", "configmaps");
/// Between checks of the CA files.
const INTERVAL: Duration = Duration::from_secs(5);
/// An expired certificate stays this long, to allow for clock skew.
const EXPIRY_GRACE_S: i64 = 300;

/// The ConfigMap's data, from the flags and their files.
pub fn data(options: &AuthnOptions) -> Map<String, Value> {
    let mut data = Map::new();
    let file =
        |path: &Option<std::path::PathBuf>| path.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
    if let Some(ca) = file(&options.client_ca_file) {
        data.insert("client-ca-file".to_owned(), ca.into());
    }
    if let Some(ca) = file(&options.requestheader_client_ca_file) {
        data.insert("requestheader-client-ca-file".to_owned(), ca.into());
        for (key, list) in [
            (
                "requestheader-allowed-names",
                &options.requestheader_allowed_names,
            ),
            (
                "requestheader-extra-headers-prefix",
                &options.requestheader_extra_headers_prefix,
            ),
            (
                "requestheader-group-headers",
                &options.requestheader_group_headers,
            ),
            ("requestheader-uid-headers", &options.requestheader_uid_headers),
            (
                "requestheader-username-headers",
                &options.requestheader_username_headers,
            ),
        ] {
            data.insert(key.to_owned(), json!(list).to_string().into());
        }
    }
    data
}

/// Merges this server's data into the ConfigMap.
pub async fn write(backend: &Backend, data: &Map<String, Value>) -> Result<(), Status> {
    if data.is_empty() {
        return Ok(());
    }
    let name = "extension-apiserver-authentication";
    backend
        .update_own(&CONFIG_MAPS, "kube-system", name, |stored| match stored {
            Some(stored) => {
                let mut new = stored.clone();
                for (key, value) in data {
                    let (old, own) = (
                        stored["data"][key].as_str().unwrap_or_default(),
                        value.as_str().unwrap_or_default(),
                    );
                    new["data"][key] = match key.ends_with("ca-file") {
                        true => merge_bundles(old, own, Timestamp::now()),
                        false => merge_lists(old, own),
                    }
                    .into();
                }
                (new != *stored).then_some(new)
            }
            None => Some(json!({"metadata": {"name": name, "namespace": "kube-system"}, "data": data})),
        })
        .await
}

/// Follows the CA files, and restores the ConfigMap after an edit or deletion.
pub async fn keep(backend: Arc<Backend>, options: AuthnOptions) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if backend.feed.is_ready()
            && let Err(error) = write(&backend, &data(&options)).await
        {
            tracing::warn!(%error, "cannot update extension-apiserver-authentication; retrying");
        }
    }
}

/// The unexpired certificates of both PEM bundles, each once.
fn merge_bundles(old: &str, own: &str, now: Timestamp) -> String {
    const END: &str = "-----END CERTIFICATE-----";
    let (mut seen, mut merged) = (Vec::new(), String::new());
    for block in old.split_inclusive(END).chain(own.split_inclusive(END)) {
        let Some(start) = block.rfind("-----BEGIN CERTIFICATE-----") else {
            continue;
        };
        let block = format!("{}\n", &block[start..]);
        let Ok((_, pem)) = parse_x509_pem(block.as_bytes()) else {
            continue;
        };
        let end_s = pem
            .parse_x509()
            .map_or(0, |parsed| parsed.validity().not_after.timestamp());
        if end_s + EXPIRY_GRACE_S > now.as_second() && !seen.contains(&pem.contents) {
            seen.push(pem.contents);
            merged.push_str(&block);
        }
    }
    merged
}

/// The union of two JSON lists, in order.
fn merge_lists(old: &str, own: &str) -> String {
    let parse = |text| serde_json::from_str::<Vec<String>>(text).unwrap_or_default();
    let mut merged = parse(old);
    for item in parse(own) {
        if !merged.contains(&item) {
            merged.push(item);
        }
    }
    json!(merged).to_string()
}
