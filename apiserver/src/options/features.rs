//! The feature gates that the API server can switch. All are beta and on by default.

use keelson_base::settings::{FeatureGates, Gate, GateError};

/// The effective values of `--feature-gates`.
#[derive(Clone, Copy, Debug)]
pub struct Features {
    pub response_compression: bool,
    pub flagz: bool,
    pub statusz: bool,
    pub constrained_impersonation: bool,
    pub watch_list: bool,
}

impl Features {
    /// Also returns a warning for each gate that has no effect.
    ///
    /// # Errors
    /// An item is not of the form `NAME=BOOLEAN`.
    pub fn parse(items: &[String]) -> Result<(Self, Vec<String>), GateError> {
        let gates: FeatureGates = items.join(",").parse()?;
        let all_beta = Gate {
            name: "AllBeta",
            default: true,
        };
        let mut implemented = Vec::new();
        let mut enabled = |name| {
            let gate = Gate {
                name,
                default: gates.enabled(all_beta),
            };
            implemented.push(gate);
            gates.enabled(gate)
        };
        let features = Self {
            response_compression: enabled("APIResponseCompression"),
            flagz: enabled("ComponentFlagz"),
            statusz: enabled("ComponentStatusz"),
            constrained_impersonation: enabled("ConstrainedImpersonation"),
            watch_list: enabled("WatchList"),
        };
        implemented.push(all_beta);
        let mut warnings = gates.warnings(&implemented);
        if gates.enabled(all_beta)
            == gates.enabled(Gate {
                default: false,
                ..all_beta
            })
        {
            warnings.push("feature gate AllBeta switches only the gates listed in --help".to_owned());
        }
        Ok((features, warnings))
    }
}
