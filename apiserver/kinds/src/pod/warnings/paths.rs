//! Warnings about files of one volume that overwrite or contain each other.

use keelson_machinery::Value;

use super::WARNINGS_MAX;
use crate::cells::list;
use crate::check::shortened;

pub fn overlaps(out: &mut Vec<String>, volume: &Value) {
    let name = quoted(&volume["name"]);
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
    let paths: Vec<&str> = files.iter().map(|(path, _)| *path).collect();
    for (later, earlier) in overlapping(&paths, WARNINGS_MAX.saturating_sub(out.len())) {
        let ((path, source), (other, other_source)) = (&files[later], &files[earlier]);
        let (path, other) = (shortened(path), shortened(other));
        out.push(format!(
            "volume {name} ({kind}): overlapping paths: {path:?}{source} with {other:?}{other_source}"
        ));
    }
}

fn quoted(name: &Value) -> Value {
    shortened(name.as_str().unwrap_or("")).into()
}

/// The indexes of at most `count_max` pairs of paths of which one contains the other, the later path first.
fn overlapping(paths: &[&str], count_max: usize) -> Vec<(usize, usize)> {
    let contains = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    // In this order a path is directly followed by those within it.
    let mut order: Vec<usize> = (0..paths.len()).collect();
    order.sort_by(|a, b| paths[*a].split('/').cmp(paths[*b].split('/')));
    let pairs = order.iter().enumerate().flat_map(|(position, &outer)| {
        let within = order[position + 1..]
            .iter()
            .take_while(move |inner| contains(paths[outer], paths[**inner]));
        within.map(move |&inner| (outer.max(inner), outer.min(inner)))
    });
    let mut pairs: Vec<_> = pairs.take(count_max).collect();
    pairs.sort_unstable();
    pairs
}

/// The description and the paths of a volume's or projection's source.
fn files_of(parent: &Value) -> Option<(String, Vec<&str>)> {
    parent.as_object()?.iter().find_map(|(field, source)| {
        let name = source
            .get("secretName")
            .or(source.get("signerName"))
            .unwrap_or(&source["name"]);
        let name = quoted(name);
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
