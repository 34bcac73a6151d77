//! The serving certificate in `--cert-dir`, generated on first start if the directory has none.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

use super::{parse_key, render_key};
use crate::durable;

/// The paths of `NAME.crt` and `NAME.key` in `dir`. If the certificate is missing, one is generated for `hosts`.
/// Its file also holds the CA that signed it, so clients can use the file as their CA bundle.
///
/// # Errors
/// The files cannot be written.
pub fn certificate_in(dir: &Path, name: &str, hosts: Vec<String>) -> io::Result<(PathBuf, PathBuf)> {
    let (cert, key) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
    if cert.try_exists()? {
        return Ok((cert, key));
    }
    // An existing key is kept, whether it is the operator's or left from an interrupted start.
    if !key.try_exists()? {
        durable::replace(
            &key,
            render_key(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?),
            0o600,
        )?;
    }
    let chain = sign(name, hosts, &fs::read_to_string(&key)?).map_err(io::Error::other)?;
    durable::replace(&cert, chain, 0o644)?;
    tracing::info!(path = %cert.display(), "generated a self-signed serving certificate");
    Ok((cert, key))
}

fn sign(name: &str, hosts: Vec<String>, key_pem: &str) -> Result<String, rcgen::Error> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    // Strict verifiers, such as Python's since 3.13, require this and the leaf's authority key identifier.
    ca.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    ca.distinguished_name
        .push(DnType::CommonName, format!("{name}-ca"));
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let ca_pem = ca.self_signed(&ca_key)?.pem();
    let mut leaf = CertificateParams::new(hosts)?;
    leaf.distinguished_name.push(DnType::CommonName, name);
    leaf.use_authority_key_identifier_extension = true;
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(leaf
        .signed_by(&parse_key(key_pem)?, &Issuer::new(ca, ca_key))?
        .pem()
        + &ca_pem)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn generates_once_with_a_private_key_file() {
        let dir = tempfile::tempdir().unwrap();
        let ensure =
            || certificate_in(&dir.path().join("new"), "apiserver", vec!["localhost".to_owned()]).unwrap();
        let (cert, key) = ensure();
        assert!(crate::tls::following_certificate(&cert, &key).is_ok());
        assert!(
            fs::read(&key)
                .unwrap()
                .starts_with(b"-----BEGIN EC PRIVATE KEY-----\n")
        );
        assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read(cert).unwrap(), fs::read(ensure().0).unwrap());
    }
}
