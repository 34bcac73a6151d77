//! Certificates, keys and kubeconfigs that are lost, unreadable, foreign or no longer a pair, and how they are replaced.

use std::path::{Path, PathBuf};

use keelson_base::kubeconfig::Kubeconfig;
use rcgen::PublicKeyData;

use super::{certs, services};
use crate::certificates::kubeconfig;
use crate::certificates::pki::{self, CAS, Policy};
use crate::io::files;
use crate::model::settings::Settings;
use crate::render::units;

/// The public key of each certificate in a PEM text.
fn certified_keys(text: &[u8]) -> Vec<Vec<u8>> {
    let key = |block: &pem::Pem| {
        let (_, cert) = x509_parser::parse_x509_certificate(block.contents()).ok()?;
        Some(cert.public_key().subject_public_key.data.to_vec())
    };
    let blocks = pem::parse_many(text).unwrap_or_default();
    let certificates = blocks.iter().filter(|block| block.tag().ends_with("CERTIFICATE"));
    certificates.filter_map(key).collect()
}

/// The public half of the private key in a PEM text.
fn public_key(text: &[u8]) -> Option<Vec<u8>> {
    let pair = keelson_base::tls::parse_key(&String::from_utf8_lossy(text)).ok()?;
    Some(pair.der_bytes().to_vec())
}

fn is_pair(cert: &[u8], key: &[u8]) -> bool {
    public_key(key).is_some_and(|key| certified_keys(cert).contains(&key))
}

fn bytes(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap_or_default()
}

fn is_certificate(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "crt")
}

fn is_intact(path: &Path) -> bool {
    if is_certificate(path) {
        return is_pair(&bytes(path), &bytes(&path.with_extension("key")));
    }
    let Ok(Kubeconfig { user, .. }) = Kubeconfig::load(path) else {
        return false;
    };
    match (user.certificate_pem(), user.key_pem()) {
        (Ok(Some(cert)), Ok(Some(key))) => is_pair(&cert, &key),
        // An operator may have put in another kind of credential.
        (Ok(None), Ok(None)) => user.token.is_some() || user.token_file.is_some() || user.exec.is_some(),
        _ => false,
    }
}

/// The damaged certificates and kubeconfigs. A missing one counts only if a unit needs it.
pub fn credentials(settings: &Settings) -> Vec<PathBuf> {
    let layout = &settings.layout;
    // Settings whose units cannot be derived are reported when they are applied.
    let installed = services::installed_units(settings).unwrap_or_default();
    let named = Vec::from_iter(
        installed
            .iter()
            .flat_map(units::access::needs)
            .map(|need| need.path),
    );
    // The check of a control node's endpoint uses admin.conf.
    let admin = (settings.node.control_plane && !named.is_empty()).then(|| layout.conf("admin"));
    let foreign = certs::from_another_ca(layout);
    let mut paths = certs::paths(layout);
    paths.retain(|path| match path.exists() {
        true => !is_intact(path) || foreign.contains(path),
        false => named.contains(path) || admin.as_ref() == Some(path),
    });
    paths
}

/// What to do about a file that `shared_keys` lists.
pub const SHARED_KEY_ADVICE: &str =
    "copy it from another control node or from a backup (see docs/tasks/troubleshooting.md)";

/// The lost or damaged files among those that all control nodes share, which cannot be issued again.
pub fn shared_keys(settings: &Settings) -> Vec<PathBuf> {
    let (layout, node) = (&settings.layout, &settings.node);
    let required = [
        ("ca.crt", true),
        ("ca.key", !node.external_ca),
        ("sa.key", true),
        ("sa.pub", true),
    ];
    let required = required
        .into_iter()
        .filter(|(_, is_required)| node.control_plane && *is_required);
    let mut damaged: Vec<PathBuf> = required.map(|(name, _)| layout.pki_file(name)).collect();
    damaged.retain(|path| !path.exists());
    for (ca, _) in CAS {
        let [cert, key] = ["crt", "key"].map(|ending| layout.pki_file(&format!("{ca}.{ending}")));
        if (cert.exists() || key.exists()) && certified_keys(&bytes(&cert)).is_empty() {
            damaged.push(cert);
        } else if key.exists() && !is_pair(&bytes(&cert), &bytes(&key)) {
            damaged.push(key);
        }
    }
    let signing = layout.pki_file("sa.key");
    if signing.exists() && public_key(&bytes(&signing)).is_none() {
        damaged.push(signing);
    }
    damaged
}

/// Issues a control node's credential again. An optional add-on's is removed, so that the agent issues it.
pub fn replace(settings: &Settings, path: &Path) -> anyhow::Result<()> {
    let layout = &settings.layout;
    let mut leaves = pki::leaves(settings)?.into_iter();
    if let Some(mut leaf) = leaves.find(|leaf| layout.pki_file(&format!("{}.crt", leaf.file)) == path) {
        leaf.sans
            .extend(certs::names_of(layout, leaf.file).unwrap_or_default());
        return pki::renew_leaf(&layout.pki(), &leaf, Policy::of(&settings.cluster));
    }
    let identities = kubeconfig::identities(settings);
    match identities
        .iter()
        .find(|identity| layout.conf(identity.file) == path)
    {
        Some(identity) => kubeconfig::write(settings, identity),
        None => files::remove_file(path),
    }
}

