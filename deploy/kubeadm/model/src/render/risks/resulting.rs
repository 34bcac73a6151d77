//! What each program gets from a node's settings, after defaults, extra arguments, patches, variables and volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use super::table::{self, Entry};
use crate::io::{files, yaml};
use crate::model::addons::{self, optional};
use crate::model::configuration::{Arg, parse_flags, path_on_host};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::objects;
use crate::render::units::{self, Unit};

/// Stands for kubeadm's own configuration among the programs.
pub(super) const KUBEADM: &str = "kubeadm";
pub(super) const STORE: &str = "kube-store";
pub(super) const API_SERVER: &str = "kube-apiserver";
pub(super) const CONTROLLERS: &str = "kube-controller-manager";
pub(super) const SCHEDULER: &str = "kube-scheduler";
pub(super) const KUBELET: &str = "kubelet";
pub(super) const PROXY: &str = addons::PROXY.unit;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// One program's settings, under the table's names. A repeated flag has several values.
type Values = BTreeMap<String, Vec<String>>;

pub(super) struct Resulting<'a> {
    pub(super) settings: &'a Settings,
    programs: BTreeMap<&'static str, Values>,
}

pub(super) struct Difference {
    pub(super) program: &'static str,
    name: String,
    pub(super) entry: Entry,
    pub(super) old: Vec<String>,
    pub(super) new: Vec<String>,
}

impl Difference {
    pub(super) fn title(&self) -> String {
        match self.program {
            KUBEADM => self.name.clone(),
            program => format!("{program} {}", self.name),
        }
    }
}

impl<'a> Resulting<'a> {
    /// A worker's result includes the control plane's flags, with which its own must agree.
    pub(super) fn of(settings: &'a Settings) -> Self {
        let mut control = settings.clone();
        control.node.control_plane = true;
        // `units::check` reports a patch that does not apply.
        let all = units::of(&control)
            .or_else(|_| units::of(settings))
            .unwrap_or_default();
        let mut programs = BTreeMap::from([(KUBEADM, of_kubeadm(settings))]);
        programs.extend(all.iter().map(|unit| (unit.name, of_unit(settings, unit))));
        for addon in optional::ALL {
            let own = settings.cluster.keelson.addons.get(addon.name);
            let flags = own.map(|own| own.extra_args.clone()).unwrap_or_default();
            programs.insert(addon.unit, of_flags(addon.unit, flags));
        }
        Self { settings, programs }
    }

    pub(super) fn runs(&self, program: &str) -> bool {
        self.programs.contains_key(program)
    }

    /// The values that are given, or else the table's default. A program that does not run has none.
    pub(super) fn values(&self, program: &str, name: &str) -> Vec<&str> {
        let Some(all) = self.programs.get(program) else {
            return Vec::new();
        };
        match all.get(name) {
            Some(given) => given.iter().map(String::as_str).collect(),
            None => Vec::from_iter(table::find(program, name).and_then(Entry::default_value)),
        }
    }

    /// Whether any field below `parent` is given.
    pub(super) fn has_below(&self, program: &str, parent: &str) -> bool {
        let mut names = self.programs.get(program).into_iter().flat_map(BTreeMap::keys);
        names.any(|name| {
            name.strip_prefix(parent)
                .is_some_and(|rest| rest.starts_with('.'))
        })
    }

    /// The value of a setting that takes one.
    pub(super) fn value(&self, program: &str, name: &str) -> Option<&str> {
        self.values(program, name).pop()
    }

    /// The items of a setting that takes a list.
    pub(super) fn list(&self, program: &str, name: &str) -> Vec<&str> {
        self.values(program, name).into_iter().flat_map(items).collect()
    }

