//! Removes a pod's sandboxes, containers and logs.

use crate::resources::{cri, final_statuses};
use crate::rules::runtime::labels;
use crate::worker::Host;
use keelson_proto::cri::v1::PodSandboxFilter;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// Removes everything the runtime still has of a pod that is gone, its logs and its recorded status.
pub async fn remove_pod(host: &Host, uid: &str) {
    let _permit = host.turns.removal().await;
    if let Err(status) = remove_sandboxes(&host.cri, uid).await {
        tracing::debug!(uid, error = %cri::describe(&status), "failed to remove a sandbox; will retry");
    }
    remove_pod_logs(host, uid);
    let records = final_statuses::list(&host.settings.root_dir);
    final_statuses::remove(records.into_iter().filter(|(owner, _)| owner == uid));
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

fn remove_dead_links(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_symlink() && !path.exists() {
            let _ = std::fs::remove_file(path);
        }
    }
}
