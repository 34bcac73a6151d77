//! Finds other nodes that run on this machine, such as a second local cluster.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::io::files;
use crate::model::layout::Layout;

/// Whether another node runs in this network namespace.
pub(super) fn share_network(layout: &Layout) -> bool {
    share(layout, "ns/net")
}

/// Whether another node keeps its pods' addresses in the same directory.
pub(super) fn share_cni_state(layout: &Layout) -> bool {
    share(layout, "root/var/lib/cni")
}

/// `entry` is below a process's directory in `/proc`.
fn share(layout: &Layout, entry: &str) -> bool {
    let own = identity(&Path::new("/proc/self").join(entry));
    let shares = |process: &Path| is_other_kubelet(process, layout) && identity(&process.join(entry)) == own;
    own.is_some()
        && files::entries("/proc".as_ref())
            .iter()
            .any(|process| shares(process))
}

fn is_other_kubelet(process: &Path, layout: &Layout) -> bool {
    let command = files::read(&process.join("cmdline")).unwrap_or_default();
    let mut words = command.split('\0');
    words.next().is_some_and(|program| program.ends_with("/kubelet"))
        && words
            .find_map(|word| Path::new(word.strip_prefix("--kubeconfig=")?).parent())
            .is_some_and(|dir| identity(dir) != identity(&layout.conf_dir()))
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}
