//! Finds the backups, volumes and manifests that an operator has put below one of the node's own directories.

use std::path::{Path, PathBuf};

use crate::io::files;
use crate::model::addons::optional::LOCAL_STORAGE;
use crate::model::layout::Layout;
use crate::model::settings::Settings;

/// Backups are also found by name, because the setting may have changed or be lost. The pods' files lie deeper.
const SEARCH_DEPTH: usize = 3;
const BACKUP_ENDINGS: [&str; 3] = [".tar", ".tar.gz", ".age"];

/// What must survive the deletion of `dir`, as paths that begin with it.
pub fn below(dir: &Path, layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf> {
    let Ok(real) = dir.canonicalize() else {
        return Vec::new();
    };
    let mut known = vec![
        layout.backups(),
        layout.addon_data(LOCAL_STORAGE.name),
        layout.image_archives(),
        layout.cluster_manifests(),
    ];
    if let Some(settings) = settings {
        known.push(settings.backup_dir());
        let storage = settings.cluster.keelson.addons.get(LOCAL_STORAGE.name);
        let flags = storage.iter().flat_map(|addon| &addon.extra_args);
        known.extend(
            flags
                .filter(|arg| arg.name == "data-dir")
                .map(|arg| PathBuf::from(&arg.value)),
        );
    }
    let inside = |path: &PathBuf| Some(dir.join(path.canonicalize().ok()?.strip_prefix(&real).ok()?));
    let mut found = Vec::from_iter(known.iter().filter_map(inside).filter(|path| path != dir));
    if *dir != layout.releases() {
        find_backups(dir, SEARCH_DEPTH, &mut found);
    }
    found
}

pub fn is_named_like_backup(path: &Path) -> bool {
    BACKUP_ENDINGS.iter().any(|end| files::name(path).ends_with(end))
}

fn find_backups(dir: &Path, depth: usize, found: &mut Vec<PathBuf>) {
    for path in files::entries(dir) {
        let name = files::name(&path);
        if path.is_symlink() || name.starts_with('.') || found.contains(&path) {
            continue;
        }
        if path.is_file() && is_named_like_backup(&path) {
            found.push(path);
        } else if depth > 1 {
            find_backups(&path, depth - 1, found);
        }
    }
}
