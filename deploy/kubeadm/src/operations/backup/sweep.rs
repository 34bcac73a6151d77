//! Backups of snapshots of many sizes and entropies, read by the system's tar and gzip and by kubeadm.

use std::path::Path;
use std::process::Command;

use super::{FORMAT, Manifest, SNAPSHOT, encrypted, pack, unpack};
use crate::io::age::{self, Identity};
use crate::model::servers::Servers;

fn snapshot_by_tar(flags: &str, archive: &Path) -> Vec<u8> {
    let output = Command::new("tar")
        .arg(flags)
        .arg(archive)
        .arg(SNAPSHOT)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// The boundaries are tar's block, and the chunk of age and of a stored deflate block.
#[test]
fn archives_carry_any_size_and_entropy() {
    let manifest = Manifest {
        format: FORMAT,
        settings: crate::testing::sample(),
        servers: Servers::default(),
        keys: [("ca.key".to_owned(), "PRIVATE".to_owned())].into(),
        files: None,
        registries_digest: None,
    };
    let identities = [Identity::generate()];
    let recipients = [identities[0].recipient()];
    for snapshot in keelson_testkit::sweep::bytes(&[512, 65_536], 1) {
        let (directory, size) = (tempfile::tempdir().unwrap(), snapshot.len());
        let file = |name: &str| directory.path().join(name);
        let (plain, compressed, sealed) = (file("b.tar"), file("b.tar.gz"), file("b.tar.gz.age"));
        std::fs::write(file(SNAPSHOT), &snapshot).unwrap();
        pack(&manifest, directory.path(), &plain).unwrap();
        assert!(snapshot_by_tar("-xOf", &plain) == snapshot, "{size} bytes");

        let (mut ciphertext, mut decrypted) = (Vec::new(), Vec::new());
        encrypted::encrypt(&plain, &recipients, &mut ciphertext).unwrap();
        age::decrypt(&identities, ciphertext.as_slice(), &mut decrypted).unwrap();
        std::fs::write(&compressed, decrypted).unwrap();
        std::fs::write(&sealed, ciphertext).unwrap();
        assert!(snapshot_by_tar("-xzOf", &compressed) == snapshot, "{size} bytes");

        for is_encrypted in [false, true] {
            let target = tempfile::tempdir().unwrap();
            let restored = match is_encrypted {
                true => encrypted::unpack(&sealed, &identities, target.path()),
                false => unpack(&plain, target.path()),
            };
            assert_eq!(restored.unwrap().keys, manifest.keys);
            assert!(
                std::fs::read(target.path().join(SNAPSHOT)).unwrap() == snapshot,
                "{size} bytes"
            );
        }
    }
}
