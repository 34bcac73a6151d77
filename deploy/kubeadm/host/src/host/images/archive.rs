//! Verifies Docker and OCI image archives, and writes them as a plain tar stream in which every image has its full name.
//!
//! Nothing is extracted. A runtime gets an archive only after all of it has been read once.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, Write};
use std::path::Component;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Value, json};
use tar::EntryType;

use super::decompress;
use crate::io::progress::Progress;
use crate::model::images::{ARCHIVE_BYTES_MAX, full_name};

const DOCKER_CATALOG: &str = "manifest.json";
const OCI_CATALOG: &str = "index.json";
const CONTAINERD_NAME: &str = "io.containerd.image.name";
const OCI_NAME: &str = "org.opencontainers.image.ref.name";
const ENTRIES_MAX: usize = 65_536;
const PATH_BYTES_MAX: usize = 512;
const CATALOG_BYTES_MAX: u64 = 4 << 20;
/// The most that may lie between two files' contents. The tar reader holds extended headers in memory.
const HEADER_BYTES_MAX: u64 = 64 << 10;
const BLOCK_BYTES: u64 = 512;
const TRUNCATED: &str = "the archive is truncated: copy or save it again";
const NO_IMAGE: &str = "this is not an image archive: create one with 'docker save', 'podman save' or \
                        'skopeo copy', not with 'docker export'";

/// A verified archive.
pub struct Archive {
    file: File,
    /// The full names of its images.
    pub images: Vec<String>,
    /// The size without compression.
    pub plain_bytes: u64,
    /// The rewritten lists of images, by file name.
    catalogs: BTreeMap<String, Value>,
}

/// What one reading of an archive has found.
#[derive(Default)]
struct Contents {
    paths: BTreeSet<String>,
    catalogs: BTreeMap<String, Value>,
}

impl Archive {
    /// Reads a whole archive. `name` replaces the name of its only image.
    pub fn verify(file: File, name: Option<&str>, progress: &Progress) -> anyhow::Result<Self> {
        let mut contents = Contents::default();
        progress.begin("Verifying", Some(file.metadata()?.len()));
        let plain_bytes = visit(&file, progress, |path, header, data| {
            contents.add(path, header, data)
        })?;
        let Contents { paths, mut catalogs } = contents;
        if !paths.contains("oci-layout") {
            catalogs.remove(OCI_CATALOG);
        }
        let name = name.map(full_name).transpose()?;
        let mut images = None;
        // Of two catalogs, containerd reads the OCI one.
        if let Some(catalog) = catalogs.get_mut(DOCKER_CATALOG) {
            images = Some(name_docker_images(catalog, &paths, name.as_deref())?);
        }
        if let Some(catalog) = catalogs.get_mut(OCI_CATALOG) {
            images = Some(name_oci_images(catalog, &paths, name.as_deref())?);
        }
        let images = Vec::from_iter(images.context(NO_IMAGE)?);
        ensure!(
            !images.is_empty(),
            "the image in the archive has no name: import it with --name, or save it by name instead of by ID"
        );
        Ok(Self {
            file,
            images,
            plain_bytes,
            catalogs,
        })
    }

