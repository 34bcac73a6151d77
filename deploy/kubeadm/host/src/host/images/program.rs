//! Builds an image archive from an installed program and the host's libraries that it needs.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::json;
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};

use crate::io::{files, process, stream};

const LAYER: &str = "layer.tar";

/// A program and the libraries that it loads.
pub struct Program {
    path: PathBuf,
    libraries: BTreeSet<PathBuf>,
}

impl Program {
    pub fn inspect(path: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            libraries: libraries_in(&process::output(Command::new("ldd").arg(path))?),
        })
    }

    /// A text that changes when one of the files does.
    pub fn stamp(&self) -> anyhow::Result<String> {
        let mut lines = Vec::new();
        for path in self.libraries.iter().chain([&self.path]) {
            let found = path
                .metadata()
                .with_context(|| format!("read {}", path.display()))?;
            lines.push(format!("{} {} {}", path.display(), found.len(), found.mtime()));
        }
        Ok(lines.join("\n"))
    }

    /// Writes a Docker archive of an image that starts the program. `layer` is an empty scratch file.
    pub fn write_image(&self, name: &str, mut layer: File, out: impl Write) -> anyhow::Result<()> {
        let entrypoint = Path::new("/").join(files::name(&self.path));
        self.write_layer(&entrypoint, &layer)?;
        let dirs = BTreeSet::from_iter(self.libraries.iter().filter_map(|path| path.parent()?.to_str()));
        let search_path = format!("LD_LIBRARY_PATH={}", Vec::from_iter(dirs).join(":"));
        let diff_id = format!("sha256:{}", digest(&mut layer)?);
        let config = json!({
            "architecture": crate::host::system::architecture(), "os": "linux",
            "config": {"Entrypoint": [entrypoint], "Env": [search_path]},
            "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        })
        .to_string();
        let config_name = format!("{}.json", hex::encode(Sha256::digest(&config)));
        let catalog = json!([{"Config": config_name, "RepoTags": [name], "Layers": [LAYER]}]).to_string();
        let mut archive = Builder::new(BufWriter::new(out));
        for (path, text) in [("manifest.json", &catalog), (config_name.as_str(), &config)] {
            archive.append_data(
                &mut header(EntryType::Regular, text.len() as u64),
                path,
                text.as_bytes(),
            )?;
        }
        layer.rewind()?;
        archive.append_data(
            &mut header(EntryType::Regular, layer.metadata()?.len()),
            LAYER,
            &layer,
        )?;
        Ok(archive.into_inner()?.flush()?)
    }

    fn write_layer(&self, entrypoint: &Path, out: &File) -> anyhow::Result<()> {
        let mut layer = Builder::new(BufWriter::new(out));
        let dirs = BTreeSet::from_iter(self.libraries.iter().flat_map(|path| path.ancestors().skip(1)));
        for dir in dirs.into_iter().filter(|dir| dir.parent().is_some()) {
            layer.append_data(
                &mut header(EntryType::Directory, 0),
                dir.strip_prefix("/")?,
                io::empty(),
            )?;
        }
        let libraries = self.libraries.iter().map(|path| (path, path.as_path()));
        for (source, target) in libraries.chain([(&self.path, entrypoint)]) {
            let file = File::open(source).with_context(|| format!("open {}", source.display()))?;
            let mut header = header(EntryType::Regular, file.metadata()?.len());
            layer.append_data(&mut header, target.strip_prefix("/")?, file)?;
        }
        Ok(layer.into_inner()?.flush()?)
    }
}

/// The paths in the output of `ldd`, including the loader's.
fn libraries_in(listing: &str) -> BTreeSet<PathBuf> {
    let words = listing.split_whitespace();
    words
        .filter(|word| word.starts_with('/'))
        .map(PathBuf::from)
        .collect()
}

/// Times and owners are fixed, so that the same files give the same image.
fn header(kind: EntryType, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

fn digest(file: &mut File) -> io::Result<String> {
    file.rewind()?;
    stream::sha256(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::images::archive::Archive;
    use crate::io::progress::Progress;

    #[test]
    fn the_image_of_a_program_has_its_loader_and_passes_verification() {
        let program = Program::inspect("/bin/sh".as_ref()).unwrap();
        assert!(
            program
                .libraries
                .iter()
                .any(|path| files::name(path).starts_with("ld"))
        );
        let [layer, mut out] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        program.write_image("keelson.local/sh:1", layer, &out).unwrap();
        out.rewind().unwrap();
        let archive = Archive::verify(out, None, &Progress::default()).unwrap();
        assert_eq!(archive.images, ["keelson.local/sh:1"]);
    }
}
