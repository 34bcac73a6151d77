//! Volumes that a driver mounts: network disks and shares, most of them served by CSI drivers behind the old fields.

use keelson_machinery::{Cursor, FieldErrors, names};

use crate::check;

const IN_A_BYTE: &str = "must be between 0 and 255, inclusive";
const HOST_PORTS: &str = "must be a host:port pair or multiple pairs separated by commas";
const ISCSI_INTERFACE_BYTES_MAX: usize = 64;
const ISCSI_INTERFACE_TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 \
                                                   characters if iscsi.initiatorName is specified.";

/// What a source needs beyond its required fields; `persistent` where it is one of a persistent volume.
pub fn rules(e: &mut FieldErrors, kind: &str, c: &Cursor, persistent: bool) {
    match kind {
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            // Upstream says 1, and takes 0.
            in_a_byte(e, &c.child("partition"), "must be between 1 and 255, inclusive");
        }
        "nfs" if !c.child("path").str().starts_with('/') => {
            check::invalid_str(e, &c.child("path"), "must be an absolute path");
        }
        "iscsi" => iscsi(e, c, persistent),
        "glusterfs" if persistent => endpoints_namespace(e, &c.child("endpointsNamespace")),
        "flocker" => flocker(e, c),
        "cinder" => secret(e, &c.child("secretRef"), persistent),
        "quobyte" => quobyte(e, c),
        "fc" => fibre_channel(e, c),
        "flexVolume" => flex_options(e, &c.child("options")),
        "azureFile" => {
            let namespace = c.child("secretNamespace");
            if !namespace.is_absent() {
                check::required(e, &namespace);
            }
        }
        "azureDisk" => azure_disk(e, c),
        "storageos" => {
            for key in ["volumeName", "volumeNamespace"] {
                if !c.child(key).str().is_empty() {
                    check::named(e, &c.child(key), names::is_dns1123_label);
                }
            }
            secret(e, &c.child("secretRef"), persistent);
        }
        "csi" if persistent => persistent_csi(e, c),
        "csi" => csi(e, c),
        _ => {}
    }
}

fn in_a_byte(e: &mut FieldErrors, c: &Cursor, detail: &str) {
    if !(0..=255).contains(&c.i64().unwrap_or(0)) {
        check::invalid_int(e, c, detail);
    }
}

/// A reference to a secret, which persistent volumes have in any namespace.
fn secret(e: &mut FieldErrors, c: &Cursor, persistent: bool) {
    if c.is_absent() {
        return;
    }
    check::required(e, &c.child("name"));
    if persistent {
        check::required(e, &c.child("namespace"));
    }
}

fn iscsi(e: &mut FieldErrors, c: &Cursor, persistent: bool) {
    let format = |text: &str| match text.get(..3) {
        Some("iqn" | "eui" | "naa") => "must be valid format",
        _ if persistent => "must be valid format",
        _ => "must be valid format starting with iqn, eui, or naa",
    };
    let (name, initiator) = (c.child("iqn"), c.child("initiatorName"));
    if !name.str().is_empty() && !is_iscsi_name(name.str()) {
        check::invalid_str(e, &name, format(name.str()));
    }
    in_a_byte(e, &c.child("lun"), IN_A_BYTE);
    let chap = ["chapAuthDiscovery", "chapAuthSession"]
        .iter()
        .any(|key| c.child(key).bool() == Some(true));
    let secret = c.child("secretRef");
    if chap && secret.is_absent() {
        e.required(secret.path(), "");
    }
    if persistent && !secret.is_absent() {
        check::required(e, &secret.child("name"));
    }
    if !initiator.is_absent() && !is_iscsi_name(initiator.str()) {
        e.invalid(
            &c.path().child("initiatorname"),
            initiator.str(),
            format(initiator.str()),
        );
    }
}

/// A disk with its own initiator name gets an interface that is named after its portal and its volume.
/// The error stands at `at`, with that cursor's text.
pub(crate) fn iscsi_interface(e: &mut FieldErrors, iscsi: &Cursor, volume_name: &str, at: &Cursor) {
    let bytes = volume_name.len() + ":".len() + iscsi.child("targetPortal").str().len();
    if !iscsi.child("initiatorName").is_absent() && bytes > ISCSI_INTERFACE_BYTES_MAX {
        check::invalid_str(e, at, ISCSI_INTERFACE_TOO_LONG);
    }
}

