//! `kubeadm diagnose`: a support bundle of this node. It reads no key, kubeconfig or Secret, and works without the API.

mod redaction;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use jiff::Timestamp;
use serde_json::json;

use self::redaction::Redactor;
use crate::host::{certs, services};
use crate::io::text::describe;
use crate::io::{files, process, yaml};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::status::observe;
use crate::operations::status::verdict::Verdict;
use crate::render::units;

/// The end of a longer log or output is kept.
const ENTRY_BYTES_MAX: u64 = 2 << 20;
const JOURNAL_LINES: &str = "--lines=5000";
const COMMAND_LIMIT: &str = "20s";
/// Each entry of `host/`, and the command that prints it.
const COMMANDS: [(&str, &[&str]); 8] = [
    ("addresses", &["ip", "-details", "address"]),
    ("routes-ipv4", &["ip", "-4", "route", "show", "table", "all"]),
    ("routes-ipv6", &["ip", "-6", "route", "show", "table", "all"]),
    ("routing-rules", &["ip", "rule"]),
    ("nftables", &["nft", "list", "ruleset"]),
    (
        "listeners",
        &["ss", "--listening", "--numeric", "--tcp", "--udp", "--processes"],
    ),
    ("disks", &["df", "--local", "--human-readable"]),
    ("kernel", &["uname", "--all"]),
];

/// An entry's name and text. The error of one that cannot be collected takes its place.
type Entry = (String, anyhow::Result<String>);

/// Writes the bundle to a new file that only its owner can read.
pub(crate) async fn write(settings: &Settings, path: &Path) -> anyhow::Result<()> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let file = file.with_context(|| format!("create {}", path.display()))?;
    let mut entries = match observe::from_node(settings).await {
        Ok(seen) => {
            let verdict = Verdict::of(&seen);
            let json = format!("{:#}", verdict.to_json());
            vec![
                ("status.txt".into(), Ok(verdict.render(seen.now))),
                ("status.json".into(), Ok(json)),
            ]
        }
        Err(error) => vec![("status.txt".into(), Err(error))],
    };
    entries.extend(COMMANDS.map(|(name, command)| (format!("host/{name}.txt"), run(command))));
    pack(settings, entries, file)
        .inspect_err(|_| drop(files::remove_file(path)))
        .with_context(|| format!("write {}", path.display()))
}

/// Adds the node's settings, units and logs to the entries, and writes all of them without secrets.
fn pack(settings: &Settings, mut entries: Vec<Entry>, file: File) -> anyhow::Result<()> {
    let (layout, now) = (&settings.layout, Timestamp::now());
    let mut redactor = Redactor::new()?;
    entries.push((
        "version.txt".into(),
        Ok(format!("{}\n{now}\n", keelson_base::version::FULL)),
    ));
    entries.push(("certificates.txt".into(), certs::render_expiration(layout, now)));
    entries.push((
        "settings/node.json".into(),
        Ok(format!("{:#}", redactor.document(json!(settings)))),
    ));
    let mut documents = vec![
        layout.kubelet_config(),
        layout.proxy_config(),
        layout.api_servers(),
    ];
    documents.retain(|path| path.exists());
    for path in documents {
        let document = files::read(&path).and_then(|text| Ok(yaml::parse(&text)?));
        let text = document.map(|document| yaml::render(&redactor.document(document)));
        entries.push((format!("settings/{}", files::name(&path)), text));
    }
    let present = services::present(layout, units::ALL);
    for unit in &present {
        entries.push((
            format!("units/{unit}.service"),
            files::read(&services::unit_file(layout, unit)),
        ));
    }
    for unit in present.into_iter().chain(["containerd"]) {
        let log = match settings.manager {
            ServiceManager::Systemd => run(&[
                "journalctl",
                "--output=short-iso-precise",
                JOURNAL_LINES,
                "--unit",
                unit,
            ]),
            _ => File::open(layout.log().join(format!("{unit}.log")))
                .map_err(Into::into)
                .and_then(tail),
        };
        entries.push((format!("logs/{unit}.log"), log));
    }
    let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(
        file,
        flate2::Compression::default(),
    ));
    for (name, text) in entries {
        let text =
            redactor.text(&text.unwrap_or_else(|error| format!("not collected: {}\n", describe(&error))));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len().try_into()?);
        header.set_mode(0o600);
        header.set_mtime(now.as_second().try_into()?);
        archive.append_data(
            &mut header,
            format!("keelson-{}/{name}", settings.node.name),
            text.as_bytes(),
        )?;
    }
    Ok(archive.into_inner()?.finish()?.sync_all()?)
}

