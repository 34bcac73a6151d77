//! Discovers plugin sockets in `<root-dir>/plugins_registry` with inotify. A recreated socket is a new plugin.

mod registration;

use crate::resources::activity::{self, ACTIVITY};
use crate::resources::devices::claims::Claims;
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::volumes::csi::Drivers;
use crate::resources::volumes::csi::drivers::Registration;
use crate::settings::limits;
use crate::system::directories;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Informer;
use nix::sys::inotify::AddWatchFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// Pauses after a failed registration; a plugin binds its socket a moment before it answers.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(120);

/// A socket's path, inode and time of making.
type Socket = (PathBuf, u64, i64, i64);

struct Plugin {
    registration: Registration,
    task: AbortHandle,
    /// The name of a CSI driver, once it is known.
    name: Arc<OnceLock<String>>,
}

/// The handlers of each type of plugin.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub claims: Claims,
    pub devices: Arc<DevicePlugins>,
    pub csi_drivers: Arc<Drivers>,
    /// Whether the API server has shown this node's object.
    has_node: watch::Receiver<bool>,
}

impl Inputs {
    pub(crate) fn new(
        claims: Claims,
        devices: Arc<DevicePlugins>,
        csi_drivers: Arc<Drivers>,
        node: &Informer<Node>,
    ) -> Self {
        let (seen, has_node) = watch::channel(false);
        node.on(move |_| _ = seen.send_replace(true));
        Self {
            claims,
            devices,
            csi_drivers,
            has_node,
        }
    }

    /// CSI drivers are published in the Node, and a driver's registrar exits when it is told of a failure.
    async fn wait_for_node(&self) {
        // The sender lives as long as the informer.
        let _ = self.has_node.clone().wait_for(|has_node| *has_node).await;
    }
}

async fn create_csi_node(inputs: Inputs) {
    inputs.wait_for_node().await;
    let mut pause = RETRY_MIN;
    while let Err(error) = inputs.csi_drivers.ensure_csi_node().await {
        tracing::warn!(%error, "failed to create the CSINode; retrying");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

/// Registers and unregisters plugins as their sockets come and go.
pub(crate) async fn follow(registry: PathBuf, inputs: Inputs) {
    tokio::spawn(create_csi_node(inputs.clone()));
    let mut plugins: BTreeMap<Socket, Plugin> = BTreeMap::new();
    let mut last: Registration = 0;
    loop {
        let directories = directories_below(&registry);
        let flags = AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVED_FROM;
        let watch = directories::watch(&directories, flags);
        let found = sockets_in(&directories);
        plugins.retain(|socket, plugin| {
            // The listing is incomplete while the kubelet is out of file descriptors.
            let stays = socket_at(socket.0.clone()).as_ref() == Some(socket);
            if !stays {
                end(plugin, &inputs);
            }
            stays
        });
        for socket in found {
            if plugins.len() >= limits::PLUGINS_MAX {
                break;
            }
            plugins.entry(socket).or_insert_with_key(|socket| {
                last += 1;
                begin(last, socket.0.clone(), &inputs)
            });
        }
        directories::changed(watch).await;
    }
}

/// Counts a socket in `plugin_manager_total_plugins` while it lives.
fn count(socket: &Path, state: &str) -> activity::Counted {
    let labels = activity::labels(&[("socket_path", &socket.to_string_lossy()), ("state", state)]);
    activity::Counted::new(&ACTIVITY.plugins, labels)
}

fn begin(registration: Registration, socket: PathBuf, inputs: &Inputs) -> Plugin {
    let (name, inputs) = (Arc::<OnceLock<String>>::default(), inputs.clone());
    let driver_name = name.clone();
    let task = tokio::spawn(async move {
        let _desired = count(&socket, "desired_state_of_world");
        let mut pause = RETRY_MIN;
        while let Err(error) = registration::register(registration, &socket, &driver_name, &inputs).await {
            tracing::warn!(socket = %socket.display(), %error, "plugin registration failed; retrying");
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
        let _actual = count(&socket, "actual_state_of_world");
        // The plugin counts until `end` aborts this task.
        std::future::pending::<()>().await;
    });
    Plugin {
        registration,
        task: task.abort_handle(),
        name,
    }
}

fn end(plugin: &Plugin, inputs: &Inputs) {
    plugin.task.abort();
    inputs.claims.unregister(plugin.registration);
    if let Some(name) = plugin.name.get().cloned() {
        let (registration, drivers) = (plugin.registration, inputs.csi_drivers.clone());
        tokio::spawn(async move { drivers.unregister(registration, &name).await });
    }
}

/// The directory and those below it.
fn directories_below(root: &Path) -> Vec<PathBuf> {
    let mut found = vec![root.to_owned()];
    let mut next = 0;
    while next < found.len() && found.len() < limits::PLUGINS_MAX {
        let entries = fs::read_dir(&found[next]).into_iter().flatten().flatten();
        found.extend(
            entries
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                .map(|entry| entry.path()),
        );
        next += 1;
    }
    found.truncate(limits::PLUGINS_MAX);
    found
}

/// The sockets there; hidden ones are not for us.
fn sockets_in(directories: &[PathBuf]) -> BTreeSet<Socket> {
    let entries = directories
        .iter()
        .flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten());
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    visible
        .filter_map(|entry| socket_at(entry.path()))
        .take(limits::PLUGINS_MAX)
        .collect()
}

fn socket_at(path: PathBuf) -> Option<Socket> {
    let meta = fs::symlink_metadata(&path)
        .ok()
        .filter(|meta| meta.file_type().is_socket())?;
    Some((path, meta.ino(), meta.mtime(), meta.mtime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    #[test]
    fn sockets_are_found_at_any_depth_and_told_from_their_successors() {
        let root = tempfile::tempdir().unwrap();
        let deep = root.path().join("a/b");
        fs::create_dir_all(&deep).unwrap();
        fs::write(root.path().join("file"), "").unwrap();
        let look = || sockets_in(&directories_below(root.path()));
        let (socket, hidden) = (deep.join("x-reg.sock"), root.path().join(".y.sock"));
        let _hidden = UnixListener::bind(hidden).unwrap();
        let first = UnixListener::bind(&socket).unwrap();
        let before = look();
        let paths: Vec<_> = before.iter().map(|(path, ..)| path.clone()).collect();
        assert_eq!(paths, std::slice::from_ref(&socket));
        assert_eq!(look(), before);
        fs::remove_file(&socket).unwrap();
        drop(first);
        assert!(look().is_empty());
        let _second = UnixListener::bind(&socket).unwrap();
        assert_ne!(look(), before);
    }
}