    /// Writes the archive without compression and with the full names.
    pub(crate) fn write_to(&self, out: impl Write, progress: &Progress) -> anyhow::Result<()> {
        let mut builder = tar::Builder::new(io::BufWriter::with_capacity(1 << 16, out));
        visit(&self.file, progress, |path, item, data| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_entry_type(item.kind);
            if let Some(target) = &item.link {
                header.set_size(0);
                return Ok(builder.append_link(&mut header, path, target)?);
            }
            let catalog = self.catalogs.get(path).map(Value::to_string);
            header.set_size(catalog.as_ref().map_or(item.bytes, |text| text.len() as u64));
            Ok(match catalog {
                Some(text) => builder.append_data(&mut header, path, text.as_bytes()),
                None => builder.append_data(&mut header, path, data),
            }?)
        })?;
        Ok(builder.into_inner()?.flush()?)
    }

    /// The file as it was given.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl Contents {
    fn add(&mut self, path: &str, item: &Item, data: &mut dyn Read) -> anyhow::Result<()> {
        ensure!(
            self.paths.len() < ENTRIES_MAX,
            "the archive has more than {ENTRIES_MAX} files"
        );
        self.paths.insert(path.to_owned());
        if item.link.is_some() {
            return Ok(());
        }
        if [DOCKER_CATALOG, OCI_CATALOG].contains(&path) {
            ensure!(
                item.bytes <= CATALOG_BYTES_MAX,
                "{path} is larger than {CATALOG_BYTES_MAX} bytes"
            );
            let mut text = Vec::new();
            data.read_to_end(&mut text)?;
            let catalog = serde_json::from_slice(&text).with_context(|| format!("{path} is damaged"))?;
            self.catalogs.insert(path.to_owned(), catalog);
        } else if let Some(digest) = path.strip_prefix("blobs/sha256/") {
            ensure!(
                crate::io::stream::sha256(data)? == digest,
                "the archive is damaged: {path} does not have that digest"
            );
        }
        Ok(())
    }
}

/// A file or link in an archive.
struct Item {
    kind: EntryType,
    bytes: u64,
    link: Option<std::path::PathBuf>,
}

/// The position in the decompressed stream, and how far it may be read.
#[derive(Default)]
struct Meter {
    position: Cell<u64>,
    limit: Cell<u64>,
    ended: Cell<bool>,
}

struct Metered<'a, R>(R, &'a Meter);

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(inner, meter) = self;
        if meter.position.get() > meter.limit.get() {
            return Err(io::Error::other("the archive or one of its headers is too large"));
        }
        let count = inner
            .read(buffer)
            .inspect_err(|error| meter.ended.set(error.kind() == ErrorKind::UnexpectedEof))?;
        meter.ended.set(count == 0 && !buffer.is_empty());
        meter.position.set(meter.position.get() + count as u64);
        Ok(count)
    }
}

/// Passes every file and link to `each`, and returns the size without compression.
fn visit(
    mut file: &File,
    progress: &Progress,
    mut each: impl FnMut(&str, &Item, &mut dyn Read) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    ensure!(file.metadata()?.len() > 0, "the archive is empty");
    file.rewind()?;
    let meter = Meter::default();
    let plain = BufReader::with_capacity(1 << 16, decompress::open(file, progress)?);
    let mut archive = tar::Archive::new(Metered(plain, &meter));
    let mut count = 0;
    let mut walk = || {
        meter.limit.set(HEADER_BYTES_MAX);
        for entry in archive.entries()? {
            let mut entry = entry.context("the archive is damaged")?;
            count += 1;
            meter.limit.set(ARCHIVE_BYTES_MAX);
            if let Some((path, item)) = describe(&entry)? {
                each(&path, &item, &mut entry)?;
            }
            io::copy(&mut entry, &mut io::sink())?;
            meter.limit.set(meter.position.get() + HEADER_BYTES_MAX);
        }
        // The tar reader also stops at the end of the input, where a complete archive has a block of zeros.
        ensure!(!meter.ended.get(), TRUNCATED);
        Ok(())
    };
    match walk() {
        Err(_) if count == 0 && meter.position.get() == BLOCK_BYTES && !meter.ended.get() => bail!(NO_IMAGE),
        Err(_) if meter.ended.get() => bail!(TRUNCATED),
        outcome => outcome?,
    }
    // A decompressor verifies its checksum at the end.
    meter.limit.set(ARCHIVE_BYTES_MAX);
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(|error| match meter.ended.get() {
        true => anyhow!(TRUNCATED),
        false => anyhow!("the archive is damaged: {error}"),
    })?;
    Ok(meter.position.get())
}

