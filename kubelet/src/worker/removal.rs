//! Removes a pod's sandboxes, containers and logs.

use crate::resources::shares::Owner;
use crate::resources::{cri, final_statuses};
use crate::rules::runtime::labels;
use crate::worker::Host;
use keelson_proto::cri::v1::PodSandboxFilter;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// Removes everything the runtime still has of a pod that is gone, its logs and its recorded status.
pub(crate) async fn remove_pod(host: &Host, namespace: &str, uid: &str) {
    remove_all_but_logs(host, namespace, uid).await;
    remove_pod_logs(host, uid);
}

/// Leaves the logs to garbage collection, so that a static pod that returns continues its restart count.
pub(crate) async fn remove_all_but_logs(host: &Host, namespace: &str, uid: &str) {
    let _permit = host.turns.removal_for(Owner::namespace(namespace)).await;
    if let Err(status) = remove_sandboxes(&host.cri, uid).await {
        tracing::debug!(uid, error = %cri::describe(&status), "failed to remove a sandbox; will retry");
    }
    final_statuses::remove([(uid.to_owned(), final_statuses::path(&host.settings.root_dir, uid))]);
}

/// Removes a pod's sandboxes with their containers. Tries all of them, and returns the first error.
pub(super) async fn remove_sandboxes(runtime: &cri::Cri, uid: &str) -> Result<(), tonic::Status> {
    let label_selector = HashMap::from([(labels::POD_UID.to_owned(), uid.to_owned())]);
    let filter = PodSandboxFilter {
        label_selector,
        ..PodSandboxFilter::default()
    };
    let mut result = Ok(());
    for sandbox in runtime.list_pod_sandbox(filter).await? {
        result = result.and(runtime.remove_pod_sandbox(&sandbox.id).await);
    }
    result
}

pub(super) fn remove_pod_logs(host: &Host, uid: &str) {
    let logs = log_directories(&host.settings.pod_logs_dir);
    remove_logs(logs.into_iter().filter(|(owner, _)| owner == uid));
}

/// Removes a container instance with its log files and their link.
pub(crate) async fn remove_instance(runtime: &cri::Cri, id: &str) -> Result<(), tonic::Status> {
    let log = match runtime.container_status(id).await {
        Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
        status => PathBuf::from(status?.log_path),
    };
    runtime.remove_container(id).await?;
    let link_suffix = format!("-{id}.log");
    let remove = move || {
        if let Some((directory, name)) = log.parent().zip(log.file_name().and_then(|name| name.to_str())) {
            // Rotated files add a suffix.
            remove_files(directory, |file| file.starts_with(name));
        }
        remove_files(Path::new("/var/log/containers"), |file| {
            file.ends_with(&link_suffix)
        });
    };
    tokio::task::spawn_blocking(remove)
        .await
        .map_err(|error| tonic::Status::internal(error.to_string()))
}

/// What cannot be removed now goes with the pod.
fn remove_files(directory: &Path, is_wanted: impl Fn(&str) -> bool) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if is_wanted(&entry.file_name().to_string_lossy()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The directories of pods' logs (`NAMESPACE_NAME_UID`), by uid.
pub(crate) fn log_directories(root: &str) -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    let of_pod = |entry: std::fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let uid = name
            .rsplit('_')
            .next()
            .filter(|_| name.matches('_').count() >= 2)?;
        Some((uid.to_owned(), entry.path()))
    };
    entries.filter_map(of_pod).collect()
}

pub(crate) fn remove_logs(directories: impl Iterator<Item = (String, PathBuf)>) {
    for (_, directory) in directories {
        if let Err(error) = keelson_base::untrusted::remove(&directory) {
            tracing::debug!(directory = %directory.display(), %error, "failed to remove pod logs");
        }
    }
    remove_dead_links(Path::new("/var/log/containers"));
}

/// Removes the links into directories that are gone. A running container's file is missing while it is rotated.
fn remove_dead_links(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_dead = |target: PathBuf| dir.join(target).parent().is_some_and(|parent| !parent.exists());
        if std::fs::read_link(&path).is_ok_and(is_dead) {
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_link_of_a_log_that_is_being_rotated() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("running")).unwrap();
        let is_kept = ["running", "removed"].map(|container| {
            let link = dir.path().join(format!("{container}.log"));
            std::os::unix::fs::symlink(dir.path().join(container).join("0.log"), &link).unwrap();
            remove_dead_links(dir.path());
            link.is_symlink()
        });
        assert_eq!(is_kept, [true, false]);
    }
}
