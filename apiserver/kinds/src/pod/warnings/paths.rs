//! Warnings about files of one volume that overwrite or contain each other.

use keelson_machinery::Value;

use super::WARNINGS_MAX;
use crate::cells::list;

/// Only this many files of a volume are compared.
const FILES_MAX: usize = 1000;

pub fn overlaps(out: &mut Vec<String>, volume: &Value) {
    let name = &volume["name"];
    // Each file's path, and its source if the volume has several.
    let mut files = Vec::new();
    let mut kind = "Projected".to_owned();
    if let Some((source, paths)) = files_of(volume) {
        kind = source;
        files.extend(paths.into_iter().map(|path| (path, String::new())));
    }
    for projection in list(&volume["projected"]["sources"]) {
        if let Some((source, paths)) = files_of(projection) {
            files.extend(paths.into_iter().map(|path| (path, format!(" ({source})"))));
        } else if let Some(certificate) = projection.get("podCertificate") {
            for (field, part) in [
                ("credentialBundlePath", "credential bundle"),
                ("keyPath", "key"),
                ("certificateChainPath", "chain"),
            ] {
                let path = certificate[field].as_str().map(|path| path.trim_end_matches('/'));
                files.extend(path.map(|path| (path, format!(" (PodCertificate {part})"))));
            }
        } else if crate::set::is_zero(projection) {
            out.push(format!("volume {name} (Projected) has no sources provided"));
        }
    }
    let contains = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    for (index, (path, source)) in files.iter().enumerate().take(FILES_MAX) {
        for (other, other_source) in &files[..index] {
            if out.len() < WARNINGS_MAX && (contains(path, other) || contains(other, path)) {
                out.push(format!(
                    "volume {name} ({kind}): overlapping paths: {path:?}{source} with {other:?}{other_source}"
                ));
            }
        }
    }
}

/// The description and the paths of a volume's or projection's source.
fn files_of(parent: &Value) -> Option<(String, Vec<&str>)> {
    parent.as_object()?.iter().find_map(|(field, source)| {
        let name = source
            .get("secretName")
            .or(source.get("signerName"))
            .unwrap_or(&source["name"]);
        let (description, files) = match field.as_str() {
            "configMap" => (format!("ConfigMap {name}"), list(&source["items"])),
            "secret" => (format!("Secret {name}"), list(&source["items"])),
            "downwardAPI" => ("DownwardAPI".to_owned(), list(&source["items"])),
            "serviceAccountToken" => ("ServiceAccountToken".to_owned(), std::slice::from_ref(source)),
            "clusterTrustBundle" => (format!("ClusterTrustBundle {name}"), std::slice::from_ref(source)),
            _ => return None,
        };
        let paths = files
            .iter()
            .filter_map(|file| Some(file["path"].as_str()?.trim_end_matches('/')));
        Some((description, paths.collect()))
    })
}
