//! The files that give containerd or CRI-O the cluster's registry setting.
//!
//! The administrator's files are never changed. CRI-O has drop-in directories. containerd has none that merges, so a
//! unit drop-in starts it with a copy of its configuration, to which the setting is added.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine;
use serde_json::json;
use toml::{Table, Value};

use super::units::argument;
use crate::model::layout::Layout;
use crate::model::registries::{ALL, Endpoint, Registries};
use crate::model::settings::Settings;

const HEADER: &str =
    "# Written by keelson-agent from the cluster's registry setting; see 'kubeadm registry'.\n";
/// The name of each file in a directory that is not ours. It sorts last, and so wins.
pub const DROP_IN: &str = "zz-keelson-registries.conf";
/// It names the release's directory, and must not make each upgrade restart containerd.
pub const REFRESH_DROP_IN: &str = "zz-keelson-registries-refresh.conf";
pub const CA_NAME: &str = "keelson-registries.crt";
/// Names below the node's registries directory.
pub const HOSTS: &str = "hosts";
pub const CONTAINERD_CONFIG: &str = "containerd.toml";
pub const CRIO_CERTS: &str = "/etc/containers/certs.d";
pub const CRIO_REGISTRIES: &str = "/etc/containers/registries.conf.d";
pub const CRIO_CONFIG: &str = "/etc/crio/crio.conf.d";

/// From this version on, containerd takes an empty `config_path` for these directories, but does not dump them.
const IMPLIED_HOSTS_SINCE: [u32; 3] = [2, 2, 2];
const IMPLIED_HOSTS: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";

/// Contents by path. Only those below the node's registries directory hold secrets.
pub type Files = BTreeMap<PathBuf, String>;

/// How the administrator has set containerd up.
pub struct Containerd {
    /// The words of its `ExecStart`, without the flag that names the configuration.
    pub command: Vec<String>,
    /// The output of `containerd config dump`.
    pub dump: String,
    pub version: Option<[u32; 3]>,
}

pub fn drop_in_dir(layout: &Layout, unit: &str) -> PathBuf {
    layout.units().join(format!("{unit}.service.d"))
}

fn quoted(text: impl std::fmt::Display) -> Value {
    Value::String(text.to_string())
}

pub fn for_containerd(
    settings: &Settings,
    setting: &Registries,
    found: &Containerd,
) -> anyhow::Result<Files> {
    let (dir, units) = (
        settings.layout.registries(),
        drop_in_dir(&settings.layout, "containerd"),
    );
    let (hosts, config) = (dir.join(HOSTS), dir.join(CONTAINERD_CONFIG));
    let mut files = Files::from([(config.clone(), containerd_config(setting, found, &hosts)?)]);
    for (host, registry) in &setting.registries {
        files.extend(
            registry
                .ca
                .as_ref()
                .map(|ca| (hosts.join(host).join("ca.crt"), format!("{ca}\n"))),
        );
        let mirrors = setting.mirrors(host)?;
        // An entry with only a login leaves the administrator's file for that host in effect.
        if !mirrors.is_empty() || registry.has_transport_options() {
            let text = hosts_toml(setting, &setting.endpoint(host), &mirrors, &hosts);
            let name = if host == ALL { "_default" } else { host };
            files.insert(hosts.join(name).join("hosts.toml"), text);
        }
    }
    let environment = proxy_environment(settings, setting, &mut files);
    let (command, config) = (found.command.join(" "), argument(&config.to_string_lossy()));
    files.insert(
        units.join(DROP_IN),
        format!("{HEADER}[Service]\n{environment}ExecStart=\nExecStart={command} --config {config}\n"),
    );
    if !settings.layout.is_local() {
        let kubeadm = argument(&settings.bin_dir.join("kubeadm").to_string_lossy());
        files.insert(
            units.join(REFRESH_DROP_IN),
            format!("{HEADER}[Service]\nExecStartPre=-{kubeadm} registry refresh\n"),
        );
    }
    Ok(files)
}

/// The table at a path, created if it is missing.
fn table_at<'a>(root: &'a mut Table, path: &[&str]) -> anyhow::Result<&'a mut Table> {
    path.iter().try_fold(root, |table, key| {
        let value = table.entry(*key).or_insert_with(|| Table::new().into());
        value
            .as_table_mut()
            .with_context(|| format!("{key} is not a table in containerd's configuration"))
    })
}

fn parse_dump(dump: &str) -> anyhow::Result<Table> {
    // The parser's error would quote a line, which may hold a password.
    dump.parse()
        .ok()
        .context("'containerd config dump' did not print TOML")
}

