//! Finds the store's address and certificates on a control node, so that the subcommands need no flags there.

use std::path::{Path, PathBuf};

/// Where kubeadm's member listens.
pub(super) const URL: &str = "https://127.0.0.1:2379";
const UNIT: &str = "/etc/systemd/system/kube-store.service";
/// The certificate directories of a standard node and of the local cluster.
const PKI_DIRS: [&str; 2] = ["/etc/kubernetes/pki", "/var/lib/keelson/local/pki"];
const FILES: [&str; 3] = [
    "etcd/ca.crt",
    "apiserver-etcd-client.crt",
    "apiserver-etcd-client.key",
];

/// The CA, client certificate and key; `None` if this is not a control node with a store member.
pub(super) fn tls_files() -> Option<[PathBuf; 3]> {
    let unit = std::fs::read_to_string(UNIT).unwrap_or_default();
    let mut dirs = pki_dir_of(&unit).into_iter().chain(PKI_DIRS.map(Path::new));
    let dir = dirs.find(|dir| dir.join(FILES[0]).exists())?;
    Some(FILES.map(|name| dir.join(name)))
}

/// The directory that a unit names, which differs from the standard one after `kubeadm init --cert-dir`.
fn pki_dir_of(unit: &str) -> Option<&Path> {
    let mut words = unit.split_whitespace();
    words
        .find_map(|word| word.strip_prefix("--trusted-ca-file=")?.strip_suffix(FILES[0]))
        .map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_certificate_directory_from_the_published_unit() {
        let unit =
            include_str!("../../../deploy/systemd/kube-store.service").replace(PKI_DIRS[0], "/srv/pki");
        assert_eq!(pki_dir_of(&unit), Some(Path::new("/srv/pki")));
    }
}
