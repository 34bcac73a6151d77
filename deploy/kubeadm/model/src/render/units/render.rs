//! The text of a unit file: quoting, restart policy and sandbox.

use std::path::Path;

use keelson_base::fatal;

use super::{Sandbox, Unit, access};
use crate::model::addons::optional::{INGRESS, INGRESS_CONTROLLER};
use crate::model::store;

/// The start of every unit file.
pub const HEADER: &str = "# Written by kubeadm and replaced on upgrade.";

/// Marks a unit that passes its listening sockets to its next process.
pub const RESTART_SIGNAL: &str = "RestartKillSignal=SIGHUP";

pub(super) const STORE_USER: &str = "keelson-store";
/// What the store keeps in its data directory.
const STORE_FILES: &str = "member member.* recovering fixtures lock";

/// Restrictions shared by every sandboxed unit.
const CONFINED: &str = "NoNewPrivileges=yes
ProtectHome=read-only
ProtectControlGroups=yes
ProtectKernelLogs=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native";

/// Further restrictions for units that need no privileges.
const UNPRIVILEGED: &str = "ProtectSystem=strict
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectClock=yes
ProtectHostname=yes
ProtectProc=invisible
PrivateDevices=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
UMask=0077";

/// Renders a unit file.
pub fn render(unit: &Unit) -> String {
    let after: String = unit.after.iter().map(|name| format!(" {name}.service")).collect();
    let mut command: Vec<String> = unit.command.iter().map(|word| argument(word)).collect();
    let mut lines = environment(unit);
    if let Some((file, variable)) = unit.extra_args_from {
        let [rhel, debian] = super::KUBELET_FLAG_FILES;
        lines.extend((file == debian).then(|| format!("EnvironmentFile=-{rhel}")));
        lines.push(format!("EnvironmentFile=-{file}"));
        command.push(format!("${variable}"));
    }
    lines.push(format!("ExecStart={}", command.join(" \\\n    ")));
    lines.push("Restart=always\nRestartSec=200ms\nTimeoutStartSec=infinity\nTimeoutStopSec=30s".to_owned());
    lines.push(format!("LimitNOFILE=1048576\nOOMScoreAdjust={}", unit.oom_score));
    lines.extend(fatal_directory(unit));
    lines.extend(ingress_settings(unit));
    if unit.watchdog {
        // Long enough for a starved host, where a restart only adds load. Failover does not wait for it.
        // SIGABRT, the default, does not end a stopped process and would dump keys to disk.
        lines.push("WatchdogSec=180s\nWatchdogSignal=SIGKILL".to_owned());
    }
    lines.push(
        if unit.leaves_children {
            "KillMode=process\nDelegate=yes"
        } else {
            "KillMode=mixed"
        }
        .to_owned(),
    );
    if let Some(confined) = &unit.sandbox {
        lines.extend(hand_over(confined, id_dir(unit)));
        lines.extend(grant_access(unit));
        lines.extend(sandbox(confined, id_dir(unit)));
    }
    format!(
        "{HEADER} Put local changes in a drop-in.\n\
         [Unit]\nDescription={}\nDocumentation=man:kubeadm(1)\nWants=network-online.target\n\
         After=network-online.target{after}\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=notify\nNotifyAccess=main\n{}\n\n[Install]\nWantedBy=multi-user.target\n",
        unit.description,
        lines.join("\n"),
    )
}

/// Renders a unit file that runs `commands` once, with the user, environment and sandbox of `unit`.
pub fn render_trial(unit: &Unit, commands: &[Vec<String>], log: &Path) -> String {
    let mut lines = environment(unit);
    lines.extend(fatal_directory(unit));
    // The caller reads the fatal error after the unit has ended.
    lines.push("RuntimeDirectoryPreserve=yes".to_owned());
    for command in commands {
        let words = Vec::from_iter(command.iter().map(|word| argument(word)));
        lines.push(format!("ExecStart={}", words.join(" ")));
    }
    lines.extend(
        unit.sandbox
            .iter()
            .flat_map(|confined| sandbox(confined, id_dir(unit))),
    );
    format!(
        "[Unit]\nDescription=Trial of {}\nCollectMode=inactive-or-failed\n\n\
         [Service]\nType=oneshot\nTimeoutStartSec=120s\nStandardError=append:{}\n{}\n",
        unit.name,
        log.display(),
        lines.join("\n"),
    )
}