fn images_plugin(config: &mut Table) -> anyhow::Result<&mut Table> {
    let is_split = config.get("version").and_then(Value::as_integer) > Some(2);
    let plugin = if is_split {
        "io.containerd.cri.v1.images"
    } else {
        "io.containerd.grpc.v1.cri"
    };
    table_at(config, &["plugins", plugin])
}

fn registry_table(config: &str) -> anyhow::Result<serde_json::Value> {
    Ok(json!(images_plugin(&mut parse_dump(config)?)?.get("registry")))
}

/// Checks that containerd's dump of our configuration still names our hosts directory.
pub fn require_understood(written: &str, dump: &str) -> anyhow::Result<()> {
    ensure!(
        registry_table(written)?["config_path"] == registry_table(dump)?["config_path"],
        "containerd replaces registry.config_path: remove it from the files that containerd imports"
    );
    Ok(())
}

/// The hosts whose logins are missing from containerd's dump of our configuration. It leaves out the fields that it no
/// longer knows, and has deprecated `registry.configs`.
pub fn ignored_logins(written: &str, dump: &str) -> anyhow::Result<Vec<String>> {
    let (written, used) = (registry_table(written)?, registry_table(dump)?);
    let mut hosts = Vec::new();
    for (host, entry) in written["configs"].as_object().into_iter().flatten() {
        if entry["auth"]["password"] != used["configs"][host]["auth"]["password"] {
            hosts.push(host.clone());
        }
    }
    Ok(hosts)
}

fn containerd_config(setting: &Registries, found: &Containerd, hosts: &Path) -> anyhow::Result<String> {
    let mut config = parse_dump(&found.dump)?;
    // The dump includes them, and importing them again would undo the additions.
    config.remove("imports");
    let plugin = images_plugin(&mut config)?;
    // The transfer service of containerd 2.1 supports neither logins nor a list of directories.
    if let Some(local) = plugin.get_mut("use_local_image_pull") {
        *local = true.into();
    }
    let registry = table_at(plugin, &["registry"])?;
    let has_mirrors = !table_at(registry, &["mirrors"])?.is_empty();
    let has_tls = table_at(registry, &["configs"])?
        .values()
        .any(|host| host.get("tls").is_some());
    ensure!(
        !has_mirrors && !has_tls,
        "containerd's configuration has the deprecated registry.mirrors or registry.configs.*.tls, which cannot be \
         combined with the cluster's setting: move them into it, and restart containerd and keelson-agent"
    );
    let theirs = registry
        .get("config_path")
        .and_then(Value::as_str)
        .filter(|paths| !paths.is_empty())
        .or((found.version >= Some(IMPLIED_HOSTS_SINCE)).then_some(IMPLIED_HOSTS))
        .unwrap_or_default();
    let paths = format!("{}:{theirs}", hosts.display());
    registry.insert("config_path".to_owned(), paths.trim_end_matches(':').into());
    for (host, entry) in &setting.registries {
        if let Some((username, password)) = entry.login() {
            let auth = table_at(registry, &["configs", setting.endpoint(host).server(), "auth"])?;
            *auth = Table::from_iter(
                [("username", username), ("password", password)].map(|(k, v)| (k.to_owned(), v.into())),
            );
        }
    }
    Ok(format!("{HEADER}{config}"))
}

/// Written as text, because the order of the tables is the order in which containerd tries them.
fn hosts_toml(setting: &Registries, own: &Endpoint, mirrors: &[Endpoint], hosts: &Path) -> String {
    let tls = |endpoint: &Endpoint| {
        let entry = setting.of(&endpoint.host);
        let ca = entry.ca.map(|_| {
            format!(
                "ca = {}\n",
                quoted(hosts.join(&endpoint.host).join("ca.crt").display())
            )
        });
        ca.unwrap_or_default()
            + if entry.insecure_skip_verify {
                "skip_verify = true\n"
            } else {
                ""
            }
    };
    let server = (own.host != ALL).then(|| format!("server = {}\n", quoted(own.origin())));
    // containerd 1.6 rejects a file without the table `host`.
    let mut text = format!("{HEADER}{}{}\n[host]\n", server.unwrap_or_default(), tls(own));
    let mut seen = BTreeSet::new();
    for mirror in mirrors.iter().filter(|mirror| seen.insert(*mirror)) {
        text += &format!(
            "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = true\n{}",
            quoted(format!("{}/v2{}", mirror.origin(), mirror.prefix)),
            tls(mirror)
        );
    }
    text
}