/// `iqn.2015-06.com.example:disk`, `eui.` with 16 or `naa.` with 32 letters and digits.
fn is_iscsi_name(text: &str) -> bool {
    let coded = |text: &str, length: usize| {
        text.len() == length && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    // The dot is any letter to upstream.
    let rest = text.get(4..).unwrap_or("");
    match text.get(..3) {
        Some("iqn") => rest.split_once(':').is_some_and(|(owner, disk)| {
            let (date, domain) = owner.split_once('.').unwrap_or((owner, ""));
            let dated = date.len() == 7
                && date.bytes().enumerate().all(|(at, byte)| match at {
                    4 => byte == b'-',
                    _ => byte.is_ascii_digit(),
                });
            let in_domain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
            let in_name = |letter: char| !letter.is_whitespace() && !",;*&$|".contains(letter);
            dated
                && !domain.is_empty()
                && domain.bytes().all(in_domain)
                && !disk.is_empty()
                && disk.chars().all(in_name)
        }),
        Some("eui") => coded(rest, 16),
        Some("naa") => coded(rest, 32),
        _ => false,
    }
}

fn endpoints_namespace(e: &mut FieldErrors, c: &Cursor) {
    if c.is_absent() {
        return;
    }
    if c.str().is_empty() {
        let detail = "if the endpointnamespace is set, it must be a valid namespace name";
        check::invalid_str(e, c, detail);
    } else {
        check::named(e, c, names::is_dns1123_label);
    }
}

fn flocker(e: &mut FieldErrors, c: &Cursor) {
    let (name, uuid) = (c.child("datasetName"), c.child("datasetUUID"));
    match (name.str().is_empty(), uuid.str().is_empty()) {
        (true, true) => e.required(c.path(), "one of datasetName and datasetUUID is required"),
        (false, false) => e.invalid(
            c.path(),
            "resource",
            "datasetName and datasetUUID can not be specified simultaneously",
        ),
        _ => {}
    }
    if name.str().contains('/') {
        check::invalid_str(e, &name, "must not contain '/'");
    }
}

fn quobyte(e: &mut FieldErrors, c: &Cursor) {
    const TENANT_BYTES_MAX: usize = 64;
    let (registry, tenant) = (c.child("registry"), c.child("tenant"));
    if registry.str().is_empty() {
        e.required(registry.path(), HOST_PORTS);
    } else if tenant.str().len() > TENANT_BYTES_MAX {
        let detail = format!("must be a UUID and may not exceed a length of {TENANT_BYTES_MAX} characters");
        e.required(tenant.path(), detail);
    } else {
        let wrong = registry.str().split(',').filter(|pair| !is_host_port(pair));
        for _ in wrong.take(check::repeats_max(registry.value())) {
            check::invalid_str(e, &registry, HOST_PORTS);
        }
    }
}

/// `host:port`, or `[address]:port` where the address has colons itself.
fn is_host_port(text: &str) -> bool {
    match text.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') => host.ends_with(']'),
        Some((host, _)) => !host.contains([':', '[', ']']),
        None => false,
    }
}

fn fibre_channel(e: &mut FieldErrors, c: &Cursor) {
    let (wwns, wwids, lun) = (c.child("targetWWNs"), c.child("wwids"), c.child("lun"));
    if wwns.is_empty() && wwids.is_empty() {
        e.required(
            wwns.path(),
            "must specify either targetWWNs or wwids, but not both",
        );
    }
    if !wwns.is_empty() && !wwids.is_empty() {
        check::invalid(
            e,
            &wwns,
            "targetWWNs and wwids can not be specified simultaneously",
        );
    }
    if !wwns.is_empty() {
        match lun.is_absent() {
            true => e.required(lun.path(), "lun is required if targetWWNs is specified"),
            false => in_a_byte(e, &lun, IN_A_BYTE),
        }
    }
}

fn flex_options(e: &mut FieldErrors, c: &Cursor) {
    for (key, option) in c.entries() {
        let domain = key.split_once('/').map_or(key, |(domain, _)| domain);
        let domain = format!(".{}", domain.to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            e.invalid(
                option.path(),
                key,
                "kubernetes.io and k8s.io namespaces are reserved",
            );
        }
    }
}

fn azure_disk(e: &mut FieldErrors, c: &Cursor) {
    const MANAGED: &str =
        "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    check::one_of_or_absent(e, &c.child("cachingMode"), &["None", "ReadOnly", "ReadWrite"]);
    let (kind, uri) = (c.child("kind"), c.child("diskURI"));
    check::one_of_or_absent(e, &kind, &["Dedicated", "Managed", "Shared"]);
    let (start, form) = match kind.str() {
        "Managed" => ("/subscriptions/", MANAGED),
        _ => ("https://", BLOB),
    };
    if !kind.is_absent() && !uri.str().starts_with(start) {
        e.not_supported(uri.path(), uri.str(), &[form]);
    }
}

fn csi(e: &mut FieldErrors, c: &Cursor) {
    csi_driver(e, &c.child("driver"));
    let secret = c.child("nodePublishSecretRef");
    if !secret.is_absent() && check::required(e, &secret.child("name")) {
        let name = secret.child("name").str();
        for message in names::is_dns1123_subdomain(name) {
            e.invalid(&c.path().child("name"), name, message);
        }
    }
}

fn persistent_csi(e: &mut FieldErrors, c: &Cursor) {
    csi_driver(e, &c.child("driver"));
    check::required(e, &c.child("volumeHandle"));
    for key in [
        "controllerPublishSecretRef",
        "controllerExpandSecretRef",
        "nodePublishSecretRef",
        "nodeExpandSecretRef",
    ] {
        let secret = c.child(key);
        if !secret.is_absent() {
            check::required_name(e, &secret.child("name"), names::is_dns1123_subdomain);
            check::required_name(e, &secret.child("namespace"), names::is_dns1123_label);
        }
    }
}

/// The name of a CSI driver, which those of dynamic resources follow.
pub fn csi_driver(e: &mut FieldErrors, c: &Cursor) {
    const BYTES_MAX: usize = 63;
    if !check::required(e, c) {
        return;
    }
    if c.str().len() > BYTES_MAX {
        e.too_long(c.path(), BYTES_MAX);
    }
    for message in names::is_dns1123_subdomain(&c.str().to_lowercase()) {
        check::invalid_str(e, c, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_iscsi_devices() {
        for (name, valid) in [
            ("iqn.2015-06.com.example:disk-1", true),
            ("iqn.2015-06.com.example", false),
            ("iqn.15-06.com.example:disk", false),
            ("eui.0123456789abcdef", true),
            ("eui.0123", false),
            ("naa.0123456789abcdef0123456789abcdef", true),
            ("disk", false),
            ("", false),
        ] {
            assert_eq!(is_iscsi_name(name), valid, "{name}");
        }
    }
}
