//! The hardened profile. It is stored as ordinary `apiServer.extraArgs`, which joining nodes, upgrades and earlier
//! releases already understand.

use std::path::PathBuf;

use anyhow::ensure;

use crate::model::configuration::Arg;
use crate::model::layout::Layout;
use crate::model::settings::Settings;

const ADMISSION_FLAG: &str = "admission-control-config-file";
const ADMISSION_FILE: &str = "hardened/admission.yaml";
const PLUGINS_FLAG: &str = "enable-admission-plugins";

/// The API server's flag, path and initial content of each file.
pub fn files(layout: &Layout) -> [(&'static str, PathBuf, &'static str); 2] {
    let dir = layout.conf_dir();
    [
        (
            ADMISSION_FLAG,
            dir.join(ADMISSION_FILE),
            include_str!("../../../../hardened/admission.yaml"),
        ),
        (
            "audit-policy-file",
            dir.join("hardened/audit-policy.yaml"),
            include_str!("../../../../hardened/audit-policy.yaml"),
        ),
    ]
}

pub fn audit_dir(layout: &Layout) -> PathBuf {
    layout
        .state_dir()
        .map_or_else(|| "/var/log/kubernetes/audit".into(), |dir| dir.join("log/audit"))
}

pub fn is_enabled(settings: &Settings) -> bool {
    let args = &settings.cluster.config.api_server.extra_args;
    args.iter()
        .any(|arg| arg.name == ADMISSION_FLAG && arg.value.ends_with(ADMISSION_FILE))
}

/// Adds the profile's flags. Audit flags that the operator has set are kept.
pub fn enable(settings: &mut Settings) -> anyhow::Result<()> {
    let text = |path: PathBuf| path.display().to_string();
    let mut wanted = Vec::from(files(&settings.layout).map(|(flag, path, _)| (flag, text(path))));
    wanted.push((
        "audit-log-path",
        text(audit_dir(&settings.layout).join("audit.log")),
    ));
    wanted.extend(
        [
            ("audit-log-maxage", "30"),
            ("audit-log-maxbackup", "10"),
            ("audit-log-maxsize", "100"),
            (PLUGINS_FLAG, "NodeRestriction"),
        ]
        .map(|(flag, value)| (flag, value.to_owned())),
    );
    let args = &mut settings.cluster.config.api_server.extra_args;
    for (name, value) in wanted {
        if !args.iter().any(|arg| arg.name == name) {
            args.push(Arg::new(name, value));
        }
    }
    for arg in args.iter_mut().filter(|arg| arg.name == PLUGINS_FLAG) {
        let mut plugins = Vec::from_iter(arg.value.split(',').filter(|name| !name.is_empty()));
        for required in ["NodeRestriction", "DenyServiceExternalIPs"] {
            if !plugins.contains(&required) {
                plugins.push(required);
            }
        }
        arg.value = plugins.join(",");
    }
    let disables = |arg: &Arg| arg.name == "disable-admission-plugins" && arg.value.contains("PodSecurity");
    ensure!(
        !args.iter().any(disables),
        "the hardened profile needs the PodSecurity admission plugin"
    );
    ensure!(
        is_enabled(settings),
        "the hardened profile sets {ADMISSION_FLAG} itself: remove it from apiServer.extraArgs, and add your plugins' \
         settings to {ADMISSION_FILE} afterwards"
    );
    Ok(())
}

/// The paths that the API server's user must own, so that it needs no capability to reach them.
pub(crate) fn owned_paths(settings: &Settings) -> Vec<String> {
    let paths = files(&settings.layout)
        .map(|(_, path, _)| path)
        .into_iter()
        .chain([audit_dir(&settings.layout)]);
    paths
        .filter(|_| is_enabled(settings))
        .map(|path| path.display().to_string())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enabled_with(name: &str, value: &str) -> anyhow::Result<Vec<String>> {
        let mut settings = crate::testing::sample();
        settings.cluster.config.api_server.extra_args = vec![Arg::new(name, value)];
        enable(&mut settings)?;
        enable(&mut settings)?;
        let args = settings.cluster.config.api_server.extra_args.into_iter();
        Ok(args.filter(|arg| arg.name == name).map(|arg| arg.value).collect())
    }

    #[test]
    fn combines_with_the_operators_flags_or_refuses_them() {
        assert_eq!(enabled_with("audit-log-maxage", "7").unwrap(), ["7"]);
        assert_eq!(
            enabled_with(PLUGINS_FLAG, "AlwaysPullImages").unwrap(),
            ["AlwaysPullImages,NodeRestriction,DenyServiceExternalIPs"]
        );
        assert!(enabled_with(ADMISSION_FLAG, "/etc/own.yaml").is_err());
        assert!(enabled_with("disable-admission-plugins", "PodSecurity").is_err());
    }
}