    /// The classified settings that differ, of the programs that run on both sides.
    pub(super) fn differences(&self, after: &Resulting<'_>) -> Vec<Difference> {
        let mut found = Vec::new();
        for (&program, was) in &self.programs {
            let Some(is) = after.programs.get(program) else {
                continue;
            };
            let names = BTreeSet::from_iter(was.keys().chain(is.keys()));
            for name in names.into_iter().filter(|name| was.get(*name) != is.get(*name)) {
                let Some(entry) = table::find(program, name) else {
                    continue;
                };
                let (old, new) = (self.values(program, name), after.values(program, name));
                let is_same =
                    old.len() == new.len() && old.iter().zip(&new).all(|(old, new)| table::is_same(old, new));
                if !is_same {
                    found.push(Difference {
                        program,
                        name: name.clone(),
                        entry,
                        old: old.into_iter().map(str::to_owned).collect(),
                        new: new.into_iter().map(str::to_owned).collect(),
                    });
                }
            }
        }
        found
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn of_kubeadm(settings: &Settings) -> Values {
    let cluster = &settings.cluster;
    let mut values = of_document(&json!(cluster.config));
    values.extend(of_document(&json!(cluster.keelson)));
    let mut set = |name: &str, value: &str| _ = values.insert(name.to_owned(), vec![value.to_owned()]);
    set("controlPlaneEndpoint", &settings.endpoint());
    set("networking.dnsDomain", cluster.dns_domain());
    set("etcd", if cluster.is_stacked() { "local" } else { "external" });
    for (names, ranges) in [
        (
            ["networking.podSubnet", "networking.secondPodSubnet"],
            cluster.pod_cidr(),
        ),
        (
            ["networking.serviceSubnet", "networking.secondServiceSubnet"],
            cluster.service_cidr(),
        ),
    ] {
        for (name, range) in names.into_iter().zip(items(ranges)) {
            set(name, range);
        }
    }
    values
}

fn of_unit(settings: &Settings, unit: &Unit) -> Values {
    let mut flags = parse_flags(unit.command.iter().skip(1));
    if settings.manager != ServiceManager::Supervisor
        && let Some(sandbox) = &unit.sandbox
    {
        for flag in &mut flags {
            if let Some((path, _)) = path_on_host(&sandbox.volumes, Path::new(&flag.value)) {
                flag.value = path.display().to_string();
            }
        }
    }
    let flags = of_flags(unit.name, flags);
    let mut values = of_variables(unit);
    match unit.name {
        KUBELET => {
            values.extend(of_document(
                &objects::node_kubelet_configuration(settings).unwrap_or_default(),
            ));
            values.extend(flags);
        }
        // Unlike the kubelet's, this file overrides the flags, except for the node's name.
        PROXY => {
            let mut fields = of_document(&objects::proxy_configuration(settings).unwrap_or_default());
            fields.remove("hostnameOverride");
            values.extend(flags);
            values.extend(fields);
            let own = settings.layout.proxy_config().display().to_string();
            values.retain(|name, given| name != "--config" || given.last() != Some(&own));
        }
        _ => values.extend(flags),
    }
    match unit.name {
        API_SERVER => add_admission_plugins(&mut values),
        SCHEDULER => add_scheduler_file(&mut values),
        _ => {}
    }
    values
}

fn of_flags(program: &str, flags: Vec<Arg>) -> Values {
    let mut values = Values::new();
    for Arg { name, value } in flags {
        let flag = format!("--{}", name.replace('_', "-"));
        let name = table::listed_name(program, &flag);
        // The flag of a map, such as `--system-reserved=cpu=1,memory=1Gi`, sets one field for each key.
        let pairs: Option<Vec<_>> = items(&value).map(|item| item.split_once(['=', '<'])).collect();
        let fields: Vec<(String, &str)> = match pairs.filter(|pairs| name != flag && !pairs.is_empty()) {
            Some(pairs) => pairs
                .into_iter()
                .map(|(key, value)| (format!("{name}.{key}"), value))
                .collect(),
            None => vec![(name.to_owned(), value.as_str())],
        };
        for (name, value) in fields {
            let given = values.entry(name).or_default();
            given.push(value.to_owned());
            given.dedup();
        }
    }
    values
}

fn of_variables(unit: &Unit) -> Values {
    let setting = |variable: &Arg| {
        let name = match variable.name.strip_prefix("ETCD_").filter(|_| unit.name == STORE) {
            Some(flag) => format!("--{}", flag.to_lowercase().replace('_', "-")),
            None => format!("${}", variable.name.to_uppercase()),
        };
        (name, vec![variable.value.clone()])
    };
    unit.environment.iter().map(setting).collect()
}

fn of_document(document: &Value) -> Values {
    let mut values = Values::new();
    add_fields("", document, &mut values);
    values
}

fn add_fields(path: &str, field: &Value, values: &mut Values) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let given = match field {
        Value::Null => return,
        Value::Object(fields) => {
            for (key, field) in fields {
                add_fields(format!("{path}.{key}").trim_start_matches('.'), field, values);
            }
            return;
        }
        Value::Array(all) => Vec::from_iter(all.iter().map(text)).join(","),
        _ => text(field),
    };
    // Go's tools print these for unset fields. For these two fields, an empty value turns the feature off.
    if !matches!(given.as_str(), "" | "0s") || matches!(path, "resolvConf" | "enforceNodeAllocatable") {
        values.insert(path.to_owned(), vec![given]);
    }
}

fn add_admission_plugins(values: &mut Values) {
    let mut plugins = Values::from([("plugin:NodeRestriction".to_owned(), vec!["off".to_owned()])]);
    for (flag, state) in [
        ("--admission-control", "on"),
        ("--enable-admission-plugins", "on"),
        ("--disable-admission-plugins", "off"),
    ] {
        for name in values
            .get(flag)
            .into_iter()
            .flatten()
            .flat_map(|list| items(list))
        {
            plugins.insert(format!("plugin:{name}"), vec![state.to_owned()]);
        }
    }
    values.extend(plugins);
}

/// The fields of a readable file take the place of its path.
fn add_scheduler_file(values: &mut Values) {
    let read = |path: &String| {
        let bytes = files::read_at_most(Path::new(path), FILE_BYTES_MAX).ok()?;
        yaml::only_document(&bytes, "KubeSchedulerConfiguration").ok()
    };
    let Some(document) = values
        .get("--config")
        .and_then(|paths| paths.last())
        .and_then(read)
    else {
        return;
    };
    let mut fields = of_document(&document);
    if fields.get("clientConnection.kubeconfig") == values.get("--kubeconfig") {
        fields.remove("clientConnection.kubeconfig");
    }
    values.remove("--config");
    values.extend(fields);
}
