//! Encrypted backups: the tar file, compressed with gzip and encrypted with age.

use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;

use anyhow::Context;

use super::Manifest;
use crate::host::scratch::Scratch;
use crate::io::age::{self, Identity, Recipient};
use crate::io::{files, text};
use crate::model::settings::Settings;

/// What follows the name of the plain file.
pub(crate) const SUFFIX: &str = ".gz.age";
const IDENTITY_BYTES_MAX: u64 = 64 << 10;

pub(super) fn encrypt(plain: &Path, recipients: &[Recipient], output: impl Write) -> anyhow::Result<()> {
    let compressed = flate2::read::GzEncoder::new(File::open(plain)?, flate2::Compression::fast());
    age::encrypt(recipients, compressed, output).context("encrypt the backup")
}

/// Writes an encrypted backup to `path`. The plain one exists only beside the store's default directory.
pub(crate) fn take(settings: &Settings, recipients: &[Recipient], path: &Path) -> anyhow::Result<()> {
    let scratch = Scratch::beside(&settings.layout.store())?;
    let plain = scratch.path().join("backup.tar");
    super::take(settings, &plain)?;
    // A key that is discarded afterwards lets this node verify the file.
    let verifier = Identity::generate();
    files::replace_private(None, path, |file| {
        encrypt(
            &plain,
            &[recipients, &[verifier.recipient()]].concat(),
            &mut *file,
        )?;
        file.rewind()?;
        age::decrypt(&[verifier], file, std::io::sink()).context("verify the backup")
    })
}

pub(crate) fn read_identities(path: &Path) -> anyhow::Result<Vec<Identity>> {
    let text = text::decode(&files::read_at_most(path, IDENTITY_BYTES_MAX)?).unwrap_or_default();
    Identity::parse_file(&text).with_context(|| path.display().to_string())
}

/// Decrypts a backup, extracts it into `dir` and verifies it.
pub(crate) fn unpack(path: &Path, identities: &[Identity], dir: &Path) -> anyhow::Result<Manifest> {
    let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
    let mut plain = tempfile::NamedTempFile::new_in(dir)?;
    age::decrypt(identities, file, &mut plain)
        .with_context(|| format!("cannot decrypt {}", files::name(path)))?;
    super::unpack(plain.path(), dir)
}