fn ingress_settings(unit: &Unit) -> Option<String> {
    if unit.name == INGRESS.unit {
        return Some(format!("{RESTART_SIGNAL}\nFileDescriptorStoreMax=16384"));
    }
    // Release 0.3 does not remove this unit, which would take the kubeconfig from that release's ingress.
    (unit.name == INGRESS_CONTROLLER && unit.sandbox.is_some()).then(|| {
        format!(
            "ExecCondition=+sh -c '! grep -qse --controller %E/systemd/system/{}.service'",
            INGRESS.unit
        )
    })
}

/// The directory of the fatal error lasts through restarts, and goes when the unit is stopped.
fn fatal_directory(unit: &Unit) -> Option<String> {
    let file = unit
        .environment
        .iter()
        .rfind(|variable| variable.name == fatal::FILE_VARIABLE)?;
    let (dir, _) = file.value.strip_prefix("/run/")?.rsplit_once('/')?;
    Some(format!(
        "RuntimeDirectory={}\nRuntimeDirectoryMode=0700\nRuntimeDirectoryPreserve=restart",
        quote(dir)
    ))
}

fn environment(unit: &Unit) -> Vec<String> {
    let assignments = unit
        .environment
        .iter()
        .map(|variable| format!("{}={}", variable.name, variable.value));
    assignments
        .map(|text| format!("Environment={}", quote(&text)))
        .collect()
}

/// The directory of the store's ID file, if the unit writes it.
fn id_dir(unit: &Unit) -> Option<&str> {
    let variable = unit
        .environment
        .iter()
        .find(|variable| variable.name == store::ID_FILE_VARIABLE)?;
    let (dir, _) = variable.value.rsplit_once('/')?;
    unit.sandbox
        .as_ref()?
        .writes
        .iter()
        .any(|path| path == dir)
        .then_some(dir)
}

/// A unit that writes the ID file creates its missing directories. That file keeps it from mistaking them for a new node's.
fn create_directories(sandbox: &Sandbox, id_dir: &str) -> Vec<String> {
    let create = |dir: &String| match dir == id_dir {
        // The API server reads the file as another user.
        true => format!("ExecStartPre=-+install -d -m 0755 {}", argument(dir)),
        false => format!("ExecStartPre=-+mkdir -p {}", argument(dir)),
    };
    sandbox.writes.iter().map(create).collect()
}

/// Makes the user the owner of its private files.
fn hand_over(sandbox: &Sandbox, id_dir: Option<&str>) -> Vec<String> {
    let mut lines = Vec::new();
    let Some(user) = sandbox.user else { return lines };
    lines.extend(
        id_dir
            .into_iter()
            .flat_map(|dir| create_directories(sandbox, dir)),
    );
    if !sandbox.owns.is_empty() {
        let paths: Vec<String> = sandbox.owns.iter().map(|path| argument(path)).collect();
        lines.push(format!(
            "ExecStartPre=-+chown {user} \\\n    {}",
            paths.join(" \\\n    ")
        ));
    }
    // With -R, chown does not follow links that the service may have put in its directory.
    for dir in sandbox.owns.iter().filter(|path| sandbox.writes.contains(path)) {
        let command = if user == STORE_USER && Some(dir.as_str()) != id_dir {
            // The data directory may be a disk that also holds backups or other users' files.
            let script = format!("cd \"$0\" && chown -Rf {user} {STORE_FILES}");
            format!("sh -c {} {}", argument(&script), argument(dir))
        } else {
            format!("chown -R {user} {}", argument(&format!("{dir}/")))
        };
        lines.push(format!("ExecStartPre=-+{command}"));
    }
    lines
}