pub fn for_crio(settings: &Settings, setting: &Registries) -> anyhow::Result<Files> {
    ensure!(
        !setting.registries.contains_key(ALL),
        "CRI-O has no mirrors for \"*\": name each registry"
    );
    let (mut files, mut text, mut logins) = (Files::new(), HEADER.to_owned(), serde_json::Map::new());
    let location = |endpoint: &Endpoint| {
        let insecure = endpoint.plain_http || setting.of(&endpoint.host).insecure_skip_verify;
        let place = quoted(format!("{}{}", endpoint.host, endpoint.prefix));
        format!("location = {place}\ninsecure = {insecure}\n")
    };
    for (host, registry) in &setting.registries {
        let mirrors = setting.mirrors(host)?;
        if !mirrors.is_empty() || registry.insecure_skip_verify || registry.plain_http {
            text += &format!("\n[[registry]]\n{}", location(&setting.endpoint(host)));
            text.extend(
                mirrors
                    .iter()
                    .map(|mirror| format!("\n[[registry.mirror]]\n{}", location(mirror))),
            );
        }
        let ca_file = Path::new(CRIO_CERTS).join(host).join(CA_NAME);
        files.extend(registry.ca.as_ref().map(|ca| (ca_file, format!("{ca}\n"))));
        logins.extend(registry.login().map(|(username, password)| {
            let auth = base64::prelude::BASE64_STANDARD.encode(format!("{username}:{password}"));
            (host.clone(), json!({"auth": auth}))
        }));
    }
    files.insert(Path::new(CRIO_REGISTRIES).join(DROP_IN), text);
    if !logins.is_empty() {
        let auth_file = settings.layout.registries().join("auth.json");
        let config = format!(
            "{HEADER}[crio.image]\nglobal_auth_file = {}\n",
            quoted(auth_file.display())
        );
        files.insert(Path::new(CRIO_CONFIG).join(DROP_IN), config);
        files.insert(auth_file, json!({"auths": logins}).to_string());
    }
    let environment = proxy_environment(settings, setting, &mut files);
    if !environment.is_empty() {
        files.insert(
            drop_in_dir(&settings.layout, "crio").join(DROP_IN),
            format!("{HEADER}[Service]\n{environment}"),
        );
    }
    Ok(files)
}

