//! A small private disk: an ext4 image on a loop device, unmounted on drop.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use keelson_store_disk::{Disk, RealDisk};

use crate::programs::run;

/// What is written at once to fill it.
const PIECE_BYTES: usize = 1 << 20;

/// How a file system is shut down: at once, without writing its journal.
const WITHOUT_JOURNAL: u32 = 2;

nix::ioctl_read!(
    /// EXT4_IOC_SHUTDOWN, which reads how.
    shut_down,
    b'X',
    125,
    u32
);

/// A mounted image.
pub struct SmallDisk {
    image: PathBuf,
    mount: PathBuf,
}

impl SmallDisk {
    /// Makes and mounts a disk of so many MiB below `dir`.
    pub fn mount(dir: &Path, mib: u64) -> anyhow::Result<Self> {
        let (image, mount) = (dir.join("disk.img"), dir.join("disk"));
        let file = std::fs::File::create(&image).context("make an image")?;
        file.set_len(mib << 20).context("size the image")?;
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        std::fs::create_dir_all(&mount).context("make a mount point")?;
        let disk = Self { image, mount };
        disk.plug()?;
        Ok(disk)
    }

    fn plug(&self) -> anyhow::Result<()> {
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).arg(&self.image).arg(&self.mount)).map(drop)
    }

    /// The power goes: what has not reached the image is lost, and nothing reaches it any more.
    #[expect(unsafe_code, reason = "a system call that has no safe form")]
    pub fn cut_power(&self) -> anyhow::Result<()> {
        let mount = File::open(&self.mount).context("open the mount point")?;
        let mut how = WITHOUT_JOURNAL;
        // SAFETY: the file is open and the number lives while the call lasts.
        unsafe { shut_down(mount.as_raw_fd(), &mut how) }.context("shut the file system down")?;
        Ok(())
    }

    /// The power is back. Whoever had files open must have ended.
    pub fn restore_power(&self) -> anyhow::Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        self.plug()
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Fills it with a file until about `spare` bytes are left; with 0 until nothing can be written any more.
    pub fn fill(&self, spare: u64) -> anyhow::Result<()> {
        let mut ballast = File::create(self.mount.join("ballast")).context("make the ballast")?;
        let mut piece = vec![0; PIECE_BYTES];
        while RealDisk.free_bytes(&self.mount)? > spare || spare == 0 {
            match ballast.write_all(&piece).and_then(|()| ballast.sync_data()) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull && piece.len() > 1 => {
                    piece.truncate(piece.len() / 2);
                }
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("write the ballast"),
            }
        }
        Ok(())
    }

    /// Holds up whoever writes, for so long.
    pub fn stall(&self, time: Duration) -> anyhow::Result<()> {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount))?;
        std::thread::sleep(time);
        run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount)).map(drop)
    }

    /// Takes the file away again.
    pub fn relieve(&self) -> anyhow::Result<()> {
        std::fs::remove_file(self.mount.join("ballast")).context("remove the ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a server that is being killed may still hold a file.
        let _ = Command::new("umount").arg("-l").arg(&self.mount).status();
    }
}
