//! The files and directories that a unit uses, derived from its command, environment and sandbox.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Unit;

/// The hidden kubeadm command that grants or checks access.
pub const COMMAND: &str = "unit-access";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Use {
    Read,
    Run,
    /// Creating files in a directory.
    Write,
}

/// A path that a unit uses. It must also be able to search the directories above it.
#[derive(Clone, Debug, PartialEq)]
pub struct Need {
    pub path: PathBuf,
    pub usage: Use,
    /// Whether the path is private to the unit's user, who becomes its owner.
    pub is_owned: bool,
}

impl Need {
    /// The argument of [`COMMAND`].
    pub fn flag(&self) -> String {
        let name = match self.usage {
            Use::Read => "read",
            Use::Run => "run",
            Use::Write => "write",
        };
        format!("--{name}={}", self.path.display())
    }
}

pub fn user(unit: &Unit) -> &'static str {
    unit.sandbox
        .as_ref()
        .and_then(|sandbox| sandbox.user)
        .unwrap_or("root")
}

/// Every path that the unit names, as its sandbox shows it.
pub fn needs(unit: &Unit) -> Vec<Need> {
    let sandbox = unit.sandbox.clone().unwrap_or_default();
    let mut paths = BTreeMap::new();
    let arguments = unit
        .command
        .iter()
        .skip(1)
        .map(|word| word.split_once('=').unwrap_or(("", word)));
    let variables = unit
        .environment
        .iter()
        .filter(|variable| variable.name != keelson_base::fatal::FILE_VARIABLE)
        .map(|variable| ("", variable.value.as_str()));
    for (flag, value) in arguments.chain(variables) {
        paths.insert(
            value,
            if flag == "--cni-conf-dir" {
                Use::Write
            } else {
                Use::Read
            },
        );
    }
    paths.extend(sandbox.writes.iter().map(|dir| (dir.as_str(), Use::Write)));
    paths.extend(unit.command.first().map(|program| (program.as_str(), Use::Run)));
    paths.retain(|path, _| path.starts_with('/'));
    let need = |(path, usage): (&str, Use)| Need {
        path: path.into(),
        usage,
        is_owned: sandbox.owns.iter().any(|own| own == path),
    };
    paths.into_iter().map(need).collect()
}

/// The needs that depend on owners and modes, and are therefore granted before each start.
pub fn grants(unit: &Unit) -> Vec<Need> {
    let mut needs = needs(unit);
    // Another user's capabilities take effect only once the program runs.
    let is_exempt = |need: &Need| ignores_modes(unit) && (need.usage != Use::Run || user(unit) == "root");
    needs.retain(|need| !is_exempt(need) && !is_hidden(unit, &need.path));
    needs
}

fn ignores_modes(unit: &Unit) -> bool {
    unit.sandbox
        .as_ref()
        .is_none_or(|sandbox| sandbox.capabilities.contains(&"CAP_DAC_OVERRIDE"))
}

fn is_hidden(unit: &Unit, path: &Path) -> bool {
    unit.sandbox
        .iter()
        .flat_map(|sandbox| &sandbox.hides)
        .any(|hidden| path.starts_with(hidden))
}

/// Whether a unit can read a path once `granted` is in effect, which at a start is [`grants`]. `stat` returns the
/// owner's name and the mode of the path and of each directory above it.
#[cfg(test)]
pub(crate) fn can_read(
    unit: &Unit,
    granted: &[Need],
    path: &Path,
    stat: impl Fn(&Path) -> (String, u32),
) -> bool {
    let permits = |part: &Path| {
        let (owner, mode) = stat(part);
        let bits = if owner == user(unit) { mode >> 6 } else { mode };
        match part == path {
            true => bits & 4 != 0 || granted.iter().any(|need| need.path == part),
            false => bits & 1 != 0 || granted.iter().any(|need| need.path.starts_with(part)),
        }
    };
    !is_hidden(unit, path) && (ignores_modes(unit) || path.ancestors().all(permits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::layout::Layout;
    use crate::render::units;

    #[test]
    fn units_read_their_own_files_and_no_others_in_a_private_tree() {
        let mut settings = crate::testing::sample();
        settings.layout = Layout::default();
        let all = units::of(&settings).unwrap();
        for (name, file, expected) in [
            ("kube-apiserver", "pki/sa.pub", true),
            ("kube-apiserver", "pki/store/cluster-id", true),
            ("kube-apiserver", "pki/ca.key", false),
            ("kube-store", "pki/etcd/ca.crt", true),
            ("kube-store", "pki/etcd/ca.key", false),
            ("kube-proxy", "kube-proxy.conf", true),
            ("kube-scheduler", "admin.conf", false),
            (units::BALANCER, "api-servers", true),
            (units::BALANCER, "pki/ca.crt", true),
        ] {
            let unit = all.iter().find(|unit| unit.name == name).unwrap();
            let path = settings.layout.conf_dir().join(file);
            let reads = |granted: &[Need]| can_read(unit, granted, &path, |_| ("kube".into(), 0o700));
            assert_eq!(
                (reads(&[]), reads(&grants(unit))),
                (false, expected),
                "{name}: {file}"
            );
        }
    }
}
