//! Validates the settings of the static CPU policy.

use crate::settings::file::{Error, KubeletConfiguration, invalid};
use crate::settings::numa::parse_option;
use crate::system::numa::Layout;
use crate::system::topology::{self, CpuSet};

/// The validated settings.
#[derive(Clone, Debug)]
pub struct Policy {
    pub(crate) layout: Layout,
    /// Never exclusive.
    pub(crate) reserved: CpuSet,
    pub(crate) whole_cores_only: bool,
    pub(crate) aligns_caches: bool,
    /// Whether the shared pool also excludes the reserved CPUs.
    pub(crate) strict_reservation: bool,
}

impl Policy {
    /// `reserved_milli` is the CPU amount of `systemReserved` and `kubeReserved`.
    pub(crate) fn on(
        file: &KubeletConfiguration,
        reserved_milli: i64,
        layout: Layout,
    ) -> Result<Self, Error> {
        let count = reserved_milli.unsigned_abs().div_ceil(1000) as usize;
        let reserved = topology::parse(&file.reserved_system_cpus)
            .unwrap_or_else(|| layout.pack(&layout.all_cpus(), count, false));
        if reserved.is_empty() {
            return Err(invalid(
                "cpuManagerPolicy",
                "static requires reservedSystemCPUs, or cpu in systemReserved or kubeReserved",
            ));
        }
        if !reserved.is_subset(&layout.all_cpus()) {
            return Err(invalid("reservedSystemCPUs", "names CPUs that are not online"));
        }
        let mut policy = Policy {
            layout,
            aligns_caches: false,
            reserved,
            whole_cores_only: false,
            strict_reservation: false,
        };
        for (name, value) in &file.cpu_manager_policy_options {
            let refuse = |reason| invalid(format!("cpuManagerPolicyOptions: {name}"), reason);
            let enabled = parse_option(value).ok_or_else(|| refuse("must be true or false"))?;
            match name.as_str() {
                "full-pcpus-only" => policy.whole_cores_only = enabled,
                "strict-cpu-reservation" => policy.strict_reservation = enabled,
                "prefer-align-cpus-by-uncorecache" => policy.aligns_caches = enabled,
                _ if enabled => {
                    return Err(refuse(
                        "only full-pcpus-only, strict-cpu-reservation and prefer-align-cpus-by-uncorecache \
                         are supported",
                    ));
                }
                _ => {}
            }
        }
        Ok(policy)
    }
}
