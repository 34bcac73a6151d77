//! What systemd makes of a unit file. It reads the rendered text, so it does not share the renderer's assumptions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Default)]
pub(super) struct Service {
    pub user: String,
    pub ignores_modes: bool,
    pub command: String,
    /// The configuration files that its command names.
    pub reads: Vec<String>,
    pub hidden: Vec<String>,
    /// The paths that are given to the user before the start.
    pub chowned: Vec<String>,
    /// The paths that `kubeadm unit-access` opens for the user before the start.
    pub granted: Vec<String>,
}

impl Service {
    pub fn of(text: &Rc<str>) -> Rc<Self> {
        thread_local!(static PARSED: RefCell<BTreeMap<Rc<str>, Rc<Service>>> = RefCell::default());
        PARSED.with_borrow_mut(|parsed| {
            parsed
                .entry(text.clone())
                .or_insert_with(|| Rc::new(Self::parse(text)))
                .clone()
        })
    }

    fn parse(text: &str) -> Self {
        let mut service = Self {
            user: "root".into(),
            ignores_modes: true,
            ..Self::default()
        };
        for (key, value) in text
            .replace("\\\n", "")
            .lines()
            .filter_map(|line| line.split_once('='))
        {
            let words = value
                .split_whitespace()
                .filter_map(|word| word.rsplit('=').next());
            let paths = words.filter(|word| word.starts_with("/etc/")).map(str::to_owned);
            match key {
                "User" => service.user = value.into(),
                "CapabilityBoundingSet" => service.ignores_modes = value.contains("CAP_DAC_OVERRIDE"),
                "InaccessiblePaths" => service.hidden.push(value.trim_start_matches('-').into()),
                "ExecStartPre" if value.starts_with("-+chown ") => service.chowned.extend(paths),
                "ExecStartPre" if value.contains(" --grant=") => service.granted.extend(paths),
                "ExecStart" => (service.reads, service.command) = (paths.collect(), value.into()),
                _ => {}
            }
        }
        service
    }

    pub fn flag(&self, name: &str) -> Option<&str> {
        self.command.split_once(name)?.1.split(' ').next()
    }
}
