//! Sources of projected volumes: secrets, config maps, downward API, tokens, trust bundles and certificates in one directory.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors};

use super::volumes;
use crate::certificates::{self, pod_request, trust_bundle};
use crate::check;

const KEY_TYPES: &[&str] = &[
    "RSA3072",
    "RSA4096",
    "ECDSAP256",
    "ECDSAP384",
    "ECDSAP521",
    "ED25519",
];
const DUPLICATE: &str = "conflicting duplicate paths";

/// `sources` of the volume at `c`; no two may write the same path.
pub fn sources(e: &mut FieldErrors, c: &Cursor) {
    let mut paths = HashSet::new();
    for source in c.child("sources").items() {
        let mut count = 0;
        for kind in ["secret", "configMap"] {
            let projection = source.child(kind);
            if projection.is_absent() {
                continue;
            }
            count += 1;
            check::required(e, &projection.child("name"));
            for item in projection.child("items").items() {
                volumes::key_to_path(e, &item);
                let name = check::shortened(projection.child("name").str());
                take(e, c, &mut paths, item.child("path").str(), name);
            }
        }
        let downward = source.child("downwardAPI");
        if !downward.is_absent() {
            count += 1;
            for item in downward.child("items").items() {
                volumes::downward_file(e, &item, &downward);
                let path = item.child("path").str();
                take(e, c, &mut paths, path, path);
            }
        }
        let token = source.child("serviceAccountToken");
        if !token.is_absent() {
            count += 1;
            self::token(e, c, &token);
        }
        let bundle = source.child("clusterTrustBundle");
        if !bundle.is_absent() {
            count += 1;
            trust_bundle(e, &bundle);
            let path = bundle.child("path").str();
            // Upstream counts an empty path only for this source.
            if !paths.insert(path) {
                e.invalid(c.path(), path, DUPLICATE);
            }
        }
        let certificate = source.child("podCertificate");
        if !certificate.is_absent() {
            count += 1;
            for path in self::certificate(e, &certificate) {
                take(e, c, &mut paths, path, path);
            }
        }
        if count > 1 {
            e.forbidden(
                source.path(),
                "may not specify more than 1 volume type per source",
            );
        }
    }
}

fn take<'a>(e: &mut FieldErrors, at: &Cursor, paths: &mut HashSet<&'a str>, path: &'a str, shown: &str) {
    if !path.is_empty() && !paths.insert(path) {
        e.invalid(at.path(), shown, DUPLICATE);
    }
}

/// Upstream reports the token's path at the volume, not at the token.
fn token(e: &mut FieldErrors, volume: &Cursor, token: &Cursor) {
    let expiration = token.child("expirationSeconds");
    let seconds = expiration.i64().unwrap_or(0);
    if seconds < 600 {
        check::invalid_int(e, &expiration, "may not specify a duration less than 10 minutes");
    }
    if seconds > 1 << 32 {
        check::invalid_int(
            e,
            &expiration,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
    let path = token.child("path");
    let at = Cursor::at(path.value(), volume.path().child("path"));
    if check::required(e, &at) {
        volumes::local_path(e, &at);
    }
}

/// Returns the paths of the files.
fn certificate<'a>(e: &mut FieldErrors, c: &Cursor<'a>) -> Vec<&'a str> {
    let (signer, expiration) = (c.child("signerName"), c.child("maxExpirationSeconds"));
    certificates::signer_name(e, &signer);
    pod_request::user_annotations(e, &c.child("userAnnotations"));
    check::supported(e, &c.child("keyType"), KEY_TYPES);
    let (shortest_s, longest_s) = pod_request::lifetimes_s(signer.str()).into_inner();
    let bound = match expiration.i64() {
        Some(seconds) if seconds < shortest_s => Some(format!(">= {shortest_s}")),
        Some(seconds) if seconds > longest_s => Some(format!("<= {longest_s}")),
        _ => None,
    };
    if let Some(bound) = bound {
        check::invalid_int(
            e,
            &expiration,
            format!("if provided, maxExpirationSeconds must be {bound}"),
        );
    }
    let mut paths = Vec::new();
    for path in ["credentialBundlePath", "keyPath", "certificateChainPath"].map(|name| c.child(name)) {
        if !path.is_zero() {
            volumes::local_path(e, &path);
            paths.push(path.str());
        }
    }
    if paths.is_empty() {
        let detail = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        e.required(c.path(), detail);
    }
    paths
}

fn trust_bundle(e: &mut FieldErrors, c: &Cursor) {
    let (name, signer) = (c.child("name"), c.child("signerName"));
    match (name.is_absent(), signer.is_absent()) {
        (false, false) => check::invalid(e, c, "only one of name and signerName may be used"),
        (true, true) => e.required(c.path(), "either name or signerName must be specified"),
        (false, true) => {
            if name.str().is_empty() {
                e.required(name.path(), "must be a valid object name");
            }
            let signer = name.str().rsplit_once(':').map_or("", |(signer, _)| signer);
            for fault in trust_bundle::name_faults(name.str(), &signer.replace(':', "/")) {
                check::invalid_str(e, &name, format!("not a valid clustertrustbundlename: {fault}"));
            }
            if !c.child("labelSelector").is_absent() {
                check::invalid(
                    e,
                    &c.child("labelSelector"),
                    "labelSelector must be unset if name is specified",
                );
            }
        }
        (true, false) => {
            if signer.str().is_empty() {
                e.required(signer.path(), "must be a valid signer name");
            }
            certificates::signer_name(e, &signer);
            check::label_selector(e, &c.child("labelSelector"));
        }
    }
    check::required(e, &c.child("path"));
    volumes::local_path(e, &c.child("path"));
}
