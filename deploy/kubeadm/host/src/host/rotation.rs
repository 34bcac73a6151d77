//! This node's keys and certificates during a rotation. Every step can be repeated.

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use rcgen::KeyPair;
use serde_json::json;

use super::scratch::Scratch;
use super::{certs, kubelet_certificate};
use crate::certificates::kubeconfig;
use crate::certificates::pki::{self, CAS, DASHBOARD_CA, Policy};
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::rotation::{FILE, Phase, Progress, Rotation, is_private};
use crate::model::settings::Settings;

/// The unfinished rotation, on a control node.
pub fn load(layout: &Layout) -> anyhow::Result<Option<Rotation>> {
    files::read_json(&layout.pki_file(FILE)).context("copy the rotation's keys from another control node")
}

pub fn save(layout: &Layout, rotation: &Rotation) -> anyhow::Result<()> {
    files::write_secret(&layout.pki_file(FILE), &serde_json::to_string(rotation)?)
}

/// The versions of a shared key that nodes may be using: both during a rotation, otherwise this node's.
pub(crate) fn versions_of(layout: &Layout, file: &str) -> anyhow::Result<Vec<String>> {
    match load(layout)?.and_then(|mut rotation| rotation.files.remove(file)) {
        Some(both) => Ok(both.into()),
        None => Ok(vec![files::read(&layout.pki_file(file))?]),
    }
}

/// The keys that sign orders.
pub fn ca_keys(layout: &Layout) -> anyhow::Result<Vec<KeyPair>> {
    versions_of(layout, "ca.key")?
        .iter()
        .map(|pem| keelson_base::tls::parse_key(pem).context("parse ca.key"))
        .collect()
}

fn replaced_cas(settings: &Settings) -> impl Iterator<Item = (&'static str, &'static str)> {
    CAS.into_iter()
        .filter(|(ca, _)| *ca != "etcd/ca" || settings.has_store())
}

/// Fails if a rotation would lose an entry of a bundle.
pub fn require_replaceable(settings: &Settings) -> anyhow::Result<()> {
    for name in replaced_cas(settings)
        .map(|(ca, _)| format!("{ca}.crt"))
        .chain(["sa.pub".to_owned()])
    {
        let entries = pem::parse_many(files::read(&settings.layout.pki_file(&name))?)?;
        ensure!(
            entries.len() == 1,
            "{name} must have one entry: a rotation would drop the others"
        );
    }
    Ok(())
}

/// Generates the new keys without installing them.
pub fn generate(settings: &Settings, id: i64) -> anyhow::Result<Rotation> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    require_replaceable(settings)?;
    let scratch = Scratch::beside(&layout.pki_file(FILE))?;
    pki::ensure_service_account_key(scratch.path(), policy)?;
    let mut names = vec!["sa.key".to_owned(), "sa.pub".to_owned()];
    for (ca, name) in replaced_cas(settings) {
        // Some clients try only the first CA that has the issuer's name.
        pki::ensure_ca(scratch.path(), ca, &format!("{name}-{id}"), policy)?;
        names.extend([format!("{ca}.crt"), format!("{ca}.key")]);
    }
    let versions = |name: String| {
        let (old, new) = (
            files::read(&layout.pki_file(&name))?,
            files::read(&scratch.path().join(&name))?,
        );
        Ok((name, [old, new]))
    };
    Ok(Rotation {
        progress: Progress {
            id,
            phase: Phase::Trust,
        },
        files: names.into_iter().map(versions).collect::<anyhow::Result<_>>()?,
    })
}

/// Brings the files to the rotation's phase. A control node also replaces its certificates.
pub fn install(settings: &Settings, rotation: &Rotation) -> anyhow::Result<()> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    let _lock = certs::lock(layout)?;
    if settings.node.control_plane {
        save(layout, rotation)?;
    }
    for (file, text) in rotation
        .files
        .keys()
        .filter_map(|file| Some((file, rotation.content(file)?)))
    {
        let write = if is_private(file) {
            files::write_secret
        } else {
            files::write_public
        };
        write(&layout.pki_file(file), &text)?;
    }
    let bundle = ByteString(files::read(&layout.pki_file("ca.crt"))?.into_bytes());
    for path in certs::paths(layout)
        .iter()
        .filter(|path| files::name(path).ends_with(".conf") && path.exists())
    {
        kubeconfig::update(path, "cluster", &json!({"certificate-authority-data": bundle}))?;
    }
    if !settings.node.control_plane || rotation.progress.phase == Phase::Trust {
        return Ok(());
    }
    // The dashboard's CA is derived from the cluster's key.
    if rotation.progress.phase == Phase::Switch && layout.pki_file(&format!("{DASHBOARD_CA}.key")).exists() {
        files::remove_file(&layout.pki_file(&format!("{DASHBOARD_CA}.crt")))?;
        pki::ensure_dashboard_ca(&layout.pki(), policy)?;
    }
    certs::earlier_cas::renew_from_earlier_cas(layout, policy)?;
    if !kubelet_certificate::is_from_current_ca(layout)? {
        kubelet_certificate::reissue(settings)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::{chain, signed_order};
    use crate::host::{damage, sealed};

    #[test]
    fn nodes_in_adjacent_phases_trust_each_other_until_the_old_keys_are_dropped() {
        let (_dir, settings) = crate::testing::control_node();
        let layout = &settings.layout;
        for leaf in pki::leaves(&settings).unwrap() {
            pki::ensure_leaf(&layout.pki(), &leaf, Policy::default()).unwrap();
        }
        for identity in kubeconfig::identities(&settings) {
            kubeconfig::write(&settings, &identity).unwrap();
        }
        let observe = || {
            let path = layout.conf("kubelet");
            let ca = keelson_base::kubeconfig::Kubeconfig::load(&path)
                .unwrap()
                .cluster
                .ca_pem()
                .unwrap();
            (
                certs::embedded_certificate(&path).unwrap(),
                String::from_utf8(ca.unwrap()).unwrap(),
            )
        };
        let order = crate::testing::order_for(crate::io::age::Identity::generate().recipient());
        let sign = || signed_order::sign(&order, &ca_keys(layout).unwrap()).unwrap();
        let (old_certificate, old_order, old_seal) =
            (observe().0, sign(), sealed::seal(layout, "", "").unwrap());

        let mut rotation = generate(&settings, 1).unwrap();
        assert!(
            !serde_json::to_string(&rotation.public())
                .unwrap()
                .contains("PRIVATE")
        );
        for phase in Phase::ALL.into_iter().flat_map(|phase| [phase; 2]) {
            let before = observe();
            rotation.progress.phase = phase;
            install(&settings, &rotation).unwrap();
            let after = observe();
            for (certificate, bundle) in [(&before.0, &after.1), (&after.0, &before.1)] {
                assert_eq!(chain::is_signed_by(certificate, bundle), Some(true), "{phase}");
                assert!(signed_order::verify(&sign(), bundle).is_ok(), "{phase}");
            }
            assert!(damage::credentials(&settings).is_empty() && damage::shared_keys(&settings).is_empty());
            assert!(sealed::open(layout, "", &old_seal).is_ok());
        }

        files::remove_file(&layout.pki_file(FILE)).unwrap();
        assert_eq!(chain::is_signed_by(&old_certificate, &observe().1), Some(false));
        assert!(
            signed_order::verify(&old_order, &observe().1).is_err()
                && sealed::open(layout, "", &old_seal).is_err()
        );
    }
}
