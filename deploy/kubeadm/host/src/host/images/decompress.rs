//! Decompresses an archive according to its first bytes. The host's programs handle the rare formats.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::Context;

use crate::io::progress::Progress;

/// Reads a file from its current position.
pub(super) fn open<'a>(file: &'a File, progress: &Progress) -> anyhow::Result<Box<dyn Read + 'a>> {
    let mut magic = [0; 6];
    file.read_at(&mut magic, 0)?;
    let input = progress.counting(file);
    Ok(match magic {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(input)),
        // pzstd starts with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => Box::new(zstd::Decoder::new(input)?),
        [0xfd, b'7', b'z', b'X', b'Z', 0] => Box::new(Filter::start("xz", file)?),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Box::new(Filter::start("bzip2", file)?),
        _ => Box::new(input),
    })
}

/// The output of a decompressing program.
struct Filter {
    child: Child,
    output: ChildStdout,
}

impl Filter {
    fn start(program: &str, file: &File) -> anyhow::Result<Self> {
        let mut child = Command::new(program)
            .arg("-dc")
            .stdin(file.try_clone()?)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| {
                format!("the archive needs the program {program}: install it, or use gzip or zstd")
            })?;
        let output = child.stdout.take().context("no output pipe")?;
        Ok(Self { child, output })
    }
}

impl Read for Filter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.output.read(buffer)? {
            0 if !buffer.is_empty() && !self.child.wait()?.success() => Err(ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        }
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}
