//! Formats a blank block device, or checks the file system on it, and mounts it.

use crate::system::program;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Formatting, checking or replaying the journal of a large disk is slow.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// This much must be readable, because blkid reports an unreadable device as blank.
const PROBE_BYTES: usize = 128 << 10;
const BLKID_NOTHING_FOUND: i32 = 2;
const FSCK_UNCORRECTED: i32 = 4;

/// Why a device cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid fsType {0:?}")]
    InvalidType(String),
    #[error("cannot mount an unformatted disk read-only")]
    Unformatted,
    #[error("the disk has a partition table instead of a file system")]
    Partitioned,
    #[error("cannot read the disk: {0}")]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Program(#[from] program::Error),
}

/// How a device is mounted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filesystem {
    /// `fsType`. If unset, any existing file system is used and a blank device gets ext4.
    pub kind: Option<String>,
    pub options: Vec<String>,
    pub read_only: bool,
}

impl Filesystem {
    /// Mounts `device` on `dir`. A device with any known signature is never formatted.
    pub async fn mount(&self, device: &str, dir: &Path) -> Result<(), Error> {
        let kind = self.prepare(device).await?;
        let mut options = self.options.clone();
        options.push(if self.read_only { "ro" } else { "defaults" }.into());
        let (options, dir) = (options.join(","), dir.to_string_lossy());
        program::run("mount", &["-t", &kind, "-o", &options, device, &dir], TIMEOUT).await?;
        Ok(())
    }

    /// Makes the mount at `dir` writable if this user needs that and an earlier one did not.
    pub async fn remount(&self, dir: &Path) -> Result<(), Error> {
        if !self.is_read_only() {
            program::run("mount", &["-o", "remount,rw", &dir.to_string_lossy()], TIMEOUT).await?;
        }
        Ok(())
    }

    fn is_read_only(&self) -> bool {
        let mut options = self.options.iter().flat_map(|list| list.split(','));
        self.read_only || options.any(|option| option == "ro")
    }

    /// Returns the type to mount.
    async fn prepare(&self, device: &str) -> Result<String, Error> {
        let found = probe(device).await?;
        let kind = self.kind.as_deref().or(found.as_deref()).unwrap_or("ext4");
        if !kind.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(Error::InvalidType(kind.into()));
        }
        match (&found, self.is_read_only()) {
            (None, true) => return Err(Error::Unformatted),
            (None, false) => {
                tracing::info!(device, kind, "formatting a blank disk");
                let args: &[&str] = if kind.starts_with("ext") {
                    &["-F", "-m0", device]
                } else {
                    &[device]
                };
                program::run(&format!("mkfs.{kind}"), args, TIMEOUT).await?;
            }
            (Some(_), false) => match program::run("fsck", &["-a", device], TIMEOUT).await {
                Err(program::Error::Failed { code, .. }) if code & FSCK_UNCORRECTED == 0 => {}
                checked => drop(checked?),
            },
            (Some(_), true) => {}
        }
        Ok(kind.into())
    }
}

/// Grows the file system that is mounted on `dir` to the size of its device.
pub(super) async fn grow(device: &str, dir: &Path) -> Result<(), Error> {
    let (kind, dir) = (probe(device).await?.unwrap_or_default(), dir.to_string_lossy());
    let dir: &str = &dir;
    let (name, args) = match kind.as_str() {
        "ext3" | "ext4" => ("resize2fs", vec![device]),
        "xfs" => ("xfs_growfs", vec!["-d", dir]),
        "btrfs" => ("btrfs", vec!["filesystem", "resize", "max", dir]),
        _ => return Err(Error::InvalidType(kind.clone())),
    };
    program::run(name, &args, TIMEOUT).await?;
    Ok(())
}

/// The type of the device's content; `None` if it is blank.
pub(super) async fn probe(device: &str) -> Result<Option<String>, Error> {
    tokio::fs::File::open(device)
        .await?
        .read_exact(&mut vec![0; PROBE_BYTES])
        .await?;
    match program::run("blkid", &["-p", "-o", "export", device], TIMEOUT).await {
        Err(program::Error::Failed {
            code: BLKID_NOTHING_FOUND,
            output,
            ..
        }) if output.is_empty() => Ok(None),
        found => {
            let kind = found?
                .lines()
                .find_map(|line| line.strip_prefix("TYPE="))
                .map(str::to_owned);
            kind.map(Some).ok_or(Error::Partitioned)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;
    use tempfile::NamedTempFile;

    fn disk(bytes: u64) -> NamedTempFile {
        let disk = NamedTempFile::new().unwrap();
        disk.as_file().set_len(bytes).unwrap();
        disk
    }

    async fn prepare(disk: &NamedTempFile, kind: Option<&str>, read_only: bool) -> Result<String, Error> {
        let filesystem = Filesystem {
            kind: kind.map(str::to_owned),
            options: Vec::new(),
            read_only,
        };
        filesystem.prepare(disk.path().to_str().unwrap()).await
    }

    #[tokio::test]
    async fn formats_a_blank_writable_disk_once() {
        let disk = disk(4 << 20);
        assert!(matches!(
            prepare(&disk, None, true).await,
            Err(Error::Unformatted)
        ));
        assert!(matches!(
            prepare(&disk, Some("d/../x"), false).await,
            Err(Error::InvalidType(_))
        ));
        prepare(&disk, Some("ext2"), false).await.unwrap();
        prepare(&disk, Some("ext4"), false).await.unwrap();
        assert_eq!(prepare(&disk, None, false).await.unwrap(), "ext2");
    }

    #[tokio::test]
    async fn never_formats_a_partitioned_or_unreadable_disk() {
        let partitioned = disk(4 << 20);
        let entry = [0, 0, 0, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0];
        partitioned.as_file().write_all_at(&entry, 446).unwrap();
        partitioned.as_file().write_all_at(&[0x55, 0xaa], 510).unwrap();
        assert!(matches!(
            prepare(&partitioned, None, false).await,
            Err(Error::Partitioned)
        ));
        assert!(matches!(
            prepare(&disk(0), None, false).await,
            Err(Error::Unreadable(_))
        ));
    }

    #[tokio::test]
    async fn never_formats_a_disk_with_the_ro_option() {
        let disk = disk(4 << 20);
        let filesystem = Filesystem {
            options: vec!["noatime,ro".into()],
            ..Filesystem::default()
        };
        let prepared = filesystem.prepare(disk.path().to_str().unwrap()).await;
        assert!(matches!(prepared, Err(Error::Unformatted)));
    }
}
