//! Webhooks and policies from the files of a `staticManifestsDir`.
//!
//! Writes trigger a check for changes, at most every `CHECK_INTERVAL`. Files that cannot be applied leave the previous ones
//! in effect.

use std::collections::HashSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use keelson_admission::dynamic::{STATIC_SUFFIX, is_exempt};
use keelson_admission::plugins::{MUTATING_POLICY, MUTATING_WEBHOOK, VALIDATING_WEBHOOK};
use keelson_admission::{AdmissionAttributes, Operation};
use keelson_machinery::{FieldErrors, Status, Value, meta, yaml};
use keelson_schema::decode::{self, Strictness};
use keelson_schema::types;
use parking_lot::{Mutex, RwLock};

use crate::registry::aside;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const DIRECTORY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Paths and contents, by name.
type Files = Vec<(PathBuf, Vec<u8>)>;

/// The objects of a directory.
#[derive(Default)]
pub(super) struct Loaded {
    pub generation: u64,
    pub objects: Vec<Arc<Value>>,
}

/// One plugin's manifests.
pub(super) struct Directory {
    plugin: String,
    path: PathBuf,
    /// When the files were last read, and what they held; `None` if reading failed.
    checked: Mutex<(Instant, Option<Files>)>,
    loaded: RwLock<Arc<Loaded>>,
}

impl Directory {
    pub(super) fn open(plugin: &str, path: &Path) -> anyhow::Result<Self> {
        let files = read(path)?;
        let objects = parse(plugin, &files)?;
        Ok(Self {
            plugin: plugin.to_owned(),
            path: path.to_owned(),
            checked: Mutex::new((Instant::now(), Some(files))),
            loaded: RwLock::new(Arc::new(Loaded {
                generation: 1,
                objects,
            })),
        })
    }

    /// Applies changed files if a check is due. Concurrent requests do not wait for it.
    pub(super) fn current(&self) -> Arc<Loaded> {
        if let Some(mut checked) = self.checked.try_lock()
            && checked.0.elapsed() >= CHECK_INTERVAL
        {
            checked.0 = Instant::now();
            if let Err(error) = aside(|| self.reload(&mut checked.1)) {
                let directory = self.path.display();
                tracing::warn!(%directory, "cannot reload admission manifests; keeping the previous ones: {error:#}");
            }
        }
        self.loaded.read().clone()
    }

    /// Fails only once for the same state of the directory.
    fn reload(&self, seen: &mut Option<Files>) -> anyhow::Result<()> {
        let files = read(&self.path);
        if files.as_ref().ok() == seen.as_ref() {
            return Ok(());
        }
        *seen = None;
        let objects = parse(&self.plugin, seen.insert(files?))?;
        let mut loaded = self.loaded.write();
        let generation = loaded.generation + 1;
        *loaded = Arc::new(Loaded { generation, objects });
        tracing::info!(directory = %self.path.display(), "admission manifests reloaded");
        Ok(())
    }
}

fn read(directory: &Path) -> anyhow::Result<Files> {
    let (mut files, mut room) = (Vec::new(), DIRECTORY_BYTES_MAX);
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if !matches!(
            extension.map(str::to_ascii_lowercase).as_deref(),
            Some("yaml" | "yml" | "json")
        ) {
            continue;
        }
        let name = || path.display().to_string();
        if !std::fs::metadata(&path).with_context(name)?.is_file() {
            continue;
        }
        let mut content = Vec::new();
        let file = std::fs::File::open(&path).with_context(name)?;
        let bytes = file.take(room + 1).read_to_end(&mut content).with_context(name)? as u64;
        ensure!(bytes <= room, "the manifests exceed {DIRECTORY_BYTES_MAX} bytes");
        room -= bytes;
        files.push((path, content));
    }
    files.sort();
    Ok(files)
}

