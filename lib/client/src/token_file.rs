//! A bearer token in a file that another program renews. Surrounding white space is not part of the token.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use http::HeaderValue;
use parking_lot::Mutex;

use crate::{ConnectError, limits};

pub(crate) struct TokenFile {
    path: PathBuf,
    /// The last valid header, and when the file was last read.
    cached: Mutex<(HeaderValue, Instant)>,
}

impl TokenFile {
    pub(crate) fn open(path: PathBuf) -> Result<Self, ConnectError> {
        match read(&path) {
            Ok(header) => Ok(Self {
                path,
                cached: Mutex::new((header, Instant::now())),
            }),
            Err(source) => Err(ConnectError::TokenFile { path, source }),
        }
    }

    /// The Authorization header. The last token stays in use while the file is missing or empty.
    pub(crate) fn header(&self, now: Instant) -> HeaderValue {
        let (header, read_at) = &mut *self.cached.lock();
        if now.duration_since(*read_at) >= limits::CERTIFICATE_CHECK_PERIOD {
            *read_at = now;
            match read(&self.path) {
                Ok(new) => *header = new,
                Err(error) => {
                    tracing::warn!(%error, path = %self.path.display(), "cannot reload the token file")
                }
            }
        }
        header.clone()
    }
}

fn read(path: &Path) -> io::Result<HeaderValue> {
    let text = std::fs::read_to_string(path)?;
    if text.trim().is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    let mut header = HeaderValue::try_from(format!("Bearer {}", text.trim())).map_err(io::Error::other)?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_reloads_and_keeps_the_last_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, " one\r\n").unwrap();
        let token = TokenFile::open(file.path().to_owned()).unwrap();
        let after = |periods| token.header(Instant::now() + limits::CERTIFICATE_CHECK_PERIOD * periods);
        assert_eq!(after(0), "Bearer one");
        std::fs::write(&file, "two\n").unwrap();
        assert_eq!(after(1), "Bearer two");
        std::fs::write(&file, "").unwrap();
        assert_eq!(after(2), "Bearer two");
    }
}
