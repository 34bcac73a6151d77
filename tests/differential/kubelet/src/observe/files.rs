//! Reads a pod's files, mounts and cgroup on the host, and a container's view of itself.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::{Value, json};

use crate::host::{FILES, KUBELET_ROOT};
use crate::life::{Life, text};

const DEPTH_MAX: usize = 10;

pub type Listing = BTreeMap<String, String>;

/// The type, mode and owner of everything below `root`, with the targets of links and optionally the contents of files.
pub fn tree(root: &Path, depth: usize, contents: bool) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![(root.to_owned(), 0)];
    while let Some((path, level)) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        let mut line = format!("{:o} {}:{}", metadata.mode(), metadata.uid(), metadata.gid());
        if let Ok(target) = fs::read_link(&path) {
            line = format!("{line} -> {}", target.display());
        } else if metadata.is_file() && contents {
            line = format!("{line} {}", read(&path));
        } else if metadata.is_dir() && level < depth {
            let children = fs::read_dir(&path).into_iter().flatten().flatten();
            pending.extend(children.map(|child| (child.path(), level + 1)));
        }
        let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
        listing.insert(
            if name.is_empty() {
                ".".into()
            } else {
                name.into_owned()
            },
            line,
        );
    }
    listing
}

fn read(path: &Path) -> String {
    let content = String::from_utf8(fs::read(path).unwrap_or_default());
    let content = content.unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string());
    // Upstream may miss the last of the driver's nudges.
    let content = content.replace("\nnudge=\"first\"", "\nnudge=\"second\"");
    if !content.contains("\noptions ") {
        return content;
    }
    // Upstream merges DNS options in a Go map.
    let sorted = |line: &str| {
        let mut words: Vec<_> = line.split(' ').collect();
        if words[0] == "options" {
            words[1..].sort_unstable();
        }
        words.join(" ") + "\n"
    };
    content.lines().map(sorted).collect()
}

/// The options, propagation and file system of each mount point.
pub fn mounts(mountinfo: &Path) -> Listing {
    let describe = |line: &str| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let (mount, filesystem): (Vec<_>, Vec<_>) =
            (mount.split(' ').collect(), filesystem.split(' ').collect());
        let tags: Vec<_> = mount
            .get(6..)?
            .iter()
            .filter_map(|tag| tag.split(':').next())
            .collect();
        let options = filesystem
            .get(2)
            .filter(|_| filesystem[0] == "tmpfs")
            .unwrap_or(&"");
        Some((
            mount[4].to_owned(),
            format!("{} {tags:?} {} {options}", mount[5], filesystem[0]),
        ))
    };
    read(mountinfo).lines().filter_map(describe).collect()
}

pub fn of_pod(life: &Life, uid: &str, mounts: &Listing, log_links: &Listing) -> Value {
    let (namespace, name) = (life.namespace(), text(&life.pod["metadata"]["name"]));
    let root = format!("{KUBELET_ROOT}/pods/{uid}");
    let mut files = tree(Path::new(&root), DEPTH_MAX, true);
    // Termination message files have random names; their contents show in the status.
    for (_, line) in files
        .iter_mut()
        .filter(|(path, _)| path.starts_with("containers/"))
    {
        *line = line.split(' ').take(2).collect::<Vec<_>>().join(" ");
    }
    let own_mounts = mounts
        .iter()
        .filter_map(|(path, line)| Some((path.strip_prefix(&root)?, line)));
    let own_links = log_links
        .iter()
        .filter(|(link, _)| link.contains(&format!("_{namespace}_")));
    let mut cgroup = BTreeMap::new();
    for file in [
        "cpu.shares",
        "cpu.cfs_quota_us",
        "memory.limit_in_bytes",
        "pids.max",
        "cpu.weight",
        "cpu.max",
        "memory.max",
    ] {
        for hierarchy in [file.split('.').next().unwrap_or_default(), "."] {
            for class in [".", "burstable", "besteffort"] {
                if let Ok(value) = fs::read_to_string(format!(
                    "/sys/fs/cgroup/{hierarchy}/kubepods/{class}/pod{uid}/{file}"
                )) {
                    cgroup.insert(file, format!("{class} {}", value.trim()));
                }
            }
        }
    }
    json!({
        "pod": files,
        "mounts": BTreeMap::from_iter(own_mounts),
        "logs": tree(Path::new(&format!("/var/log/pods/{namespace}_{name}_{uid}")), DEPTH_MAX, false),
        "logLinks": BTreeMap::from_iter(own_links),
        "paths": tree(&Path::new(FILES).join(&namespace), DEPTH_MAX, false),
        "cgroup": cgroup,
    })
}

/// What the first process of a container sees.
pub fn inside<'a>(pid: i32, mount_paths: impl Iterator<Item = &'a String>) -> Value {
    let own = |file: &str| Path::new("/proc").join(pid.to_string()).join(file);
    let (environment, status) = (read(&own("environ")), read(&own("status")));
    let fields = [
        "Uid",
        "Gid",
        "Groups",
        "CapEff",
        "CapBnd",
        "NoNewPrivs",
        "Seccomp",
    ];
    let identity = status.lines().filter_map(|line| line.split_once(":\t"));
    let paths = mount_paths
        .map(String::as_str)
        .chain(["/etc/hosts", "/etc/resolv.conf", "/etc/hostname"]);
    let files = paths.map(|path| (path, tree(&own(&format!("root{path}")), DEPTH_MAX, true)));
    json!({
        "environment": BTreeMap::from_iter(environment.split('\0').filter_map(|pair| pair.split_once('='))),
        "command": read(&own("cmdline")),
        "directory": fs::read_link(own("cwd")).ok(),
        "oomScore": read(&own("oom_score_adj")),
        "identity": BTreeMap::from_iter(identity.filter(|(name, _)| fields.contains(name))),
        "mounts": Listing::from_iter(mounts(&own("mountinfo")).into_iter().filter(|(path,
            _)| !path.starts_with("/run/"))),
        "files": BTreeMap::from_iter(files),
    })
}
