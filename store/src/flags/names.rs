//! All flag names, including aliases and unimplemented etcd flags.

use clap::CommandFactory;

use super::CommandLine;
use super::table::UNIMPLEMENTED;

/// Flags that only a command line has.
const OF_THE_LINE: [&str; 2] = ["config-file", "version"];

/// The names by which environment and config file are read.
pub struct Names {
    pub all: Vec<String>,
    /// Those whose value may be left out.
    switches: Vec<String>,
}

impl Names {
    /// Collects them.
    pub fn new() -> Self {
        let (mut all, mut switches) = (Vec::new(), Vec::new());
        for flag in CommandLine::command().get_arguments() {
            // An old name comes later, and counts if both are given.
            let names = flag.get_long().into_iter();
            let names = names.chain(flag.get_all_aliases().unwrap_or_default());
            let names = names
                .filter(|name| !OF_THE_LINE.contains(name))
                .map(str::to_owned);
            let names: Vec<String> = names.collect();
            if flag.get_num_args().is_some_and(|count| count.min_values() == 0) {
                switches.extend(names.iter().cloned());
            }
            all.extend(names);
        }
        all.extend(UNIMPLEMENTED.iter().map(|flag| flag.name().to_owned()));
        Self { all, switches }
    }

    /// Whether a flag has this name.
    pub fn has(&self, name: &str) -> bool {
        self.all.iter().any(|known| known == name)
    }

    /// Whether its value may be left out.
    pub fn is_switch(&self, name: &str) -> bool {
        self.switches.iter().any(|known| known == name)
    }
}
