//! The defaults of the implemented fields, as `/configz` shows them.

use crate::settings::thresholds;
use serde_json::Value;

/// Field paths and their values as JSON. The server adds the fields whose value it computes.
#[rustfmt::skip]
const DEFAULTS: &[(&str, &str)] = &[
    ("authentication.webhook.cacheTTL", r#""2m0s""#),
    ("authorization.mode", r#""Webhook""#),
    ("authorization.webhook.cacheAuthorizedTTL", r#""5m0s""#),
    ("authorization.webhook.cacheUnauthorizedTTL", r#""30s""#),
    ("containerLogMaxSize", r#""10Mi""#),
    ("cpuCFSQuota", "true"),
    ("cpuCFSQuotaPeriod", r#""100ms""#),
    ("cpuManagerPolicy", r#""none""#),
    ("crashLoopBackOff.maxContainerRestartPeriod", r#""5m0s""#),
    ("enableDebuggingHandlers", "true"),
    ("enableServer", "true"),
    ("enableSystemLogHandler", "true"),
    ("enableSystemLogQuery", "false"),
    ("enforceNodeAllocatable", r#"["pods"]"#),
    ("evictionPressureTransitionPeriod", r#""5m0s""#),
    ("failCgroupV1", "false"),
    ("failSwapOn", "false"),
    ("healthzBindAddress", r#""127.0.0.1""#),
    ("imageGCHighThresholdPercent", "85"),
    ("imageGCLowThresholdPercent", "80"),
    ("imageMaximumGCAge", r#""0s""#),
    ("imageMinimumGCAge", r#""2m0s""#),
    ("imagePullCredentialsVerificationPolicy", r#""NeverVerifyPreloadedImages""#),
    ("localStorageCapacityIsolation", "true"),
    ("makeIPTablesUtilChains", "true"),
    ("memoryManagerPolicy", r#""None""#),
    ("memoryReservationPolicy", r#""None""#),
    ("mergeDefaultEvictionSettings", "false"),
    ("nodeStatusMaxImages", "50"),
    ("nodeStatusReportFrequency", r#""5m0s""#),
    ("nodeStatusUpdateFrequency", r#""10s""#),
    ("oomScoreAdj", "-999"),
    ("podPidsLimit", "-1"),
    ("registerNode", "true"),
    ("runtimeRequestTimeout", r#""2m0s""#),
    ("serializeImagePulls", "false"),
    ("shutdownGracePeriod", r#""0s""#),
    ("shutdownGracePeriodCriticalPods", r#""0s""#),
    ("syncFrequency", r#""1m0s""#),
    ("topologyManagerPolicy", r#""none""#),
    ("topologyManagerScope", r#""container""#),
];

/// Fills in the fields that a checked document leaves unset. Tools write an unset duration as `0s`.
pub(crate) fn fill(document: &mut Value) {
    for (path, default) in DEFAULTS {
        let field = path
            .split('.')
            .fold(&mut *document, |section, name| &mut section[name]);
        if field.is_null() || *field == "" || *field == "0s" {
            *field = serde_json::from_str(default).unwrap_or_default();
        }
    }
    if document["evictionHard"].is_null() || document["mergeDefaultEvictionSettings"] == true {
        for (signal, threshold) in thresholds::DEFAULTS {
            let field = &mut document["evictionHard"][signal];
            if field.is_null() {
                *field = threshold.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::file::implemented::FIELDS;
    use serde_json::json;

    #[test]
    fn fills_only_unset_fields() {
        let mut document =
            json!({"syncFrequency": "0s", "cpuCFSQuota": false, "evictionHard": {"pid.available": "1"}});
        fill(&mut document);
        assert_eq!(document["topologyManagerPolicy"], "none");
        assert_eq!(document["syncFrequency"], "1m0s");
        assert_eq!(document["cpuCFSQuota"], false);
        assert_eq!(document["evictionHard"], json!({"pid.available": "1"}));
    }

    #[test]
    fn defaults_agree_with_the_manual() {
        for (path, default) in DEFAULTS {
            let (_, help) = FIELDS.iter().find(|(field, _)| field == path).unwrap();
            assert!(serde_json::from_str::<Value>(default).is_ok(), "{path}");
            let word = default.trim_matches(['"', '[', ']']).replace("m0s", "m");
            let is_described = help.contains("default") && !help.contains("default never");
            assert!(!is_described || help.contains(&word), "{path}");
        }
    }
}
