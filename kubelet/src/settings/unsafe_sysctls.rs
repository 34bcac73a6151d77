//! Validates `allowedUnsafeSysctls`: only namespaced sysctls can be allowed.

use crate::settings::file::{Error, invalid};

/// Beginnings of what belongs to a namespace of the pod, and which.
const NAMESPACED: [(&str, &str); 5] = [
    ("kernel.shm", "IPC"),
    ("kernel.msg", "IPC"),
    ("kernel.sem", "IPC"),
    ("fs.mqueue.", "IPC"),
    ("net.", "Net"),
];

/// Checks the configuration's patterns: names, or beginnings that end in `*`.
pub fn check_patterns(patterns: &[String]) -> Result<(), Error> {
    let wrong = |pattern: &&String| namespace(&normalized(pattern)).is_none();
    match patterns.iter().find(wrong) {
        None => Ok(()),
        Some(pattern) => Err(invalid(
            "allowedUnsafeSysctls",
            format!(
                "{pattern:?} is not namespaced: use kernel.shm*, kernel.msg*, kernel.sem, fs.mqueue.* or net.*"
            ),
        )),
    }
}

/// The kernel namespace that a sysctl belongs to.
pub(crate) fn namespace(name: &str) -> Option<&'static str> {
    let found = NAMESPACED
        .iter()
        .find(|(beginning, _)| name.starts_with(beginning));
    found.map(|(_, space)| *space)
}

/// Names may be written with slashes; then a dot belongs to a part (`net/ipv4/conf/eth0.1/forwarding`).
pub fn normalized(name: &str) -> String {
    if name
        .find(['.', '/'])
        .is_some_and(|at| name[at..].starts_with('/'))
    {
        let swap = |c| match c {
            '/' => '.',
            '.' => '/',
            other => other,
        };
        return name.chars().map(swap).collect();
    }
    name.to_owned()
}
