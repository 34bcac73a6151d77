//! Unpacks, checks and installs a release's Debian package, RPM or tarball.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::release;
use crate::io::{files, process, text};
use crate::model::orders::{Format, Platform};

pub const BYTES_MAX: u64 = 4 << 30;
const DPKG_RECORD: &str = "/var/lib/dpkg/info/keelson.list";
/// Only the RPM has this file.
const RPM_SUMS: &str = "/usr/lib/keelson/rpm.sha256";
const START_LIMIT: Duration = Duration::from_secs(60);

/// A package whose checksums match.
pub struct Unpacked {
    file: PathBuf,
    root: PathBuf,
    pub platform: Platform,
}

impl Unpacked {
    /// Unpacks a package below `dir`.
    pub fn new(file: &Path, dir: &Path) -> anyhow::Result<Self> {
        Self::extract(file, dir.join("root"))
            .context("the package is damaged, is not a Keelson release, or does not fit on the disk")
    }

    fn extract(file: &Path, root: PathBuf) -> anyhow::Result<Self> {
        let (format, checker, sums) = if first_bytes(file)? == *b"!<arch>\n" {
            process::output(Command::new("dpkg-deb").arg("--raw-extract").args([file, &root]))?;
            (Format::Deb, "md5sum", "DEBIAN/md5sums")
        } else if first_bytes(file)? == *b"\xed\xab\xee\xdb" {
            files::create_dirs(&root)?;
            let unpack = "rpm2archive - | tar --extract --gzip --no-same-owner";
            process::output(
                Command::new("sh")
                    .args(["-c", unpack])
                    .stdin(File::open(file)?)
                    .current_dir(&root),
            )?;
            (Format::Rpm, "sha256sum", RPM_SUMS.trim_start_matches('/'))
        } else {
            files::create_dirs(&root)?;
            let options = ["--extract", "--no-same-owner", "--strip-components=1", "--file"];
            process::output(Command::new("tar").args(options).arg(file).current_dir(&root))?;
            (Format::Tarball, "sha256sum", "SHA256SUMS")
        };
        process::output(
            Command::new(checker)
                .args(["--quiet", "--check", sums])
                .current_dir(&root),
        )?;
        let programs = programs_in(&root);
        for name in release::PROGRAMS {
            ensure!(programs.join(name).is_file(), "it has no {name}");
        }
        let platform = Platform {
            machine: machine(&programs.join("kubeadm"))?,
            format,
        };
        Ok(Self {
            file: file.to_owned(),
            root,
            platform,
        })
    }

    pub fn programs(&self) -> PathBuf {
        programs_in(&self.root)
    }

    /// Runs the package's kubeadm, which must fit this machine.
    pub fn version(&self) -> anyhow::Result<String> {
        let mut command = process::limited(&self.programs().join("kubeadm"), START_LIMIT);
        let version = process::output(command.args(["version", "-o", "short"]));
        Ok(text::word(
            version.context("the package's kubeadm does not run")?.trim(),
        ))
    }

    /// Replaces the programs and documentation below /usr. Running units do not use them.
    pub fn install(&self) -> anyhow::Result<()> {
        match self.platform.format {
            Format::Deb => process::output(Command::new("dpkg").arg("--install").arg(&self.file)),
            // Another build may have the same version, and a rollback an older one.
            Format::Rpm => {
                process::output(Command::new("rpm").args(["--upgrade", "--force"]).arg(&self.file))
            }
            Format::Tarball => process::output(&mut Command::new(self.root.join("install.sh"))),
        }
        .map(drop)
    }
}

pub fn own_platform() -> anyhow::Result<Platform> {
    let format = if Path::new(DPKG_RECORD).exists() {
        Format::Deb
    } else if Path::new(RPM_SUMS).exists() {
        Format::Rpm
    } else {
        Format::Tarball
    };
    Ok(Platform {
        machine: machine(Path::new("/proc/self/exe"))?,
        format,
    })
}

fn programs_in(root: &Path) -> PathBuf {
    root.join(release::PACKAGE_DIR.trim_start_matches('/'))
}

fn machine(program: &Path) -> anyhow::Result<u16> {
    let header: [u8; 20] = first_bytes(program)?;
    ensure!(
        header.starts_with(b"\x7fELF"),
        "{} is not a program",
        files::name(program)
    );
    Ok(u16::from_le_bytes([header[18], header[19]]))
}

fn first_bytes<const N: usize>(path: &Path) -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    File::open(path)?.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a tarball of tiny programs. The script runs before or after `sums` and `pack`, which it must call.
    fn check(script: &str) -> anyhow::Result<String> {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "b=usr/lib/keelson/bin; mkdir -p r/$b; cd r; for p in {}; do cp /bin/echo $b/$p; done
             sums() {{ sha256sum $b/* > SHA256SUMS; }}; pack() {{ tar -C .. -czf ../package r; }}; {script}",
            release::PROGRAMS.join(" ")
        );
        process::output(Command::new("sh").args(["-ec", &script]).current_dir(&dir)).unwrap();
        Unpacked::new(&dir.path().join("package"), dir.path())?.version()
    }

    #[test]
    fn refuses_damaged_incomplete_and_crashing_packages() {
        assert!(check("sums; pack").unwrap().starts_with("version"));
        for (script, expected) in [
            ("sums; echo >> $b/kubelet; pack", "sha256sum failed"),
            ("sums; pack; truncate -s 1000 ../package", "tar failed"),
            ("rm $b/kubelet; sums; pack", "it has no kubelet"),
            ("cp /bin/false $b/kubeadm; sums; pack", "does not run"),
        ] {
            let error = format!("{:#}", check(script).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
