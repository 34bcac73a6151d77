//! Applies memory QoS to containers, pods and QoS classes. It needs cgroup v2.

use super::{Cgroups, Driver, driver, systemd};
use crate::rules::runtime::memory_qos::{Memory, MemoryQos, Reserved};
use crate::settings::Config;
use crate::system::machine;
use std::io;

/// What the configuration asks for.
pub(super) fn configured(config: &Config, is_v2: bool) -> MemoryQos {
    let (factor, reserves) = config.file().memory_qos().unwrap_or_default();
    let reserved = config.reserved.get("memory").map_or(0, crate::quantity::value);
    let wanted = MemoryQos {
        factor,
        reserves,
        node_bytes: machine::meminfo("MemTotal").saturating_sub(reserved),
    };
    if wanted.is_on() && !is_v2 {
        tracing::warn!("memoryThrottlingFactor and memoryReservationPolicy have no effect without cgroup v2");
        return MemoryQos::default();
    }
    wanted
}

impl Cgroups {
    pub(crate) fn memory_qos(&self) -> MemoryQos {
        self.memory_qos
    }

    /// Protects the pods' memory in their ancestors.
    pub(crate) fn reserve(&self, reserved: Reserved) -> io::Result<()> {
        let mut classes = reserved.of_classes().into_iter();
        classes.try_for_each(|(qos, memory)| self.set_memory(&self.class(qos), memory))
    }

    /// Writes only values that differ. With memory QoS off, that clears what an earlier configuration left.
    pub(super) fn set_memory(&self, path: &str, memory: Memory) -> io::Result<()> {
        let differs = |(file, value): &(&str, String)| {
            self.read("memory", path, file)
                .is_some_and(|now| now.trim() != value)
        };
        if !self.enabled || !self.v2 || !memory.files().iter().any(differs) {
            return Ok(());
        }
        if self.driver == Driver::Systemd {
            systemd::set_memory(driver::leaf(path), memory)?;
        }
        for (file, value) in memory.files() {
            self.write("memory", path, file, &value)?;
        }
        Ok(())
    }
}
