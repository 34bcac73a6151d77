//! The expiry of this node's certificates, as upstream's `CertificateExpirationInfo`.

use anyhow::Context;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{KUBELET, REPAIR, ca_name, entries, external, is_worker, present};
use crate::certificates::pki::{CAS, Validity};
use crate::io::files::read;
use crate::model::layout::Layout;

/// What `check-expiration` prints as JSON or YAML.
pub fn describe_expiration(layout: &Layout, now: Timestamp) -> anyhow::Result<Value> {
    let is_worker = is_worker(layout);
    let item = |name: &str, ca: &str, pem: Option<&str>| {
        let is_external = !is_worker && external(layout, ca) == "yes";
        describe(name, pem, is_external, now)
            .with_context(|| format!("certificate {name} is damaged; {REPAIR}"))
    };
    let (mut certificates, mut authorities) = (Vec::new(), Vec::new());
    for entry in entries(layout).iter().chain([&KUBELET]) {
        let is_kubelet = entry.name == KUBELET.name;
        let pem = present(layout, entry).or_else(|error| if is_kubelet { Ok(None) } else { Err(error) })?;
        if pem.is_some() || !is_worker || is_kubelet {
            let mut described = item(entry.name, entry.ca, pem.as_deref())?;
            described["caName"] = ca_name(entry.ca).into();
            certificates.push(described);
        }
    }
    for (file, _) in CAS.into_iter().filter(|(file, _)| !is_worker || *file == "ca") {
        let path = layout.pki_file(&format!("{file}.crt"));
        let pem = path.exists().then(|| read(&path)).transpose()?;
        authorities.push(item(&ca_name(file), file, pem.as_deref())?);
    }
    Ok(json!({
        "apiVersion": "output.kubeadm.k8s.io/v1alpha3", "kind": "CertificateExpirationInfo",
        "certificates": certificates, "certificateAuthorities": authorities,
    }))
}

fn describe(name: &str, pem: Option<&str>, is_external: bool, now: Timestamp) -> anyhow::Result<Value> {
    let end = pem.map(Validity::of).transpose()?.map(|validity| validity.end);
    Ok(json!({
        "name": name,
        "expirationDate": end.map(|end| end.to_string()),
        "residualTime": end.map_or(0, |end| end.duration_since(now).as_secs()),
        "externallyManaged": is_external,
        "missing": end.is_none(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_missing_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().to_owned()), None);
        let described = describe_expiration(&layout, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(described["certificates"][0]["missing"], true);
        assert_eq!(described["certificateAuthorities"].as_array().unwrap().len(), 3);
    }
}