/// The output of a command, including its errors.
fn run(command: &[&str]) -> anyhow::Result<String> {
    let program = process::find(command[0]).with_context(|| format!("{} is not installed", command[0]))?;
    // In memory, because a full disk is one of the faults to diagnose.
    let output = File::from(nix::sys::memfd::memfd_create(
        "output",
        nix::sys::memfd::MFdFlags::MFD_CLOEXEC,
    )?);
    Command::new("timeout")
        .args(["--signal=KILL", COMMAND_LIMIT])
        .arg(program)
        .args(&command[1..])
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .status()?;
    tail(output)
}

/// The last whole lines of a file. A cut line could hold a secret without the name that marks it.
fn tail(mut file: File) -> anyhow::Result<String> {
    let skipped = file.metadata()?.len().saturating_sub(ENTRY_BYTES_MAX);
    file.seek(SeekFrom::Start(skipped))?;
    let mut bytes = Vec::new();
    file.take(ENTRY_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(match skipped {
        0 => text.into_owned(),
        _ => format!(
            "[earlier lines left out]\n{}",
            text.split_once('\n').unwrap_or_default().1
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::pki::{Policy, ensure_ca};
    use crate::model::configuration::Arg;
    use crate::model::layout::Layout;

    #[test]
    fn bundle_has_logs_and_settings_but_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let mut settings = Settings {
            layout: layout.clone(),
            ..crate::testing::sample()
        };
        let server = &mut settings.cluster.config.api_server;
        server.extra_envs = vec![Arg::new("ANY", "SECRET one")];
        server.extra_args = vec![Arg::new("oidc-client-secret", "SECRET two"), Arg::new("v", "4")];
        settings.cluster.kubelet = Some(json!({"staticPodURLHeader": {"X-Any": ["SECRET three"]}}));
        for unit in units::of(&settings).unwrap() {
            for (path, text) in crate::phase::services::files_of(&settings, &unit).unwrap() {
                files::write_public(&path, &text).unwrap();
            }
        }
        ensure_ca(&layout.pki(), "ca", "kubernetes", Policy::default()).unwrap();
        let key = files::read(&layout.pki_file("ca.key")).unwrap();
        let log = format!(
            "{}\nstarted\nvalue SECRET one\n{key}join abcdef.0123456789abcdef\nAuthorization: Bearer SECRET4\n\
             https://user:SECRET5@proxy.example eyJhbGciOi.SECRET6.x-y password=\"SECRET 7\" \
             {{\"token\":\"SECRET8\"}}\n",
            "x".repeat(3 << 20)
        );
        files::write_public(&layout.log().join("kubelet.log"), &log).unwrap();

        let path = dir.path().join("bundle");
        pack(&settings, Vec::new(), File::create(&path).unwrap()).unwrap();
        let mut text = String::new();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(File::open(path).unwrap()));
        for entry in archive.entries().unwrap() {
            entry.unwrap().read_to_string(&mut text).unwrap();
        }
        for secret in ["SECRET", "0123456789abcdef", key.lines().nth(1).unwrap(), "xxxx"] {
            assert!(
                !text.contains(secret),
                "{:?}",
                text.lines().find(|line| line.contains(secret))
            );
        }
        for kept in [
            "started",
            "--v=4",
            "proxy.example",
            "abcdef.",
            "pki/apiserver.key",
            "CERTIFICATE AUTHORITY",
        ] {
            assert!(text.contains(kept), "{kept}");
        }
    }
}
