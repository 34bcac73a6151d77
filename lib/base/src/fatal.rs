//! Why a program ended, as a code and a message in a file, so that no other program has to search its log.

use std::error::Error;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Names the file. It is not a flag, because the components take upstream's flags only.
pub const FILE_VARIABLE: &str = "KEELSON_FATAL_FILE";

const MESSAGE_CHARS_MAX: usize = 4096;
const FILE_BYTES_MAX: u64 = 1 << 16;

/// The kind of a fatal error.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Code {
    /// A flag or a configuration file was refused.
    InvalidSettings,
    /// The kernel denied access.
    PermissionDenied,
    /// A file system is full.
    DiskFull,
    /// Another process has the port.
    AddressInUse,
    /// No interface has the address to listen on.
    AddressMissing,
    /// A store member's data is lost, damaged, outdated or another cluster's.
    StoreDataUnusable,
    /// Anything else, including the codes of later releases.
    #[serde(other)]
    Other,
}

/// The content of the file. As an error, it gives its code to the errors that wrap it.
#[derive(Debug, Deserialize, Serialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Cause {
    /// For programs.
    pub code: Code,
    /// For people.
    pub message: String,
}

impl Cause {
    /// Shortens a very long message.
    pub fn new(code: Code, message: &str) -> Self {
        Self {
            code,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    /// Takes the code from the outermost error that has one.
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        let code = std::iter::successors(Some(error), |&error| error.source()).find_map(code_of);
        Self::new(code.unwrap_or(Code::Other), &crate::error::chain(error))
    }

    /// Reads a file, which a less trusted user may have written.
    pub fn read(path: &Path) -> Option<Self> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = std::fs::File::options()
            .read(true)
            .custom_flags(flags)
            .open(path)
            .ok()?;
        serde_json::from_reader(io::BufReader::new(file.take(FILE_BYTES_MAX))).ok()
    }

    /// Writes the file, if [`FILE_VARIABLE`] is set.
    pub fn report(&self) {
        if let Some(Err(error)) = file().map(|path| self.write(&path)) {
            tracing::warn!(%error, "cannot write the file of {FILE_VARIABLE}");
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        crate::durable::replace(path, serde_json::to_vec(self)?, 0o666)
    }
}

/// Returns the parsed flags, or reports why they were refused and exits.
pub fn require_flags<T>(parsed: Result<T, clap::Error>) -> T {
    parsed.unwrap_or_else(|error| {
        if error.use_stderr() {
            let text = error.to_string();
            let summary = text.split("\n\n").next().unwrap_or_default();
            Cause::new(
                Code::InvalidSettings,
                summary.trim_start_matches("error: ").trim(),
            )
            .report();
        }
        error.exit()
    })
}

/// Reports panics too, since any of them may end the process.
pub(crate) fn report_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        Cause::new(Code::Other, &panic.to_string()).report();
    }));
}

/// Forgets why an earlier process ended.
pub(crate) fn clear() {
    _ = file().map(std::fs::remove_file);
}

fn file() -> Option<PathBuf> {
    std::env::var_os(FILE_VARIABLE).map(PathBuf::from)
}

fn code_of(error: &(dyn Error + 'static)) -> Option<Code> {
    if let Some(cause) = error.downcast_ref::<Cause>() {
        return Some(cause.code);
    }
    match error.downcast_ref::<io::Error>()?.kind() {
        ErrorKind::PermissionDenied => Some(Code::PermissionDenied),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Code::DiskFull),
        ErrorKind::AddrInUse => Some(Code::AddressInUse),
        ErrorKind::AddrNotAvailable => Some(Code::AddressMissing),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_comes_from_the_type_of_a_cause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unit/cause.json");
        for (error, code) in [
            (anyhow::anyhow!("No space left on device"), Code::Other),
            (io::Error::from_raw_os_error(libc::ENOSPC).into(), Code::DiskFull),
            (
                Cause::new(Code::StoreDataUnusable, &"\0".repeat(1 << 20)).into(),
                Code::StoreDataUnusable,
            ),
        ] {
            Cause::of(error.context("start").as_ref()).write(&path).unwrap();
            let read = Cause::read(&path).unwrap();
            assert_eq!((read.code, &read.message[..7]), (code, "start: "));
        }
    }

    #[test]
    fn reads_unknown_codes_but_no_links() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link] = ["cause", "link"].map(|name| dir.path().join(name));
        std::fs::write(&path, r#"{"code": "Later", "message": "a", "more": 1}"#).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert_eq!(Cause::read(&path).unwrap().code, Code::Other);
        assert!(Cause::read(&link).is_none());
    }
}
