//! Merges `--config`, the files in `--config-dir` and the flags; later ones win.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::file::{self, Error, invalid};
use super::flags::Flags;
use super::thresholds;

/// The fields of `--config` in which a relative path starts at that file's directory.
const PATHS: [&str; 6] = [
    "/authentication/x509/clientCAFile",
    "/podLogsDir",
    "/resolvConf",
    "/staticPodPath",
    "/tlsCertFile",
    "/tlsPrivateKeyFile",
];

pub(super) fn merged(flags: &Flags) -> Result<Value, Error> {
    let mut whole = Value::Object(Map::new());
    if let Some(path) = &flags.config {
        whole = read(path)?;
        resolve_paths(&mut whole, path)?;
    }
    for path in flags.config_dir.as_deref().map_or(Ok(Vec::new()), drop_ins)? {
        let patch = read(&path)?;
        // Upstream completes `--config` before it reads the drop-ins, so one that changes a threshold keeps the others.
        if flags.config.is_some() && whole["evictionHard"].is_null() && patch["evictionHard"].is_object() {
            whole["evictionHard"] = thresholds::DEFAULTS.into_iter().collect();
        }
        whole = keelson_schema::patch::merge_patch(&whole, &patch)
            .map_err(|status| invalid(path.display(), status.message))?;
    }
    flags.fields.write_over(&mut whole)?;
    Ok(whole)
}

/// Reads one file and checks it alone, so that an error names it.
fn read(path: &Path) -> Result<Value, Error> {
    let text = std::fs::read(path).map_err(|error| invalid(path.display(), error))?;
    let checked = file::read(&text).and_then(|value| file::decode(value.clone()).map(|_| value));
    checked.map_err(|error| invalid(path.display(), error))
}

fn resolve_paths(document: &mut Value, file: &Path) -> Result<(), Error> {
    let file = std::path::absolute(file).map_err(|error| invalid(file.display(), error))?;
    for pointer in PATHS {
        if let Some(Value::String(path)) = document.pointer_mut(pointer)
            && !path.is_empty()
        {
            *path = file.with_file_name(&*path).display().to_string();
        }
    }
    Ok(())
}

/// The `.conf` files in and below a directory, in the order of their paths. Links to directories are not followed.
fn drop_ins(root: &Path) -> Result<Vec<PathBuf>, Error> {
    let (mut files, mut directories) = (Vec::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        let entries = std::fs::read_dir(&directory).map_err(|error| invalid(directory.display(), error))?;
        for entry in entries.flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
            } else if path.extension().is_some_and(|end| end == "conf") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    /// Merges files below `root`, of which `main` is `--config`.
    fn merge(root: &Path, files: &[(&str, &str)]) -> Value {
        for (name, fields) in files {
            let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration";
            std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            std::fs::write(root.join(name), format!("{head}\n{fields}")).unwrap();
        }
        let flags = [
            format!("--config={}/main", root.display()),
            format!("--config-dir={}", root.display()),
        ];
        merged(&Flags::parse_from(["kubelet", &flags[0], &flags[1]])).unwrap()
    }

    #[test]
    fn relative_paths_start_at_the_file() {
        let root = tempfile::tempdir().unwrap();
        let whole = merge(
            root.path(),
            &[("main", "staticPodPath: pods\nresolvConf: ''\npodLogsDir: /logs")],
        );
        assert_eq!(whole["staticPodPath"], json!(root.path().join("pods")));
        assert_eq!([&whole["resolvConf"], &whole["podLogsDir"]], ["", "/logs"]);
    }

    #[test]
    fn drop_in_keeps_the_default_thresholds_that_it_does_not_name() {
        let root = tempfile::tempdir().unwrap();
        let changes = "evictionHard: {memory.available: 1Gi, imagefs.available: null}";
        let hard = &merge(root.path(), &[("main", ""), ("a.conf", changes)])["evictionHard"];
        assert_eq!(
            [&hard["memory.available"], &hard["nodefs.available"]],
            ["1Gi", "10%"]
        );
        assert_eq!(hard.get("imagefs.available"), None);
    }

    #[test]
    fn drop_ins_are_found_in_subdirectories() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("main", ""),
            ("a.conf", "maxPods: 1"),
            ("b/a.conf", "maxPods: 2\nport: 2"),
            ("c.conf", "port: 3"),
        ];
        let whole = merge(root.path(), &files);
        assert_eq!([&whole["maxPods"], &whole["port"]], [2, 3]);
    }
}
