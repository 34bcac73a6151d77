//! Converts the PKCS #8 keys in kubeconfigs of releases up to 0.5 to upstream's encoding. The keys stay the same.
//!
//! The PKI directory is never converted: other keys derive from the bytes of `ca.key` and `sa.key`, which must
//! therefore be equal on all control nodes and in backups.

use std::path::Path;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_base::kubeconfig::Kubeconfig;
use keelson_base::tls::{parse_key, render_key};
use keelson_identity::certificates::Subject;

use super::{chain, kubeconfig};
use crate::io::{files, output};
use crate::model::addons::{self, optional};
use crate::model::settings::Settings;

/// Converts the key of a kubeconfig, unless the operator supplied it. A failure is only a warning, because the cluster
/// itself reads every encoding.
pub fn convert(settings: &Settings, path: &Path) {
    if let Err(error) = try_convert(settings, path) {
        output::warn(format!(
            "Java clients may be unable to read the key of {}: {error:#}",
            path.display()
        ));
    }
}

fn try_convert(settings: &Settings, path: &Path) -> anyhow::Result<()> {
    if path.is_symlink() || !path.exists() {
        return Ok(());
    }
    let user = Kubeconfig::load(path)?.user;
    let rotated = settings.layout.kubelet().join("pki/kubelet-client-current.pem");
    if user.client_key.as_ref() == Some(&rotated) && rotated.is_symlink() {
        let file = rotated.canonicalize().context("find the kubelet's certificate")?;
        return replace_key(&file, &files::read(&file)?, str::to_owned);
    }
    if settings.node.external_ca || user.client_key.is_some() {
        return Ok(());
    }
    let (Some(certificate), Some(key)) = (user.certificate_pem()?, user.key_pem()?) else {
        return Ok(());
    };
    if is_issued_by_kubeadm(settings, str::from_utf8(&certificate)?)? {
        replace_key(path, str::from_utf8(&key)?, |pem| STANDARD.encode(pem))?;
    }
    Ok(())
}

/// Replaces the PKCS #8 key in `pem`, which the file holds as `embed` encodes it. Its other bytes stay as they are.
fn replace_key(path: &Path, pem: &str, embed: impl Fn(&str) -> String) -> anyhow::Result<()> {
    let Some(start) = pem.find("-----BEGIN PRIVATE KEY-----") else {
        return Ok(());
    };
    let old = &pem[start..];
    let key = parse_key(old)?;
    // kubeadm and the kubelet write nothing after the key.
    if key.serialize_pem() != old {
        return Ok(());
    }
    let text = files::read(path)?;
    files::write_secret(path, &text.replace(&embed(old), &embed(&render_key(&key))))
}

