//! The self-signed serving certificate, made once and kept in `--cert-dir` as `kubelet.crt` and `kubelet.key`.

use anyhow::Context;
use std::fs;
use std::path::{Path, PathBuf};

/// The certificate and key, made when missing.
pub fn self_signed(dir: &Path, name: &str, ips: &[String]) -> anyhow::Result<(PathBuf, PathBuf)> {
    let (cert, key) = (dir.join("kubelet.crt"), dir.join("kubelet.key"));
    // Earlier releases did not sync these files, so a power cut may have emptied them.
    let is_written = |path: &Path| path.metadata().is_ok_and(|file| file.len() > 0);
    if is_written(&cert) && is_written(&key) {
        return Ok((cert, key));
    }
    let mut names = vec![name.to_owned()];
    names.extend(ips.iter().cloned());
    let mut params = rcgen::CertificateParams::new(names)?;
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, format!("{name}@keelson"));
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let made = params.self_signed(&pair)?;
    // The old certificate must not survive beside the new key.
    if cert.exists() {
        fs::remove_file(&cert).with_context(|| format!("cannot remove {}", cert.display()))?;
    }
    write_private(&key, &keelson_base::tls::render_key(&pair))?;
    replace(&cert, &made.pem(), 0o644)?;
    Ok((cert, key))
}

/// Writes a file only root can read, atomically and durably.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, text, 0o600)
}

fn replace(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    keelson_base::durable::replace(path, text, mode)
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_an_emptied_pair_and_keeps_an_intact_one() {
        let dir = tempfile::tempdir().unwrap();
        let generate = || {
            let (cert, key) = self_signed(dir.path(), "node", &[]).unwrap();
            [cert, key].map(|path| fs::read_to_string(path).unwrap())
        };
        assert_eq!(generate(), generate());
        assert!(generate()[1].starts_with("-----BEGIN EC PRIVATE KEY-----\n"));
        for name in ["kubelet.crt", "kubelet.key"] {
            fs::write(dir.path().join(name), "").unwrap();
            assert!(generate().iter().all(|text| text.contains("BEGIN")));
        }
    }
}
