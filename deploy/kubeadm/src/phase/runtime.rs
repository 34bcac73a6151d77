//! The container runtime's side of a node: CRI and CNI checks, and the pause image.

use std::path::Path;

use serde_json::Value;

use super::preflight::Failure;
use crate::host::system::Distribution;
use crate::host::{cri, plugin_link};
use crate::io::output::{say, warn};
use crate::io::{files, process};
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::pause_image::{self, PauseImage};

/// The endpoint of the first known runtime that has a socket.
pub fn detect_socket(layout: &Layout) -> String {
    let known = [
        layout.runtime_socket(),
        "/run/crio/crio.sock".into(),
        "/run/cri-dockerd.sock".into(),
    ];
    let found = known.iter().find(|socket| layout.is_local() || socket.exists());
    format!("unix://{}", found.unwrap_or(&known[0]).display())
}

/// Checks that the runtime serves CRI and finds the plugins that the pod network needs.
pub async fn check(settings: &Settings) -> Option<Failure> {
    let socket = &settings.node.cri_socket;
    let config = match cri::configuration(socket).await {
        Ok(config) => config,
        Err(error) => {
            let disabled = error
                .downcast_ref::<tonic::Status>()
                .is_some_and(|status| status.code() == tonic::Code::Unimplemented);
            let why = if disabled {
                format!(
                    "{socket} does not serve CRI: remove \"cri\" from disabled_plugins: run \
                     'sed -i -E \"/^disabled_plugins/s/.[a-z1.]*cri.,?//\" /etc/containerd/config.toml && \
                     systemctl restart containerd'"
                )
            } else {
                let advice = start_advice(socket, settings.manager, process::find("containerd").is_some());
                format!(
                    "could not connect to the container runtime: {socket}: {}: {advice}, or pass --cri-socket",
                    error.root_cause()
                )
            };
            return Some(Failure::new("CRI", why));
        }
    };
    if settings.cluster.keelson.network.disabled {
        if let Some(problem) = foreign_plugins_unreachable(&config["cni"]) {
            warn(problem);
        }
        return None;
    }
    for file in files::entries(&settings.layout.cni_conf()) {
        let is_read = file
            .extension()
            .is_some_and(|end| end == "conf" || end == "conflist" || end == "json");
        if is_read && !files::name(&file).contains("keelson") {
            warn(format!(
                "{} configures another pod network: remove it, or init with --skip-phases=addon/network",
                file.display()
            ));
        }
    }
    // CRI-O does not report its directories, so only its default can be checked.
    if socket.contains("crio")
        && let Some(problem) = missing_plugins(&serde_json::json!({"binDir": "/opt/cni/bin"}))
    {
        warn(format!("unless CRI-O's plugin_dirs is set, {problem}"));
    }
    missing_plugins(&config["cni"]).map(|problem| Failure::new("CNI", problem))
}

/// `deploy/up.sh` and `tests/run.sh` install containerd with its service off, and a node needs it at every boot.
fn start_advice(socket: &str, manager: ServiceManager, has_containerd: bool) -> &'static str {
    if !socket.ends_with("/run/containerd/containerd.sock") {
        "start it"
    } else if !has_containerd {
        "install containerd"
    } else if manager == ServiceManager::Systemd {
        "run 'systemctl enable --now containerd'"
    } else {
        "start containerd"
    }
}

/// Whether the runtime gives containers SELinux labels, if it says so.
pub(super) async fn labels_containers(settings: &Settings) -> Option<bool> {
    let socket = (!settings.layout.is_local()).then_some(&settings.node.cri_socket)?;
    cri::configuration(socket).await.ok()?["enableSelinux"].as_bool()
}

/// The directories in which the runtime looks for CNI plugins.
fn plugin_dirs(cni: &Value) -> Vec<&str> {
    let named = cni["binDirs"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&cni["binDir"]]);
    named
        .filter_map(Value::as_str)
        .filter(|dir| !dir.is_empty())
        .collect()
}