/// Whether a certificate has the signer, one of the users and the key usages of those that kubeadm issues.
fn is_issued_by_kubeadm(settings: &Settings, certificate: &str) -> anyhow::Result<bool> {
    let der = pem::parse(certificate)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(der.contents())?;
    let usage = parsed.key_usage()?;
    let optional = optional::ALL.iter().filter_map(|addon| addon.identity);
    let mut users = addons::worker_users(&settings.node.name);
    users.extend(
        optional
            .chain([optional::INGRESS_PROXY])
            .map(|addon| addon.user.to_owned()),
    );
    users.extend(
        kubeconfig::identities(settings)
            .into_iter()
            .map(|identity| identity.user),
    );
    let subject = Subject::of_certificate(der.contents())?;
    let bundle = files::read(&settings.layout.pki_file("ca.crt"))?;
    Ok(users.iter().any(|user| user == subject.common_name())
        && usage.is_some_and(|usage| usage.value.digital_signature() && usage.value.key_encipherment())
        && chain::is_signed_by(certificate, &bundle) == Some(true))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
    use serde_json::json;

    use super::*;
    use crate::certificates::kubeconfig::Target;
    use crate::certificates::pki::{self, Issued, Leaf, Policy};
    use crate::testing::control_node;

    const ADMIN: &str = "kubernetes-admin";

    /// A certificate with its key as 0.5 wrote it.
    fn issue(settings: &Settings, ca: &'static str, user: &str) -> Issued {
        let (key, leaf) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            Leaf::client("", ca, pki::subject(user, &[])),
        );
        Issued {
            cert: pki::sign(&settings.layout.pki(), &leaf, &key, Policy::default()).unwrap(),
            key: key.serialize_pem(),
        }
    }

    fn converted(issued: &Issued) -> Issued {
        Issued {
            cert: issued.cert.clone(),
            key: render_key(&parse_key(&issued.key).unwrap()),
        }
    }

    fn target(settings: &Settings) -> Target {
        Target::new(settings, settings.server()).unwrap()
    }

    fn after_conversion(settings: &Settings, text: &str) -> String {
        let path = settings.layout.conf("admin");
        files::write_secret(&path, text).unwrap();
        try_convert(settings, &path).unwrap();
        files::read(&path).unwrap()
    }

    #[test]
    fn converts_only_the_key_of_a_kubeconfig() {
        let (_dir, settings) = control_node();
        let on_worker = addons::PROXY.worker_user(&settings.node.name);
        for user in [ADMIN, optional::INGRESS_PROXY.user, &on_worker] {
            let old = issue(&settings, "ca", user);
            let [new, old] = [converted(&old), old].map(|issued| {
                format!(
                    "# A comment\n{}",
                    target(&settings).with_certificate(user, &issued)
                )
            });
            assert!(old != new && after_conversion(&settings, &old) == new, "{user}");
            assert!(after_conversion(&settings, &new) == new, "{user}");
        }
    }

    #[test]
    fn converts_the_kubelets_key_behind_its_link() {
        let (_dir, settings) = control_node();
        let old = issue(&settings, "ca", "system:node:one");
        let link = kubeconfig::store_kubelet_certificate(&settings, &old).unwrap();
        let text = target(&settings).render("one", &json!({"client-certificate": link, "client-key": link}));
        assert_eq!(after_conversion(&settings, &text), text);
        assert!(link.is_symlink() && files::read(&link).unwrap() == old.cert.clone() + &converted(&old).key);
    }

    #[test]
    fn keeps_what_the_operator_supplied() {
        let (dir, mut settings) = control_node();
        let (target, keys) = (target(&settings), settings.layout.pki());
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            CertificateParams::default(),
        );
        params.distinguished_name.push(DnType::CommonName, ADMIN);
        let ca = files::read(&keys.join("ca.crt")).unwrap();
        let ca = Issuer::from_ca_cert_pem(&ca, pki::read_key(&keys, "ca").unwrap()).unwrap();
        let without_usages = Issued {
            cert: params.signed_by(&key, &ca).unwrap().pem(),
            key: key.serialize_pem(),
        };
        for text in [
            target.with_certificate(ADMIN, &without_usages),
            target.with_certificate(ADMIN, &issue(&settings, "ca", "ann")),
            target.with_certificate(ADMIN, &issue(&settings, "front-proxy-ca", ADMIN)),
            target.render(
                ADMIN,
                &json!({"client-certificate": "own.crt", "client-key": "own.key"}),
            ),
            target.render(ADMIN, &json!({"token": "secret"})),
        ] {
            assert!(after_conversion(&settings, &text) == text);
        }

        let text = target.with_certificate(ADMIN, &issue(&settings, "ca", ADMIN));
        let (link, file) = (settings.layout.conf("scheduler"), dir.path().join("elsewhere"));
        files::write_secret(&file, &text).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        try_convert(&settings, &link).unwrap();
        assert!(link.is_symlink() && files::read(&file).unwrap() == text);

        settings.node.external_ca = true;
        assert!(after_conversion(&settings, &text) == text);
    }
}