/// The path and kind of an entry; `None` for a directory or a global header.
fn describe(entry: &tar::Entry<'_, impl Read>) -> anyhow::Result<Option<(String, Item)>> {
    let (path, kind) = (entry.path()?, entry.header().entry_type());
    ensure!(
        path.as_os_str().len() <= PATH_BYTES_MAX,
        "the archive has a path of more than {PATH_BYTES_MAX} bytes"
    );
    let mut parts = Vec::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(part) => parts.push(part.to_string_lossy()),
            _ => bail!("the archive has a path that leads out of it: {path:?}"),
        }
    }
    let link = match kind {
        EntryType::Directory | EntryType::XGlobalHeader => return Ok(None),
        EntryType::Regular => None,
        EntryType::Symlink | EntryType::Link => Some(entry.link_name()?.context(NO_IMAGE)?.into_owned()),
        _ => bail!(NO_IMAGE),
    };
    let bytes = entry.size();
    Ok(Some((parts.join("/"), Item { kind, bytes, link })))
}

fn require(paths: &BTreeSet<String>, path: &str) -> anyhow::Result<()> {
    ensure!(
        paths.contains(path.trim_start_matches("./")),
        "the archive is incomplete: it lacks {path:?}"
    );
    Ok(())
}

fn require_one_image(count: usize) -> anyhow::Result<()> {
    ensure!(
        count == 1,
        "--name needs an archive with one image, but this one has {count}"
    );
    Ok(())
}

/// Writes the full names into a `manifest.json`, and returns them.
fn name_docker_images(
    catalog: &mut Value,
    paths: &BTreeSet<String>,
    name: Option<&str>,
) -> anyhow::Result<BTreeSet<String>> {
    let images = catalog.as_array_mut().context(NO_IMAGE)?;
    name.map_or(Ok(()), |_| require_one_image(images.len()))?;
    let texts = |list: &Value| {
        Vec::from_iter(
            list.as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .map(str::to_owned),
        )
    };
    let mut all = BTreeSet::new();
    for image in images {
        require(paths, image["Config"].as_str().context(NO_IMAGE)?)?;
        texts(&image["Layers"])
            .iter()
            .try_for_each(|layer| require(paths, layer))?;
        let tags = name.map_or_else(|| texts(&image["RepoTags"]), |name| vec![name.to_owned()]);
        let tags: Vec<String> = tags.iter().map(|tag| full_name(tag)).collect::<Result<_, _>>()?;
        image["RepoTags"] = json!(tags);
        all.extend(tags);
    }
    Ok(all)
}