/// A renewal replaces a key and then its certificate. This completes one that a power cut stopped in between.
/// Returns the replaced certificates.
pub fn complete_renewals(settings: &Settings) -> anyhow::Result<Vec<PathBuf>> {
    let layout = &settings.layout;
    let _lock = certs::lock(layout)?;
    let is_split = |path: &&PathBuf| {
        is_certificate(path)
            && !is_intact(path)
            && !certified_keys(&bytes(path)).is_empty()
            && public_key(&bytes(&path.with_extension("key"))).is_some()
    };
    let mut replaced = Vec::new();
    for path in credentials(settings).iter().filter(is_split) {
        tracing::warn!(path = %path.display(), "replacing a certificate that does not match its key");
        super::copies::keep_or_warn(
            layout,
            "certificates",
            &[path.clone(), path.with_extension("key")],
        );
        replace(settings, path)?;
        replaced.push(path.clone());
    }
    Ok(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::layout::Layout;

    fn control_node(dir: &Path) -> Settings {
        let settings = Settings {
            layout: Layout::new(Some(dir.into()), None),
            ..crate::testing::sample()
        };
        let (dir, policy) = (settings.layout.pki(), Policy::default());
        for (file, name) in CAS {
            pki::ensure_ca(&dir, file, name, policy).unwrap();
        }
        for leaf in pki::leaves(&settings).unwrap() {
            pki::ensure_leaf(&dir, &leaf, policy).unwrap();
        }
        for identity in kubeconfig::identities(&settings) {
            kubeconfig::write(&settings, &identity).unwrap();
        }
        for unit in units::of(&settings).unwrap() {
            let path = services::unit_file(&settings.layout, unit.name);
            files::write_public(&path, &units::render(&unit)).unwrap();
        }
        settings
    }

    #[test]
    fn finds_and_replaces_empty_cut_binary_and_missing_files() {
        let dir = tempfile::tempdir().unwrap();
        let settings = control_node(dir.path());
        files::remove_file(&settings.layout.conf("super-admin")).unwrap();
        for (file, reported) in [
            ("pki/apiserver.crt", "pki/apiserver.crt"),
            ("pki/etcd/peer.key", "pki/etcd/peer.crt"),
            ("admin.conf", "admin.conf"),
            ("scheduler.conf", "scheduler.conf"),
            ("kubelet/pki/kubelet-client-current.pem", "kubelet.conf"),
        ] {
            let (file, reported) = (dir.path().join(file), dir.path().join(reported));
            let whole = bytes(&file);
            for content in [
                Some(&[][..]),
                Some(&whole[..whole.len() * 3 / 4]),
                Some(&[0xff; 99]),
                None,
            ] {
                match content {
                    Some(content) => std::fs::write(&file, content).unwrap(),
                    None => files::remove_file(&file).unwrap(),
                }
                assert_eq!(credentials(&settings), std::slice::from_ref(&reported));
                replace(&settings, &reported).unwrap();
                assert!(credentials(&settings).is_empty());
            }
        }
    }

    #[test]
    fn finds_and_replaces_the_credentials_of_another_cluster() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [settings, _] = dirs.each_ref().map(|dir| control_node(dir.path()));
        for name in ["admin.conf", "pki/etcd/peer.crt", "pki/etcd/peer.key"] {
            std::fs::copy(dirs[1].path().join(name), dirs[0].path().join(name)).unwrap();
        }
        let foreign = ["admin.conf", "pki/etcd/peer.crt"].map(|name| dirs[0].path().join(name));
        // Only an explicit repair replaces them.
        complete_renewals(&settings).unwrap();
        assert_eq!(credentials(&settings), foreign);

        foreign.iter().for_each(|path| replace(&settings, path).unwrap());
        assert!(credentials(&settings).is_empty());
    }

    #[test]
    fn completes_a_renewal_that_replaced_only_the_key() {
        let dir = tempfile::tempdir().unwrap();
        let settings = control_node(dir.path());
        let mut leaf = pki::leaves(&settings).unwrap().remove(0);
        leaf.sans.push("kept.example".into());
        pki::renew_leaf(&settings.layout.pki(), &leaf, Policy::default()).unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        files::write_secret(&settings.layout.pki_file("apiserver.key"), &key).unwrap();
        assert_eq!(credentials(&settings).len(), 1);

        complete_renewals(&settings).unwrap();
        assert!(credentials(&settings).is_empty());
        let names = certs::names_of(&settings.layout, "apiserver").unwrap();
        assert!(names.contains(&"kept.example".to_owned()));
    }

    #[test]
    fn finds_damaged_shared_keys_and_accepts_a_bundle() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = control_node(dir.path());
        let layout = settings.layout.clone();
        pki::ensure_service_account_key(&layout.pki(), Policy::default()).unwrap();
        let bundle = ["etcd/ca.crt", "ca.crt"].map(|name| bytes(&layout.pki_file(name)));
        std::fs::write(layout.pki_file("ca.crt"), bundle.concat()).unwrap();
        files::remove_file(&layout.pki_file("front-proxy-ca.key")).unwrap();
        assert!(shared_keys(&settings).is_empty());

        let key = layout.pki_file("ca.key");
        files::remove_file(&key).unwrap();
        assert_eq!(shared_keys(&settings), [key]);
        settings.inspect_host();
        assert!(shared_keys(&settings).is_empty(), "the CA is external now");

        let emptied = ["ca.key", "etcd/ca.crt", "sa.key"].map(|name| layout.pki_file(name));
        emptied.iter().for_each(|path| std::fs::write(path, "").unwrap());
        assert_eq!(shared_keys(&settings), emptied);
    }
}
