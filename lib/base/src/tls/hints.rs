//! The CA names that a server sends with its certificate request. Clients with several certificates choose by them.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{DistinguishedName, RootCertStore};

use super::{Followed, TlsError, load_certs};

/// The names must fit a 16-bit length with room to spare. Beyond this none is sent, which means that any CA may do.
const NAMES_BYTES_MAX: usize = 32 * 1024;

/// The subjects of the usable certificates in a PEM bundle.
pub fn subjects_of(pem: &[u8]) -> Vec<DistinguishedName> {
    subjects_in(CertificateDer::pem_slice_iter(pem).flatten())
}

fn subjects_in(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Vec<DistinguishedName> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots.subjects()
}

/// Returns a source of the subjects in these bundles that follows the files.
pub(crate) fn following_subjects(
    bundles: &[&Path],
) -> Result<impl Fn() -> Vec<DistinguishedName> + Send + Sync + use<>, TlsError> {
    let bundles: Vec<PathBuf> = bundles.iter().map(|path| path.to_path_buf()).collect();
    let followed = Followed::new(bundles.clone(), load_subjects(&bundles)?);
    Ok(move || followed.get(|| load_subjects(&bundles)).to_vec())
}

fn load_subjects(bundles: &[PathBuf]) -> Result<Vec<DistinguishedName>, TlsError> {
    let mut subjects = Vec::new();
    for bundle in bundles {
        subjects.extend(subjects_in(load_certs(bundle)?));
    }
    Ok(subjects)
}

/// Lends changing names to rustls, which borrows them for the verifier's lifetime. Each change of the names therefore
/// leaks one list; that happens only when an administrator replaces a CA.
#[derive(Debug, Default)]
pub(crate) struct Hints(Mutex<&'static [DistinguishedName]>);

impl Hints {
    pub(crate) fn lend(&self, names: &[DistinguishedName]) -> &'static [DistinguishedName] {
        if names.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > NAMES_BYTES_MAX {
            return &[];
        }
        let mut lent = self.0.lock();
        if !lent
            .iter()
            .map(AsRef::<[u8]>::as_ref)
            .eq(names.iter().map(AsRef::<[u8]>::as_ref))
        {
            *lent = names.to_vec().leak();
        }
        *lent
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::super::{ClientAuth, ClientTrust, FollowingVerifier, RELOAD_INTERVAL};
    use super::*;

    fn authority(name: &str) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
    }

    fn names(subjects: &[DistinguishedName]) -> Vec<String> {
        use x509_parser::prelude::{FromDer, X509Name};
        subjects
            .iter()
            .map(|name| X509Name::from_der(name.as_ref()).unwrap().1.to_string())
            .collect()
    }

    #[test]
    fn verifier_names_the_reloaded_bundle() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, authority("old")).unwrap();
        let verifier = FollowingVerifier::new(file.path(), ClientAuth::Required).unwrap();
        assert_eq!(names(verifier.hints()), ["CN=old"]);
        std::fs::write(&file, authority("new") + &authority("next")).unwrap();
        file.as_file()
            .set_modified(SystemTime::now() + Duration::from_secs(1))
            .unwrap();
        verifier.followed.state.lock().unwrap().looked -= RELOAD_INTERVAL;
        assert_eq!(names(verifier.hints()), ["CN=new", "CN=next"]);
    }

    #[test]
    fn unverifying_port_names_all_bundles() {
        let files = ["clients", "proxies"].map(|name| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, authority(name)).unwrap();
            file
        });
        let verifier = crate::any_client_of(&[files[0].path(), files[1].path()]).unwrap();
        assert_eq!(names(verifier.root_hint_subjects()), ["CN=clients", "CN=proxies"]);
    }

    #[test]
    fn unchanged_names_are_lent_again_and_too_many_are_omitted() {
        let (hints, one) = (Hints::default(), subjects_of(authority("ca").as_bytes()));
        assert_eq!(hints.lend(&one).len(), 1);
        assert!(std::ptr::eq(hints.lend(&one), hints.lend(&one)));
        assert!(hints.lend(&vec![one[0].clone(); 5_000]).is_empty());
    }
}
