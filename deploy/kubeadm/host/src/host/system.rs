//! Observes the kernel and the distribution. Nothing is changed, but the kernel may load nftables' modules.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use ipnet::IpNet;

use super::selinux;
use crate::io::process;

pub(crate) const CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "cpuset"];
/// Needs what the pod network uses in place of `br_netfilter`.
const BRIDGE_RULES: &str = "table bridge keelson-check { chain probe { \
    type filter hook prerouting priority dstnat; meta pkttype set host; }; }";

#[derive(Default)]
pub struct Facts {
    pub distribution: Distribution,
    /// As `uname -r` prints it.
    pub kernel: String,
    /// As `nft --version` prints it.
    pub nft: String,
    pub missing_controllers: Vec<&'static str>,
    /// A Raspberry Pi's file with the kernel's command line.
    pub command_line_file: Option<&'static str>,
    pub missing_modules: BTreeMap<&'static str, Absence>,
    /// Whether the kernel accepts rules in nftables' `bridge` family. Tried only if `br_netfilter` is missing.
    pub has_bridge_rules: bool,
    pub selinux: Option<selinux::Enforcing>,
    /// AppArmor is on, but the program with which runtimes load their profile is missing.
    pub lacks_apparmor_parser: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Distribution {
    Debian,
    Ubuntu,
    RedHat,
    #[default]
    Other,
}

#[derive(Clone, Copy)]
pub enum Absence {
    NotInstalled,
    /// An `install` line in modprobe's configuration replaces it.
    Disabled,
    /// The running kernel has no module directory, as in a container or after its package was replaced.
    NoModules,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

fn exists(path: &str) -> bool {
    Path::new(path).exists()
}

impl Distribution {
    pub fn observe() -> Self {
        Self::parse(&read("/etc/os-release"))
    }

    fn parse(os_release: &str) -> Self {
        let ids = || {
            os_release
                .lines()
                .filter(|line| line.starts_with("ID=") || line.starts_with("ID_LIKE="))
        };
        let known = [
            ("ubuntu", Self::Ubuntu),
            ("debian", Self::Debian),
            ("rhel", Self::RedHat),
            ("fedora", Self::RedHat),
        ];
        let found = known
            .into_iter()
            .find(|(id, _)| ids().any(|line| line.contains(id)));
        found.map_or(Self::Other, |(_, distribution)| distribution)
    }

    /// The instruction to install a package, given its names in Debian and in RHEL.
    pub fn install(self, deb: &str, rpm: &str) -> String {
        match self {
            Self::Debian | Self::Ubuntu => format!("run 'apt install {deb}'"),
            Self::RedHat => format!("run 'dnf install {rpm}'"),
            Self::Other => format!("install {deb}"),
        }
    }
}

impl Facts {
    pub fn observe(modules: impl Iterator<Item = &'static str>) -> Self {
        let kernel = read("/proc/sys/kernel/osrelease");
        let missing_modules: BTreeMap<_, _> = modules
            .filter_map(|name| Some((name, absence(name, &kernel)?)))
            .collect();
        Self {
            distribution: Distribution::observe(),
            nft: nft(&["--version"]).unwrap_or_default(),
            missing_controllers: missing_controllers(),
            command_line_file: ["/boot/firmware/cmdline.txt", "/boot/cmdline.txt"]
                .into_iter()
                .find(|file| exists(file)),
            has_bridge_rules: missing_modules.contains_key("br_netfilter")
                && nft(&["--check", BRIDGE_RULES]).is_some(),
            missing_modules,
            selinux: selinux::Enforcing::observe(),
            lacks_apparmor_parser: read("/sys/module/apparmor/parameters/enabled") == "Y"
                && process::find("apparmor_parser").is_none()
                // The node image's runtime has AppArmor switched off.
                && !exists("/run/keelson-node"),
            kernel,
        }
    }
}

/// The output of `nft`. `None` if it is missing or fails.
fn nft(arguments: &[&str]) -> Option<String> {
    process::output(Command::new(process::find("nft")?).args(arguments)).ok()
}

fn missing_controllers() -> Vec<&'static str> {
    // `ip netns exec` hides all hierarchies from this process, but not from the units.
    if crate::io::files::entries("/sys/fs/cgroup".as_ref()).is_empty() {
        return Vec::new();
    }
    let unified = read("/sys/fs/cgroup/cgroup.controllers");
    let has = |name: &str| {
        unified.split(' ').any(|one| one == name) || exists(&format!("/sys/fs/cgroup/{name}/tasks"))
    };
    CONTROLLERS.into_iter().filter(|name| !has(name)).collect()
}

fn absence(module: &str, kernel: &str) -> Option<Absence> {
    let is_bridge_filter = module == "br_netfilter";
    if exists(&format!("/sys/module/{module}")) || is_bridge_filter && exists("/proc/sys/net/bridge") {
        return None;
    }
    if !exists(&format!("/lib/modules/{kernel}/modules.dep")) {
        // The others leave no trace if they are built in, and a container's host loads them on demand.
        return is_bridge_filter.then_some(Absence::NoModules);
    }
    let Ok(steps) =
        process::output(Command::new(process::find("modprobe")?).args(["--dry-run", "--verbose", module]))
    else {
        return Some(Absence::NotInstalled);
    };
    steps
        .lines()
        .find_map(|step| match Vec::from_iter(step.split_whitespace())[..] {
            ["install", program] if program.ends_with("true") || program.ends_with("false") => {
                Some(Absence::Disabled)
            }
            ["insmod", file, ..] if !exists(file) => Some(Absence::NotInstalled),
            _ => None,
        })
}

/// Each address with its interface and prefix length.
pub fn addresses() -> Vec<(String, IpNet)> {
    let all = keelson_base::host::addresses().into_iter().flatten();
    all.filter_map(|own| Some((own.interface, IpNet::new(own.ip, own.prefix_len).ok()?)))
        .collect()
}

/// This machine's architecture, as Go and image indexes name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The first version of the form 1.2 or 1.2.3 in a text.
pub fn version_in(text: &str) -> Option<[u32; 3]> {
    text.split(|character: char| !character.is_ascii_digit() && character != '.')
        .find_map(|word| {
            let mut numbers = word.split('.').map_while(|number| number.parse().ok());
            Some([numbers.next()?, numbers.next()?, numbers.next().unwrap_or(0)])
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_versions() {
        assert_eq!(version_in("5.14.0-427.el9.x86_64"), Some([5, 14, 0]));
        assert_eq!(
            version_in("containerd github.com/containerd/containerd/v2 2.1.9+unknown"),
            Some([2, 1, 9])
        );
        assert_eq!(version_in("unknown"), None);
    }

    #[test]
    fn derivatives_use_their_parents_package_manager() {
        let advice = |text| Distribution::parse(text).install("a", "b");
        assert_eq!(
            advice("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\""),
            "run 'dnf install b'"
        );
        assert_eq!(advice("ID=raspbian\nID_LIKE=debian"), "run 'apt install a'");
        assert_eq!(advice("ID=arch"), "install a");
    }
}
