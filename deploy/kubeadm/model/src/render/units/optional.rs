//! The units of the optional add-ons.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use super::{Sandbox, Unit, text};
use crate::io::output::warn;
use crate::model::addons::optional::{self, INGRESS_CONTROLLER, INGRESS_PROXY, Optional};
use crate::model::configuration::{Arg, flag_value, with_extra_args};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::wildcard;

/// Whether a unit belongs to an optional add-on.
pub fn is_unit(name: &str) -> bool {
    optional::ALL
        .iter()
        .flat_map(Optional::unit_names)
        .any(|unit| unit == name)
}

/// An add-on's main unit on this node.
pub fn unit(settings: &Settings, addon: &Optional) -> Unit {
    main_unit(settings, addon, addon.has_controller_unit(settings))
}

/// All its units on this node, in the order in which an upgrade restarts them.
pub fn units(settings: &Settings, addon: &Optional) -> Vec<Unit> {
    let controller = addon
        .has_controller_unit(settings)
        .then(|| ingress_controller(settings));
    [unit(settings, addon)].into_iter().chain(controller).collect()
}

/// Those of them that are `present`. Until a node is upgraded, its ingress is one unit.
pub fn installed(settings: &Settings, addon: &Optional, present: &[&str]) -> Vec<Unit> {
    let mut all = match present.contains(&INGRESS_CONTROLLER) {
        true => units(settings, addon),
        false => vec![main_unit(settings, addon, false)],
    };
    all.retain(|unit| present.contains(&unit.name));
    all
}

fn sandbox(settings: &Settings, account: &'static str) -> Sandbox {
    let hidden = [
        settings.store_dir(),
        settings.layout.backups(),
        settings.layout.kubelet(),
    ];
    // A chosen root directory may hold more than the pods' Secrets.
    let root = flag_value(&settings.node.kubelet_extra_args, "root-dir").map(Path::new);
    let pods = root
        .filter(|root| root.is_absolute() && *root != settings.layout.kubelet())
        .map(|root| root.join("pods"));
    Sandbox {
        hides: hidden.into_iter().chain(pods).map(|dir| text(&dir)).collect(),
        ..Sandbox::user(account, Vec::new())
    }
}

fn ingress_controller(settings: &Settings) -> Unit {
    let (addon, mut sandbox) = (&optional::INGRESS, sandbox(settings, INGRESS_CONTROLLER));
    let conf = text(&settings.layout.conf(addon.unit));
    let flags = vec![
        "controller".to_owned(),
        format!("--kubeconfig={conf}"),
        node_ip(settings),
    ];
    sandbox.owns.push(conf);
    sandbox.hides.push(text(&settings.layout.pki()));
    let extra = settings
        .cluster
        .keelson
        .addons
        .get(addon.name)
        .into_iter()
        .flat_map(|own| &own.extra_args);
    let logging = Vec::from_iter(
        extra
            .filter(|arg| matches!(&*arg.name, "v" | "logging-format"))
            .cloned(),
    );
    let unit = Unit {
        name: INGRESS_CONTROLLER,
        description: "Ingress controller",
        ..assemble(settings, addon, with_extra_args(flags, &logging), sandbox)
    };
    super::with_fatal_file(settings, unit)
}

fn main_unit(settings: &Settings, addon: &Optional, has_controller_unit: bool) -> Unit {
    let (layout, mut sandbox) = (&settings.layout, sandbox(settings, addon.account));
    let mut flags = Vec::new();
    if let Some(identity) = has_controller_unit.then_some(INGRESS_PROXY).or(addon.identity) {
        let conf = text(&layout.conf(identity.conf));
        flags.extend([
            format!("--kubeconfig={conf}"),
            format!("--node-name={}", settings.node.name),
        ]);
        sandbox.owns.push(conf);
    }
    if addon.serves_tls || addon.serves_webhook(settings) {
        let [cert, key] =
            ["crt", "key"].map(|ending| text(&layout.pki_file(&format!("{}.{ending}", addon.unit))));
        let (cert_flag, key_flag) = match addon.serves_tls {
            true => ("tls-cert-file", "tls-private-key-file"),
            false => ("webhook-cert-file", "webhook-key-file"),
        };
        flags.extend([format!("--{cert_flag}={cert}"), format!("--{key_flag}={key}")]);
        sandbox.owns.push(key);
    } else {
        sandbox.hides.push(text(&layout.pki()));
    }
    flags.extend(match *addon {
        optional::METRICS => metrics(settings),
        optional::LOCAL_STORAGE => local_storage(settings, &mut sandbox),
        optional::LOAD_BALANCER => load_balancer(settings, &mut sandbox),
        optional::INGRESS => ingress(settings, &mut sandbox, has_controller_unit),
        optional::LOGS => logs(settings, &mut sandbox),
        _ => dashboard(settings),
    });
    let extra = settings.cluster.keelson.addons.get(addon.name);
    let flags = with_extra_args(flags, extra.map_or(&[], |own| &own.extra_args));
    for (flag, dir) in flags.iter().filter_map(|flag| flag.split_once('=')) {
        sandbox
            .writes
            .extend(matches!(flag, "--data-dir" | "--state-dir").then(|| dir.to_owned()));
        // Volumes keep the owners that pods gave them.
        sandbox
            .owns
            .extend((flag == "--state-dir").then(|| dir.to_owned()));
    }
    let mut unit = assemble(settings, addon, flags, sandbox);
    // The controller stops last, because it takes the stopped proxy out of the Gateways' Services.
    unit.after
        .extend(has_controller_unit.then_some(INGRESS_CONTROLLER));
    unit.environment.extend(held_addresses(settings, addon));
    super::with_fatal_file(settings, unit)
}

