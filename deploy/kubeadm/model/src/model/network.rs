//! Encryption of the pod network. It is stored in `network.extraArgs`, which every release can read. The pod network of
//! a release without the flag does not start, so it never ignores the setting.

use crate::model::configuration::{Arg, PodNetwork, flag_value};

const FLAG: &str = "encryption";
const MODES: [&str; 3] = ["wireguard", "permissive", "off"];

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Invalid {
    #[error("encryption must be wireguard, permissive or off, not {0:?}")]
    Mode(String),
    #[error("encryption needs Keelson's pod network, which is disabled")]
    Disabled,
    #[error(
        "turning encryption off at once would cut each node off from those that still require it: set it to \
         permissive on all nodes first"
    )]
    Abrupt,
    #[error(
        "this would remove encryption from network.extraArgs: keep it, or set it to permissive and then to off"
    )]
    Removed,
}

impl PodNetwork {
    #[doc(hidden)]
    pub fn encryption(&self) -> Option<&str> {
        flag_value(&self.extra_args, FLAG)
    }

    #[doc(hidden)]
    pub fn is_encrypted(&self) -> bool {
        self.encryption().is_some_and(|mode| mode != "off")
    }

    #[doc(hidden)]
    pub fn encrypt(&mut self) {
        self.extra_args.retain(|arg| arg.name != FLAG);
        self.extra_args.push(Arg::new(FLAG, MODES[0]));
    }

    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Invalid> {
        match self.encryption() {
            Some(mode) if !MODES.contains(&mode) => Err(Invalid::Mode(mode.to_owned())),
            _ if self.disabled && self.is_encrypted() => Err(Invalid::Disabled),
            _ => Ok(()),
        }
    }

    /// Checks a change of a running cluster's setting.
    #[doc(hidden)]
    pub fn check_change(&self, new: &Self) -> Result<(), Invalid> {
        match (self.encryption(), new.encryption()) {
            _ if new.disabled => Ok(()),
            (Some("wireguard"), Some("off")) => Err(Invalid::Abrupt),
            (_, None) if self.is_encrypted() => Err(Invalid::Removed),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(mode: &str) -> PodNetwork {
        let arg = (!mode.is_empty()).then(|| Arg::new(FLAG, mode));
        PodNetwork {
            disabled: false,
            extra_args: arg.into_iter().collect(),
        }
    }

    #[test]
    fn encryption_ends_only_through_permissive_and_off() {
        for pair in ["", "wireguard", "permissive", "off", ""].map(network).windows(2) {
            assert_eq!(pair[0].check().and(pair[0].check_change(&pair[1])), Ok(()));
        }
        assert_eq!(
            network("wireguard").check_change(&network("off")),
            Err(Invalid::Abrupt)
        );
        assert_eq!(
            network("permissive").check_change(&network("")),
            Err(Invalid::Removed)
        );
    }

    #[test]
    fn refuses_a_setting_that_would_have_no_effect() {
        assert_eq!(network("true").check(), Err(Invalid::Mode("true".to_owned())));
        assert_eq!(
            PodNetwork {
                disabled: true,
                ..network("wireguard")
            }
            .check(),
            Err(Invalid::Disabled)
        );
    }
}