/// Other pod networks install their plugins into one fixed directory, and also need the standard ones.
fn foreign_plugins_unreachable(cni: &Value) -> Option<String> {
    let dirs = plugin_dirs(cni);
    let first = dirs.first()?;
    let is_reached = |dir: &Path| dir == Path::new("/opt/cni/bin") || plugin_link::reaches(dir);
    if dirs.iter().map(Path::new).any(is_reached) {
        return missing_plugins(cni);
    }
    let setting = if cni.get("binDirs").is_some() {
        "bin_dirs"
    } else {
        "bin_dir"
    };
    Some(format!(
        "the runtime looks for CNI plugins in {first}, but most pod networks install theirs into /opt/cni/bin: \
         run 'mkdir -p /opt/cni/bin && ln -s {first}/* /opt/cni/bin', set {setting} to /opt/cni/bin in \
         /etc/containerd/config.toml, and restart containerd"
    ))
}

fn missing_plugins(cni: &Value) -> Option<String> {
    let dirs = plugin_dirs(cni);
    let first = dirs.first()?;
    let missing = ["bridge", "host-local", "loopback"].into_iter().find(|plugin| {
        !dirs
            .iter()
            .any(|dir| plugin_link::resolve(dir.as_ref()).join(plugin).exists())
    })?;
    let packaged = plugin_link::packaged().components().as_path();
    let fix = if packaged.join(missing).exists() {
        format!("run 'mkdir -p {first} && ln -s {}/* {first}'", packaged.display())
    } else {
        let install =
            Distribution::observe().install("containernetworking-plugins", "containernetworking-plugins");
        format!("{install}, or unpack a release of github.com/containernetworking/plugins into {first}")
    };
    Some(format!(
        "the runtime looks for CNI plugins in {first}, which has no {missing}: {fix}"
    ))
}

/// If containerd lacks its sandbox image, imports the packaged one under that name, so that no registry is needed.
pub async fn import_pause_image(settings: &Settings) -> anyhow::Result<()> {
    if let Some(PauseImage {
        name,
        was_imported: true,
    }) = pause_image::ensure(settings).await?
    {
        say(
            "kubelet-start",
            format!("Imported Keelson's pause image as {name}"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_if_another_networks_plugins_would_not_be_found() {
        let problem = foreign_plugins_unreachable(&serde_json::json!({"binDir": "/nowhere/cni"}));
        assert!(problem.unwrap().contains("ln -s /nowhere/cni/* /opt/cni/bin"));
        assert_eq!(foreign_plugins_unreachable(&Value::Null), None);
    }
    use serde_json::json;

    #[test]
    fn names_the_command_that_starts_an_installed_containerd() {
        use ServiceManager::{Supervisor, Systemd};
        let containerd = "unix:///run/containerd/containerd.sock";
        for (socket, manager, is_installed, expected) in [
            (
                containerd,
                Systemd,
                true,
                "run 'systemctl enable --now containerd'",
            ),
            (containerd, Systemd, false, "install containerd"),
            (containerd, Supervisor, true, "start containerd"),
            ("unix:///run/crio/crio.sock", Systemd, true, "start it"),
        ] {
            assert_eq!(start_advice(socket, manager, is_installed), expected);
        }
    }

    #[test]
    fn plugins_must_be_where_the_runtime_looks() {
        let dir = tempfile::tempdir().unwrap();
        assert!(missing_plugins(&json!({"binDir": dir.path()})).is_some());
        for plugin in ["bridge", "host-local", "loopback"] {
            std::fs::write(dir.path().join(plugin), "").unwrap();
        }
        assert!(missing_plugins(&json!({"binDir": "", "binDirs": ["/nowhere", dir.path()]})).is_none());
        assert!(missing_plugins(&Value::Null).is_none());
    }
}