fn parse(plugin: &str, files: &Files) -> anyhow::Result<Vec<Arc<Value>>> {
    let mut objects = Vec::new();
    for (path, content) in files {
        objects.extend(parse_file(plugin, content).with_context(|| path.display().to_string())?);
    }
    let mut names = HashSet::new();
    for object in &objects {
        let (kind, name) = (meta::kind(object), meta::name(object));
        ensure!(names.insert((kind, name)), "{kind} {name} is defined twice");
    }
    for binding in &objects {
        if let Some(kind) = meta::kind(binding).strip_suffix("Binding") {
            let (name, policy) = (
                meta::name(binding),
                binding["spec"]["policyName"].as_str().unwrap_or(""),
            );
            ensure!(
                names.contains(&(kind, policy)),
                "binding {name}: the policy {policy} is not in this directory"
            );
        }
    }
    Ok(objects.into_iter().map(Arc::new).collect())
}

fn parse_file(plugin: &str, content: &[u8]) -> anyhow::Result<Vec<Value>> {
    let documents = yaml::documents(content)?;
    if let Some(key) = yaml::repeated_keys(content).first() {
        bail!("duplicate field {key}");
    }
    let mut objects = Vec::new();
    for mut document in documents {
        let is_list = meta::kind(&document) == "List";
        match document.get_mut("items").and_then(Value::as_array_mut) {
            Some(items) if is_list => objects.append(items),
            _ => objects.push(document),
        }
    }
    let checked = objects.into_iter().map(|object| {
        let name = format!("{} {}", meta::kind(&object), meta::name(&object));
        checked(plugin, object).context(name)
    });
    checked.collect()
}

/// Defaults and validates an object as a create request would.
fn checked(plugin: &str, object: Value) -> anyhow::Result<Value> {
    let resources: &[&str] = match plugin {
        MUTATING_WEBHOOK => &["mutatingwebhookconfigurations"],
        VALIDATING_WEBHOOK => &["validatingwebhookconfigurations"],
        MUTATING_POLICY => &["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"],
        _ => &["validatingadmissionpolicies", "validatingadmissionpolicybindings"],
    };
    let (kind, definition) = resources
        .iter()
        .filter_map(|resource| keelson_kinds::find("admissionregistration.k8s.io", resource))
        .find(|kind| {
            kind.info().kind == meta::kind(&object) && kind.info().api_version() == meta::api_version(&object)
        })
        .and_then(|kind| Some((kind, types::of_kind(&kind.info().group_version_kind())?)))
        .with_context(|| format!("{plugin} does not take this kind and apiVersion"))?;
    let decoded = decode::value(object, definition, Strictness::Strict);
    let mut object = decoded.map_err(|status| anyhow!(status.message))?.value;
    kind.set_defaults(&mut object);
    let errors = kind.validate(&object, None);
    ensure!(errors.is_empty(), "{errors}");
    ensure!(
        meta::name(&object).ends_with(STATIC_SUFFIX),
        "the name must end with {STATIC_SUFFIX}"
    );
    for field in ["paramKind", "paramRef"] {
        ensure!(
            object["spec"][field].is_null(),
            "spec.{field} is not allowed in a file"
        );
    }
    let mut webhooks = object["webhooks"].as_array().into_iter().flatten();
    ensure!(
        webhooks.all(|webhook| webhook["clientConfig"]["service"].is_null()),
        "clientConfig.service is not allowed in a file; use clientConfig.url"
    );
    Ok(object)
}

/// Returns a warning for an update of a configuration whose name is reserved for files. Earlier releases stored those.
///
/// # Errors
/// The request creates such a configuration.
pub(crate) fn check_reserved_name(
    a: &AdmissionAttributes<'_>,
    object: &Value,
) -> Result<Option<String>, Status> {
    let name = meta::name(object);
    if !is_exempt(a) || !a.subresource.is_empty() || !name.ends_with(STATIC_SUFFIX) {
        return Ok(None);
    }
    let detail = format!(
        "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and \
         cannot be managed via the API"
    );
    if a.operation != Operation::Create {
        return Ok(Some(format!("metadata.name: {detail}")));
    }
    let mut errors = FieldErrors::default();
    errors.invalid(&keelson_machinery::Path::new("metadata.name"), name, detail);
    Err(Status::invalid(&a.kind.group_kind(), name, &errors))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_extensions_in_any_case() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["a.YAML", "b.Json", "c.txt"] {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(read(directory.path()).unwrap().len(), 2);
    }
}
