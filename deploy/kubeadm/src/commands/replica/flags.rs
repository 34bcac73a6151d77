//! The flags of a unit, with the paths that its extra volumes have on the host. A replica runs outside the sandbox.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use crate::io::{files, yaml};
use crate::model::configuration::{Arg, Volume, flag_value, parse_flags, path_on_host};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units;

const SOCKET_SCHEME: &str = "unix://";

pub(crate) struct Flags {
    pub(crate) args: Vec<Arg>,
    volumes: Vec<Volume>,
}

impl Flags {
    pub(crate) fn of(settings: &Settings, name: &str) -> anyhow::Result<Self> {
        let unit = units::of(settings)?.into_iter().find(|unit| unit.name == name);
        let unit = unit.with_context(|| format!("this node has no {name}"))?;
        let mut args = parse_flags(unit.command.iter().skip(1));
        // The supervisor mounts no volumes.
        let sandbox = unit
            .sandbox
            .filter(|_| settings.manager != ServiceManager::Supervisor);
        let volumes = sandbox.map(|sandbox| sandbox.volumes).unwrap_or_default();
        for arg in &mut args {
            arg.value = on_host(&volumes, &arg.value);
        }
        Ok(Self { args, volumes })
    }

    /// `None` if the flag is missing or empty.
    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        flag_value(&self.args, name).filter(|value| !value.is_empty())
    }

    /// The chosen flags. A configuration file that names a path in a volume, such as a KMS plugin's socket, is replaced
    /// by a copy in `dir` that names the host's path.
    pub(crate) fn for_replica(
        &self,
        dir: &Path,
        is_chosen: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Vec<Arg>> {
        let mut chosen = Vec::from_iter(self.args.iter().filter(|arg| is_chosen(&arg.name)).cloned());
        for arg in &mut chosen {
            let is_configuration = arg.name.ends_with("-config") || arg.name.ends_with("-config-file");
            // The server reports a file that is missing or invalid.
            let Some(original) = is_configuration.then(|| read_document(&arg.value)).flatten() else {
                continue;
            };
            let mut document = original.clone();
            move_paths(&self.volumes, &mut document);
            if document != original {
                let copy = dir.join(&arg.name);
                files::write_secret(&copy, &document.to_string())?;
                arg.value = copy.display().to_string();
            }
        }
        Ok(chosen)
    }
}

fn read_document(path: &str) -> Option<Value> {
    yaml::parse(&files::read(Path::new(path)).ok()?).ok()
}

fn move_paths(volumes: &[Volume], value: &mut Value) {
    match value {
        Value::String(text) => *text = on_host(volumes, text),
        Value::Array(items) => items.iter_mut().for_each(|item| move_paths(volumes, item)),
        Value::Object(fields) => fields.values_mut().for_each(|field| move_paths(volumes, field)),
        _ => {}
    }
}

/// Follows a path or a socket's URL into its innermost volume. Any other text stays as it is.
fn on_host(volumes: &[Volume], text: &str) -> String {
    let (scheme, seen) = match text.strip_prefix(SOCKET_SCHEME) {
        Some(path) => (SOCKET_SCHEME, Path::new(path)),
        None => ("", Path::new(text)),
    };
    path_on_host(volumes, seen).map_or_else(
        || text.to_owned(),
        |(path, _)| format!("{scheme}{}", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(host_path: &str, mount_path: &str) -> Volume {
        Volume {
            host_path: host_path.to_owned(),
            mount_path: mount_path.to_owned(),
            ..Volume::default()
        }
    }

    #[test]
    fn follows_a_path_into_its_innermost_volume() {
        let volumes = [
            volume("/srv/keys", "/keys"),
            volume("/srv/one.yaml", "/keys/a.yaml"),
        ];
        for (seen, expected) in [
            ("/keys/b.yaml", "/srv/keys/b.yaml"),
            ("/keys/a.yaml", "/srv/one.yaml"),
            ("/keys2/b.yaml", "/keys2/b.yaml"),
            ("Node,RBAC", "Node,RBAC"),
        ] {
            assert_eq!(on_host(&volumes, seen), expected);
        }
    }

    #[test]
    fn gives_the_replica_the_hosts_path_of_a_kms_socket() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.yaml");
        files::write_secret(&file, "providers: [{kms: {endpoint: 'unix:///kms/socket'}}]").unwrap();
        let flags = Flags {
            args: vec![
                Arg::new("encryption-provider-config", file.display().to_string()),
                Arg::new("audit-log-path", "/var/log/audit.log"),
            ],
            volumes: vec![volume("/run/vault", "/kms")],
        };
        let chosen = flags
            .for_replica(dir.path(), |name| name.starts_with("encryption"))
            .unwrap();
        assert_eq!(chosen.len(), 1);
        let copy = read_document(&chosen[0].value).unwrap();
        assert_eq!(
            copy["providers"][0]["kms"]["endpoint"],
            "unix:///run/vault/socket"
        );
    }
}