/// Adds the proxy's environment file, and returns the unit's line for it. A unit's own lines are public.
fn proxy_environment(settings: &Settings, setting: &Registries, files: &mut Files) -> String {
    let Some(proxy) = &setting.proxy else {
        return String::new();
    };
    let cluster = &settings.cluster;
    let (pods, services, domain) = (cluster.pod_cidr(), cluster.service_cidr(), cluster.dns_domain());
    let own = format!("localhost,127.0.0.0/8,::1,{pods},{services},.svc,.{domain}");
    let direct = [&[own][..], &proxy.no_proxy].concat().join(",");
    let (path, url) = (settings.layout.registries().join("proxy.env"), &proxy.url);
    let line = format!("EnvironmentFile=-{}\n", path.display());
    files.insert(
        path,
        format!("HTTP_PROXY={url}\nHTTPS_PROXY={url}\nNO_PROXY={direct}\n"),
    );
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse_registries;
    use crate::testing::sample;

    const SETTING: &str = r#"
registries:
  docker.io: {mirrors: [z.example/v2/hub/, "http://a.example:81"], username: me, password: "p\"\n[x]"}
  z.example: {insecureSkipVerify: true}
proxy: {url: "http://u:hunter2@p.example:3128", noProxy: [z.example]}"#;

    fn containerd(dump: &str) -> anyhow::Result<Files> {
        let found = Containerd {
            command: vec!["/usr/bin/containerd".to_owned()],
            dump: dump.to_owned(),
            version: None,
        };
        for_containerd(&sample(), &parse_registries(SETTING).unwrap(), &found)
    }

    fn file<'a>(files: &'a Files, path: &str) -> &'a str {
        &files[Path::new(path)]
    }

    #[test]
    fn containerd_keeps_the_administrators_settings() {
        for (version, plugin) in [
            (2, "io.containerd.grpc.v1.cri"),
            (3, "io.containerd.cri.v1.images"),
        ] {
            let dump = format!(
                "version = {version}\nroot = '/r'\nimports = ['/c']\n[plugins.'{plugin}'.registry]\n\
                 config_path = '/own'"
            );
            let files = containerd(&dump).unwrap();
            let config: Table = file(&files, "/x/registries/containerd.toml").parse().unwrap();
            assert_eq!(
                (config["root"].as_str(), config.get("imports")),
                (Some("/r"), None)
            );
            let registry = &config["plugins"][plugin]["registry"];
            assert_eq!(registry["config_path"].as_str(), Some("/x/registries/hosts:/own"));
            assert_eq!(
                registry["configs"]["registry-1.docker.io"]["auth"]["password"].as_str(),
                Some("p\"\n[x]")
            );
        }
    }

    #[test]
    fn containerd_tries_mirrors_in_order() {
        let files = containerd("version = 2").unwrap();
        let hosts = file(&files, "/x/registries/hosts/docker.io/hosts.toml");
        let tables = Vec::from_iter(hosts.lines().filter(|line| line.starts_with("[host.")));
        assert_eq!(
            tables,
            [
                r#"[host."https://z.example/v2/hub"]"#,
                r#"[host."http://a.example:81/v2"]"#
            ]
        );
        let hosts: Table = hosts.parse().unwrap();
        assert_eq!(
            hosts["host"]["https://z.example/v2/hub"]["skip_verify"].as_bool(),
            Some(true)
        );
        assert_eq!(hosts.get("skip_verify"), None);
    }

    #[test]
    fn deprecated_mirrors_are_refused_as_containerd_would_not_start() {
        let dump = "version = 2\n[plugins.'io.containerd.grpc.v1.cri'.registry.mirrors.'docker.io']\nendpoint = ['x']";
        assert!(containerd(dump).err().unwrap().to_string().contains("deprecated"));
    }

    #[test]
    fn crio_gets_drop_ins() {
        let files = for_crio(&sample(), &parse_registries(SETTING).unwrap()).unwrap();
        let config: Table = files[&Path::new(CRIO_REGISTRIES).join(DROP_IN)].parse().unwrap();
        let expected = json!([
            {"location": "docker.io", "insecure": false, "mirror": [
                {"location": "z.example/hub", "insecure": true},
                {"location": "a.example:81", "insecure": true},
            ]},
            {"location": "z.example", "insecure": true},
        ]);
        assert_eq!(json!(config["registry"]), expected);
        assert_eq!(
            file(&files, "/x/registries/auth.json"),
            r#"{"auths":{"docker.io":{"auth":"bWU6cCIKW3hd"}}}"#
        );
    }

    #[test]
    fn secrets_stay_in_the_private_directory() {
        let crio = for_crio(&sample(), &parse_registries(SETTING).unwrap()).unwrap();
        for files in [containerd("version = 2").unwrap(), crio] {
            assert!(file(&files, "/x/registries/proxy.env").ends_with(".svc,.cluster.local,z.example\n"));
            for (path, text) in files
                .iter()
                .filter(|(path, _)| !path.starts_with("/x/registries"))
            {
                assert!(
                    !["hunter2", "[x]", "bWU6"]
                        .iter()
                        .any(|secret| text.contains(secret)),
                    "{path:?}"
                );
            }
        }
    }

    #[test]
    fn wildcard_mirrors_serve_registries_without_their_own() {
        let text = "registries: {'*': {mirrors: [all.example]}, a.example: {plainHTTP: true}, \
                    b.example: {mirrors: [c]}}";
        let setting = parse_registries(text).unwrap();
        let found = Containerd {
            command: Vec::new(),
            dump: "version = 2".to_owned(),
            version: None,
        };
        let files = for_containerd(&sample(), &setting, &found).unwrap();
        let hosts = ["_default", "a.example", "b.example"]
            .map(|name| file(&files, &format!("/x/registries/hosts/{name}/hosts.toml")));
        assert_eq!(
            hosts.map(|text| text.contains("all.example")),
            [true, true, false]
        );
        assert!(!hosts[0].contains("server ="));
        assert!(for_crio(&sample(), &setting).is_err());
    }

    #[test]
    fn implied_host_directories_stay_in_effect() {
        for (version, expected) in [
            ([2, 1, 9], "\"/h\""),
            ([2, 2, 2], "\"/h:/etc/containerd/certs.d:/etc/docker/certs.d\""),
        ] {
            let found = Containerd {
                command: Vec::new(),
                dump: "version = 3\n[plugins.'io.containerd.cri.v1.images'.registry]\nconfig_path = ''"
                    .to_owned(),
                version: Some(version),
            };
            let config =
                containerd_config(&parse_registries(SETTING).unwrap(), &found, "/h".as_ref()).unwrap();
            assert!(config.contains(expected), "{config}");
        }
    }

    #[test]
    fn notices_a_field_that_containerd_drops() {
        let files = containerd("version = 3").unwrap();
        let written = file(&files, "/x/registries/containerd.toml");
        require_understood(written, written).unwrap();
        let error = require_understood(written, &written.replace("config_path", "other")).unwrap_err();
        assert!(error.to_string().contains("replaces"), "{error}");
    }

    #[test]
    fn ignored_logins_do_not_refuse_the_mirrors() {
        let files = containerd("version = 3").unwrap();
        let written = file(&files, "/x/registries/containerd.toml");
        assert!(ignored_logins(written, written).unwrap().is_empty());
        let dump = written.replace("configs", "other");
        require_understood(written, &dump).unwrap();
        assert_eq!(ignored_logins(written, &dump).unwrap(), ["registry-1.docker.io"]);
    }
}