/// Keeps the load balancer from handing out the virtual IP. Releases before 0.6 ignore the variable.
fn held_addresses(settings: &Settings, addon: &Optional) -> Option<Arg> {
    let assigns = *addon == optional::LOAD_BALANCER && settings.node.control_plane;
    let address = settings.cluster.keelson.virtual_ip.filter(|_| assigns)?;
    Some(Arg::new("KEELSON_HELD_ADDRESSES", address.to_string()))
}

fn assemble(settings: &Settings, addon: &Optional, flags: Vec<String>, mut sandbox: Sandbox) -> Unit {
    hide_backups(settings, addon, &flags, &mut sandbox);
    Unit {
        after: vec![super::BALANCER],
        environment: Vec::from_iter((*addon == optional::INGRESS).then(super::no_huge_pages)),
        // Killed after ordinary pods, but before the components that the node needs.
        oom_score: -500,
        sandbox: (!settings.layout.is_local()).then_some(sandbox),
        ..super::unit(settings, addon.unit, addon.description, flags)
    }
}

/// Backups hold the CA keys. A directory that also holds the add-on's own files cannot be hidden from it.
fn hide_backups(settings: &Settings, addon: &Optional, flags: &[String], sandbox: &mut Sandbox) {
    let dir = settings.backup_dir();
    if !settings.node.control_plane || sandbox.hides.contains(&text(&dir)) {
        return;
    }
    let mut values = flags
        .iter()
        .filter_map(|flag| Some(Path::new(flag.split_once('=')?.1)));
    if values.any(|path| path.starts_with(&dir)) || settings.bin_dir.starts_with(&dir) {
        warn(format!(
            "{} has files in {}, which therefore cannot be hidden from it: give backups a directory of their own",
            addon.unit,
            dir.display()
        ));
    } else {
        sandbox.hides.push(text(&dir));
    }
}

fn node_ip(settings: &Settings) -> String {
    format!("--node-ip={}", settings.node.address)
}

/// Only control nodes have the rights that an add-on's controller needs.
fn controller(settings: &Settings) -> Option<String> {
    settings.node.control_plane.then(|| "--controller".to_owned())
}

/// Kubelets sign their own serving certificates by default.
fn metrics(settings: &Settings) -> Vec<String> {
    let signed = settings
        .cluster
        .kubelet
        .iter()
        .any(|kubelet| kubelet["serverTLSBootstrap"] == true);
    let mut flags = vec![node_ip(settings)];
    flags.extend((!signed).then(|| "--kubelet-insecure-tls".to_owned()));
    wildcard::widen_flag(settings, &mut flags, "bind-address", wildcard::ANY);
    flags
}

fn local_storage(settings: &Settings, sandbox: &mut Sandbox) -> Vec<String> {
    // Project quotas need CAP_SYS_ADMIN. The system call filter still forbids mounts.
    sandbox.capabilities = vec!["CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_SYS_ADMIN"];
    let dir = settings.layout.addon_data(optional::LOCAL_STORAGE.name);
    let mut flags = vec![node_ip(settings), format!("--data-dir={}", text(&dir))];
    flags.extend(controller(settings));
    flags
}

fn load_balancer(settings: &Settings, sandbox: &mut Sandbox) -> Vec<String> {
    sandbox.capabilities = vec!["CAP_NET_RAW"];
    if !settings.node.control_plane {
        return vec!["--controllers=announcer".to_owned(), "--secure-port=0".to_owned()];
    }
    let conf = text(&settings.layout.conf(optional::LOAD_BALANCER.unit));
    vec![
        "--bind-address=127.0.0.1".to_owned(),
        format!("--authentication-kubeconfig={conf}"),
        format!("--authorization-kubeconfig={conf}"),
    ]
}

