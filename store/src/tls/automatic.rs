//! `--auto-tls` and `--peer-auto-tls`: persistent self-signed certificates, which encrypt but do not authenticate.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use keelson_base::tls::ServerTls;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use time::Duration;

/// Why none could be made.
#[derive(Debug, thiserror::Error)]
pub enum AutomaticError {
    #[error("cannot generate a certificate for {hosts:?}")]
    Make {
        hosts: Vec<String>,
        #[source]
        source: rcgen::Error,
    },
    #[error("cannot write {}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// A certificate to be made.
#[derive(Debug, Clone)]
pub struct Automatic {
    pub server: ServerTls,
    hosts: Vec<String>,
    years: u32,
}

impl Automatic {
    /// In a directory, for the hosts of URLs that are separated by commas.
    pub fn new(dir: &Path, urls: &str, years: u32) -> Self {
        Self {
            server: ServerTls {
                cert: dir.join("cert.pem"),
                key: dir.join("key.pem"),
                client_ca: None,
            },
            hosts: urls.split(',').filter_map(|url| host(url.trim())).collect(),
            years,
        }
    }

    /// Makes and writes it, unless it is there.
    pub fn write(&self) -> Result<(), AutomaticError> {
        let ServerTls { cert, key, .. } = &self.server;
        if cert.exists() && key.exists() {
            return Ok(());
        }
        let made = make(&self.hosts, self.years).map_err(|source| AutomaticError::Make {
            hosts: self.hosts.clone(),
            source,
        });
        let (cert_pem, key_pem) = made?;
        write(key, &key_pem)?;
        write(cert, &cert_pem)?;
        tracing::warn!(
            certificate = %cert.display(),
            years = self.years,
            "generated a self-signed certificate"
        );
        Ok(())
    }
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> Result<(), AutomaticError> {
    let write = || {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)?;
        }
        let mut options = std::fs::File::options();
        let mut file = options
            .create(true)
            .write(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(text.as_bytes())
    };
    write().map_err(|source| AutomaticError::Write {
        path: path.to_owned(),
        source,
    })
}

fn make(hosts: &[String], years: u32) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.not_before = SystemTime::now().into();
    params.not_after = params.not_before + Duration::days(365 * i64::from(years));
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let signed = params.self_signed(&key)?;
    Ok((signed.pem(), keelson_base::tls::render_key(&key)))
}

/// The host of a URL.
fn host(url: &str) -> Option<String> {
    let uri: http::Uri = url.parse().ok()?;
    Some(uri.host()?.trim_matches(['[', ']']).to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn generates_one_certificate_with_a_private_key_file() {
        let dir = std::env::temp_dir().join(format!("kube-store-automatic-{}", std::process::id()));
        let automatic = Automatic::new(&dir.join("deep"), "https://127.0.0.1:1,https://[::1]:2", 1);
        assert_eq!(automatic.hosts, ["127.0.0.1", "::1"]);
        automatic.write().unwrap();
        let files = &automatic.server;
        let first = std::fs::read(&files.cert).unwrap();
        let mode = std::fs::metadata(&files.key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        automatic.write().unwrap();
        assert_eq!(std::fs::read(&files.cert).unwrap(), first);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