/// A failure is ignored: the program then names the file that it cannot read.
fn grant_access(unit: &Unit) -> Option<String> {
    let kubeadm = Path::new(unit.command.first()?).with_file_name("kubeadm");
    let flags = Vec::from_iter(access::grants(unit).iter().map(|need| argument(&need.flag())));
    (!flags.is_empty()).then(|| {
        format!(
            "ExecStartPre={} {} --grant={} \\\n    {}",
            argument(&format!("-+{}", kubeadm.display())),
            access::COMMAND,
            access::user(unit),
            flags.join(" \\\n    ")
        )
    })
}

fn sandbox(sandbox: &Sandbox, id_dir: Option<&str>) -> Vec<String> {
    let capabilities = sandbox.capabilities.join(" ");
    let mut lines = vec![String::new(), format!("CapabilityBoundingSet={capabilities}")];
    if let Some(user) = sandbox.user {
        lines.push(format!("AmbientCapabilities={capabilities}\nUser={user}"));
        lines.push(UNPRIVILEGED.to_owned());
        if sandbox.capabilities.contains(&"CAP_SYS_ADMIN") {
            lines.push("SystemCallFilter=quotactl_fd".to_owned());
        }
        if sandbox.capabilities.contains(&"CAP_NET_RAW") {
            lines.push("RestrictAddressFamilies=AF_PACKET".to_owned());
        }
    } else {
        lines.push("ProtectSystem=yes".to_owned());
    }
    if sandbox.user.is_none() && sandbox.capabilities.contains(&"CAP_SYS_ADMIN") {
        lines.push(CONFINED.replace(
            "RestrictNamespaces=yes",
            "RestrictNamespaces=net\nSystemCallFilter=~@mount",
        ));
    } else {
        lines.push(CONFINED.to_owned());
    }
    // The agent must start even if its backup directory was deleted, and so must the commands that create directories.
    let optional = if sandbox.user.is_none() || id_dir.is_some() {
        "-"
    } else {
        ""
    };
    lines.extend(
        sandbox
            .writes
            .iter()
            .map(|path| format!("ReadWritePaths={}", quote(&format!("{optional}{path}")))),
    );
    lines.extend(
        sandbox
            .hides
            .iter()
            .map(|path| format!("InaccessiblePaths={}", quote(&format!("-{path}")))),
    );
    for volume in &sandbox.volumes {
        let key = if volume.read_only {
            "BindReadOnlyPaths"
        } else {
            "BindPaths"
        };
        lines.push(format!(
            "{key}={}:{}",
            quote(&volume.host_path),
            quote(&volume.mount_path)
        ));
    }
    lines
}

/// One word of a command line, where systemd also expands variables.
pub fn argument(word: &str) -> String {
    quote(&word.replace('$', "$$"))
}

/// Keeps systemd from splitting a word or expanding specifiers in it.
fn quote(word: &str) -> String {
    let word = word.replace('%', "%%");
    if !word.is_empty()
        && word
            .chars()
            .all(|c| c.is_ascii_graphic() && !"\"'\\;#".contains(c))
    {
        return word;
    }
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", word.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_is_given_only_its_own_files() {
        let sandbox = Sandbox {
            writes: vec!["/mnt/ssd".to_owned()],
            ..Sandbox::user(STORE_USER, vec!["/mnt/ssd".to_owned()])
        };
        let text = hand_over(&sandbox, None).join("\n");
        assert!(
            text.contains(STORE_FILES) && !text.contains("/mnt/ssd/"),
            "{text}"
        );
    }

    #[test]
    fn arguments_stay_single_literal_words() {
        assert_eq!(argument("--a=5%,$HOME"), "--a=5%%,$$HOME");
        assert_eq!(argument("--a=b \"c\"\\\nUser=x"), r#""--a=b \"c\"\\\x0aUser=x""#);
    }
}