fn ingress(settings: &Settings, sandbox: &mut Sandbox, has_controller_unit: bool) -> Vec<String> {
    sandbox.capabilities = vec!["CAP_NET_BIND_SERVICE"];
    let second = settings.node.second_address.map(|second| format!(",{second}"));
    let mut flags = vec![node_ip(settings) + &second.unwrap_or_default()];
    if has_controller_unit {
        sandbox
            .hides
            .push(text(&settings.layout.conf(optional::INGRESS.unit)));
        let address = SocketAddr::new(settings.node.address, optional::INGRESS_CONTROLLER_PORT);
        flags.push(format!("--work-queue-metrics-from={address}"));
    } else {
        flags.extend(controller(settings));
    }
    flags
}

fn logs(settings: &Settings, sandbox: &mut Sandbox) -> Vec<String> {
    sandbox.capabilities = vec!["CAP_DAC_READ_SEARCH"];
    let layout = &settings.layout;
    let kubelet = crate::render::objects::node_kubelet_configuration(settings).unwrap_or_default();
    vec![
        node_ip(settings),
        format!(
            "--pod-logs-dir={}",
            kubelet["podLogsDir"].as_str().unwrap_or("/var/log/pods")
        ),
        format!("--state-dir={}", text(&layout.addon_data(optional::LOGS.name))),
        match settings.manager {
            ServiceManager::Supervisor => format!("--component-logs-dir={}", text(&layout.log())),
            ServiceManager::Systemd | ServiceManager::None => "--journal".to_owned(),
        },
    ]
}

fn dashboard(settings: &Settings) -> Vec<String> {
    let bind: IpAddr = match dashboard_address(settings).ip() {
        local if local.is_loopback() => local,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    vec![
        format!("--server={}", settings.local_server()),
        format!(
            "--certificate-authority={}",
            text(&settings.layout.pki_file("ca.crt"))
        ),
        format!("--bind-address={bind}"),
    ]
}

/// Where a browser finds this node's dashboard by default. A local cluster keeps it on loopback.
pub fn dashboard_address(settings: &Settings) -> SocketAddr {
    let address = if settings.layout.is_local() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        settings.node.address
    };
    SocketAddr::new(address, 10443)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_the_load_balancer_the_virtual_ip() {
        let mut settings = crate::testing::sample();
        settings.cluster.keelson.virtual_ip = Some(Ipv4Addr::new(192, 0, 2, 100));
        let held = Arg::new("KEELSON_HELD_ADDRESSES", "192.0.2.100");
        assert!(
            unit(&settings, &optional::LOAD_BALANCER)
                .environment
                .contains(&held)
        );
    }

    #[test]
    fn only_control_nodes_with_a_certificate_serve_the_ingress_webhook() {
        let (dir, mut settings) = (tempfile::tempdir().unwrap(), crate::testing::sample());
        settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        let certificate = settings.layout.pki_file("keelson-ingress.crt");
        let mut serves = |control_plane, external_ca| {
            (settings.node.control_plane, settings.node.external_ca) = (control_plane, external_ca);
            crate::render::units::render(&unit(&settings, &optional::INGRESS)).contains("--webhook-cert-file")
        };
        assert!(serves(true, false) && !serves(false, false) && !serves(true, true));
        crate::io::files::write_public(&certificate, "").unwrap();
        assert!(serves(true, true));
    }

    #[test]
    fn ingress_stays_one_unit_with_an_external_ca_until_the_proxy_has_a_kubeconfig() {
        let (dir, mut settings) = (tempfile::tempdir().unwrap(), crate::testing::sample());
        settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        settings.node.external_ca = true;
        let shape = || {
            let all = units(&settings, &optional::INGRESS);
            (
                all.len(),
                all[0].command.iter().any(|word| word == "--controller"),
            )
        };
        assert_eq!(shape(), (1, true));
        crate::io::files::write_public(&settings.layout.conf(INGRESS_PROXY.conf), "").unwrap();
        assert_eq!(shape(), (2, false));
    }

    #[test]
    fn hides_the_configured_backup_directory_unless_the_addon_needs_it() {
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::default();
        for (dir, is_hidden) in [("/srv/backups", true), ("/var/lib", false)] {
            settings.cluster.keelson.backup.directory = Some(dir.into());
            for addon in [optional::LOCAL_STORAGE, optional::LOGS] {
                let hides = unit(&settings, &addon).sandbox.unwrap().hides;
                assert_eq!(hides.iter().any(|path| path == dir), is_hidden, "{dir}");
            }
        }
    }
}