/// Writes the full names into an `index.json`, and returns them.
fn name_oci_images(
    catalog: &mut Value,
    paths: &BTreeSet<String>,
    name: Option<&str>,
) -> anyhow::Result<BTreeSet<String>> {
    let images = catalog
        .get_mut("manifests")
        .and_then(Value::as_array_mut)
        .context(NO_IMAGE)?;
    if name.is_some() {
        images.dedup_by(|a, b| a["digest"] == b["digest"]);
        require_one_image(images.len())?;
    }
    let mut all = BTreeSet::new();
    for image in images {
        let digest = image["digest"].as_str().context(NO_IMAGE)?;
        require(paths, &format!("blobs/{}", digest.replacen(':', "/", 1)))?;
        let annotation = |key| image["annotations"][key].as_str();
        // The OCI annotation often holds only a tag.
        let recorded =
            annotation(CONTAINERD_NAME).or(annotation(OCI_NAME).filter(|name| name.contains(['/', ':'])));
        let full = name.or(recorded).map(full_name).transpose()?;
        image["annotations"] = full
            .as_ref()
            .map_or(json!({}), |full| json!({CONTAINERD_NAME: full, OCI_NAME: full}));
        all.extend(full);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, data) in files {
            // The builder's own setter refuses the false paths.
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_size(data.len() as u64);
            header.set_cksum();
            builder.append(&header, *data).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn docker(tags: &str) -> Vec<u8> {
        let manifest = format!(r#"[{{"Config": "c.json", "RepoTags": {tags}, "Layers": ["l.tar"]}}]"#);
        pack(&[
            ("./manifest.json", manifest.as_bytes()),
            ("c.json", b"{}"),
            ("l.tar", &[7; 2000]),
        ])
    }

    fn oci(annotations: &Value, blob: &[u8]) -> Vec<u8> {
        let digest = crate::io::stream::sha256(&b"{}"[..]).unwrap();
        let index =
            json!({"manifests": [{"digest": format!("sha256:{digest}"), "annotations": annotations}]});
        let (index, path) = (index.to_string(), format!("blobs/sha256/{digest}"));
        pack(&[
            ("oci-layout", b"{}"),
            ("index.json", index.as_bytes()),
            (&path, blob),
        ])
    }

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    fn verify(bytes: &[u8], name: Option<&str>) -> anyhow::Result<Archive> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        Archive::verify(file, name, &Progress::default())
    }

    fn error(bytes: &[u8]) -> String {
        format!("{:#}", verify(bytes, None).err().unwrap())
    }

    #[test]
    fn reads_plain_and_compressed_archives() {
        let plain = docker(r#"["app:1"]"#);
        for bytes in [gzip(&plain), zstd::encode_all(&*plain, 1).unwrap(), plain.clone()] {
            let archive = verify(&bytes, None).unwrap();
            assert_eq!(archive.images, ["docker.io/library/app:1"]);
            assert_eq!(archive.plain_bytes, plain.len() as u64);
        }
    }

    #[test]
    fn every_truncation_is_reported() {
        let plain = docker(r#"["app:1"]"#);
        // The second block of zeros carries no information.
        let cuts = [(plain.len() - 512, plain.clone())].into_iter();
        let compressed = [gzip(&plain), zstd::encode_all(&*plain, 1).unwrap()];
        for (end, bytes) in cuts.chain(compressed.map(|bytes| (bytes.len(), bytes))) {
            for length in (8..end).step_by(8).chain([end - 1]) {
                assert_eq!(error(&bytes[..length]), TRUNCATED, "{length} of {end}");
            }
        }
    }

    #[test]
    fn false_archives_are_refused() {
        let mut flipped = gzip(&docker(r#"["app:1"]"#));
        flipped[3000] ^= 1;
        let mut long_name = tar::Header::new_gnu();
        long_name.set_entry_type(EntryType::GNULongName);
        long_name.set_size(8 << 30);
        long_name.set_cksum();
        let first_file = &pack(&[("a", b"")])[..512];
        for (bytes, expected) in [
            (Vec::new(), "is empty"),
            (vec![b'x'; 4096], "not an image archive"),
            (pack(&[("bin/sh", b"")]), "not an image archive"),
            (pack(&[("manifest.json", b"[7]")]), "not an image archive"),
            (pack(&[("../../etc/passwd", b"")]), "leads out of it"),
            (pack(&[("/etc/passwd", b"")]), "leads out of it"),
            (
                pack(&[("manifest.json", br#"[{"Config": "c.json"}]"#)]),
                "lacks \"c.json\"",
            ),
            (docker("null"), "has no name"),
            (docker(r#"["../x"]"#), "not an image name"),
            (
                oci(&json!({CONTAINERD_NAME: "app:1"}), b"[]"),
                "does not have that digest",
            ),
            (flipped, "is damaged"),
            (
                [first_file, long_name.as_bytes(), &[b'a'; 1 << 20]].concat(),
                "too large",
            ),
        ] {
            assert!(error(&bytes).contains(expected), "{expected}: {}", error(&bytes));
        }
    }

    #[test]
    fn given_name_is_written_into_both_formats() {
        let tag_only = oci(&json!({OCI_NAME: "latest"}), b"{}");
        assert!(error(&tag_only).contains("has no name"));
        for bytes in [tag_only, docker("null")] {
            let mut written = Vec::new();
            let archive = verify(&bytes, Some("team/app:2")).unwrap();
            archive.write_to(&mut written, &Progress::default()).unwrap();
            assert_eq!(verify(&written, None).unwrap().images, ["docker.io/team/app:2"]);
        }
    }
}
