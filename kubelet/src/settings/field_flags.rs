//! The flags that override fields of KubeletConfiguration.

use crate::settings::file::{Error, implemented, invalid, unimplemented};
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::{Map, Value, json};

/// How a flag's text becomes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Text,
    Number,
    Switch,
    /// a,b
    List,
    /// a=1,b=2
    Pairs,
    /// A=true,B=false
    Gates,
    /// memory.available<100Mi,nodefs.available<10%
    Least,
    /// key=value:effect
    Taints,
    /// 0:memory=1Gi,hugepages-1Gi=2Gi;1:memory=1Gi
    PerNode,
}

use Form::{Gates, Least, List, Number, Pairs, PerNode, Switch, Taints, Text};

type Row = (&'static str, Form, &'static str);

/// Flag, form and field.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("address", Text, "address"),
    ("allowed-unsafe-sysctls", List, "allowedUnsafeSysctls"),
    ("anonymous-auth", Switch, "authentication.anonymous.enabled"),
    ("authentication-token-webhook", Switch, "authentication.webhook.enabled"),
    ("authentication-token-webhook-cache-ttl", Text, "authentication.webhook.cacheTTL"),
    ("authorization-mode", Text, "authorization.mode"),
    ("authorization-webhook-cache-authorized-ttl", Text, "authorization.webhook.cacheAuthorizedTTL"),
    ("authorization-webhook-cache-unauthorized-ttl", Text, "authorization.webhook.cacheUnauthorizedTTL"),
    ("cgroup-driver", Text, "cgroupDriver"),
    ("cgroup-root", Text, "cgroupRoot"),
    ("cgroups-per-qos", Switch, "cgroupsPerQOS"),
    ("client-ca-file", Text, "authentication.x509.clientCAFile"),
    ("cluster-dns", List, "clusterDNS"),
    ("cluster-domain", Text, "clusterDomain"),
    ("container-log-max-files", Number, "containerLogMaxFiles"),
    ("container-log-max-size", Text, "containerLogMaxSize"),
    ("container-runtime-endpoint", Text, "containerRuntimeEndpoint"),
    ("contention-profiling", Switch, "enableContentionProfiling"),
    ("cpu-cfs-quota", Switch, "cpuCFSQuota"),
    ("cpu-cfs-quota-period", Text, "cpuCFSQuotaPeriod"),
    ("cpu-manager-policy", Text, "cpuManagerPolicy"),
    ("cpu-manager-policy-options", Pairs, "cpuManagerPolicyOptions"),
    ("cpu-manager-reconcile-period", Text, "cpuManagerReconcilePeriod"),
    ("enable-controller-attach-detach", Switch, "enableControllerAttachDetach"),
    ("enable-debugging-handlers", Switch, "enableDebuggingHandlers"),
    ("enable-server", Switch, "enableServer"),
    ("enforce-node-allocatable", List, "enforceNodeAllocatable"),
    ("event-burst", Number, "eventBurst"),
    ("event-qps", Number, "eventRecordQPS"),
    ("eviction-hard", Least, "evictionHard"),
    ("eviction-max-pod-grace-period", Number, "evictionMaxPodGracePeriod"),
    ("eviction-minimum-reclaim", Pairs, "evictionMinimumReclaim"),
    ("eviction-pressure-transition-period", Text, "evictionPressureTransitionPeriod"),
    ("eviction-soft", Least, "evictionSoft"),
    ("eviction-soft-grace-period", Pairs, "evictionSoftGracePeriod"),
    ("fail-cgroupv1", Switch, "failCgroupV1"),
    ("fail-swap-on", Switch, "failSwapOn"),
    ("feature-gates", Gates, "featureGates"),
    ("file-check-frequency", Text, "fileCheckFrequency"),
    ("hairpin-mode", Text, "hairpinMode"),
    ("healthz-bind-address", Text, "healthzBindAddress"),
    ("healthz-port", Number, "healthzPort"),
    ("http-check-frequency", Text, "httpCheckFrequency"),
    ("image-gc-high-threshold", Number, "imageGCHighThresholdPercent"),
    ("image-gc-low-threshold", Number, "imageGCLowThresholdPercent"),
    ("image-service-endpoint", Text, "imageServiceEndpoint"),
    ("kernel-memcg-notification", Switch, "kernelMemcgNotification"),
    ("kube-api-burst", Number, "kubeAPIBurst"),
    ("kube-api-content-type", Text, "contentType"),
    ("kube-api-qps", Number, "kubeAPIQPS"),
    ("kube-reserved", Pairs, "kubeReserved"),
    ("kube-reserved-cgroup", Text, "kubeReservedCgroup"),
    ("kubelet-cgroups", Text, "kubeletCgroups"),
    ("local-storage-capacity-isolation", Switch, "localStorageCapacityIsolation"),
    ("make-iptables-util-chains", Switch, "makeIPTablesUtilChains"),
    ("manifest-url", Text, "staticPodURL"),
    ("max-open-files", Number, "maxOpenFiles"),
    ("max-pods", Number, "maxPods"),
    ("memory-manager-policy", Text, "memoryManagerPolicy"),
    ("minimum-image-ttl-duration", Text, "imageMinimumGCAge"),
    ("node-status-max-images", Number, "nodeStatusMaxImages"),
    ("node-status-update-frequency", Text, "nodeStatusUpdateFrequency"),
    ("oom-score-adj", Number, "oomScoreAdj"),
    ("pod-cidr", Text, "podCIDR"),
    ("pod-logs-dir", Text, "podLogsDir"),
    ("pod-manifest-path", Text, "staticPodPath"),
    ("pod-max-pids", Number, "podPidsLimit"),
    ("pods-per-core", Number, "podsPerCore"),
    ("port", Number, "port"),
    ("protect-kernel-defaults", Switch, "protectKernelDefaults"),
    ("provider-id", Text, "providerID"),
    ("qos-reserved", Pairs, "qosReserved"),
    ("read-only-port", Number, "readOnlyPort"),
    ("register-node", Switch, "registerNode"),
    ("register-with-taints", Taints, "registerWithTaints"),
    ("registry-burst", Number, "registryBurst"),
    ("registry-qps", Number, "registryPullQPS"),
    ("reserved-cpus", Text, "reservedSystemCPUs"),
    ("reserved-memory", PerNode, "reservedMemory"),
    ("resolv-conf", Text, "resolvConf"),
    ("rotate-certificates", Switch, "rotateCertificates"),
    ("rotate-server-certificates", Switch, "serverTLSBootstrap"),
    ("runonce", Switch, "runOnce"),
    ("runtime-request-timeout", Text, "runtimeRequestTimeout"),
    ("seccomp-default", Switch, "seccompDefault"),
    ("serialize-image-pulls", Switch, "serializeImagePulls"),
    ("streaming-connection-idle-timeout", Text, "streamingConnectionIdleTimeout"),
    ("sync-frequency", Text, "syncFrequency"),
    ("system-cgroups", Text, "systemCgroups"),
    ("system-reserved", Pairs, "systemReserved"),
    ("system-reserved-cgroup", Text, "systemReservedCgroup"),
    ("tls-cert-file", Text, "tlsCertFile"),
    ("tls-cipher-suites", List, "tlsCipherSuites"),
    ("tls-min-version", Text, "tlsMinVersion"),
    ("tls-private-key-file", Text, "tlsPrivateKeyFile"),
    ("topology-manager-policy", Text, "topologyManagerPolicy"),
    ("topology-manager-policy-options", Pairs, "topologyManagerPolicyOptions"),
    ("topology-manager-scope", Text, "topologyManagerScope"),
    ("volume-plugin-dir", Text, "volumePluginDir"),
    ("volume-stats-agg-period", Text, "volumeStatsAggPeriod"),
];

/// The flags that were given, with their values, in table order.
#[derive(Clone, Debug, Default)]
pub struct FieldFlags(Vec<(&'static Row, Vec<String>)>);

impl clap::FromArgMatches for FieldFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |row: &'static Row| Some((row, matches.get_many(row.0)?.cloned().collect()));
        Ok(FieldFlags(TABLE.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for FieldFlags {
    fn augment_args(command: Command) -> Command {
        command.args(TABLE.iter().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn argument(&(flag, form, field): &Row) -> Arg {
    let described = implemented::FIELDS
        .iter()
        .find(|(name, _)| *name == field)
        .map(|(_, text)| (*text).to_owned());
    let described = described.or_else(|| {
        Some(
            unimplemented::FIELDS
                .iter()
                .find(|setting| setting.name() == field)?
                .help(),
        )
    });
    let help = format!("{} [field: {field}]", described.unwrap_or_default());
    let argument = Arg::new(flag)
        .long(flag)
        .help(help)
        .value_name("VALUE")
        .action(ArgAction::Append)
        .allow_negative_numbers(true);
    if form == Switch {
        argument
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
    } else {
        argument
    }
}

impl FieldFlags {
    /// Overrides the configuration's fields with the flags that were given.
    pub fn write_over(&self, configuration: &mut Value) -> Result<(), Error> {
        for ((flag, form, field), texts) in &self.0 {
            let value = parse(*form, texts).map_err(|why| invalid(format!("--{flag}"), why))?;
            let mut at = &mut *configuration;
            for name in field.split('.') {
                if !at.is_object() {
                    *at = Value::Object(Map::new());
                }
                at = &mut at[name];
            }
            *at = value;
        }
        Ok(())
    }
}

/// Why a flag's value cannot be read.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("{0:?} is not a number")]
    Number(String),
    #[error("{0:?} is neither true nor false")]
    Switch(String),
    #[error("{0:?} is not KEY{1}VALUE")]
    Pair(String, char),
    #[error("{0:?} is not key[=value]:effect")]
    Taint(String),
    #[error("invalid taint effect: {0}")]
    Effect(String),
}

/// Of lists and pairs everything counts, of the others what was given last.
fn parse(form: Form, texts: &[String]) -> Result<Value, ValueError> {
    let last = texts.last().map_or("", String::as_str);
    let parts = texts
        .iter()
        .flat_map(|text| text.split(','))
        .filter(|part| !part.is_empty());
    Ok(match form {
        Text => last.into(),
        Number => last
            .parse::<i64>()
            .map_err(|_| ValueError::Number(last.into()))?
            .into(),
        Switch => switch(last)?.into(),
        List => parts.collect::<Vec<_>>().into(),
        Pairs => pairs(parts, '=')?,
        Least => pairs(parts, '<')?,
        Gates => {
            let mut gates = pairs(parts, '=')?;
            for on in gates.as_object_mut().into_iter().flat_map(Map::values_mut) {
                *on = switch(on.as_str().unwrap_or_default())?.into();
            }
            gates
        }
        Taints => parts.map(taint).collect::<Result<_, _>>()?,
        PerNode => {
            let nodes = texts.iter().flat_map(|text| text.split(';'));
            nodes
                .filter(|node| !node.is_empty())
                .map(reservation)
                .collect::<Result<_, _>>()?
        }
    })
}

/// Parses a boolean as Go does.
fn switch(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err(ValueError::Switch(text.into())),
    }
}

fn pairs<'a>(parts: impl Iterator<Item = &'a str>, between: char) -> Result<Value, ValueError> {
    let pair = |part: &str| {
        let (key, value) = part
            .split_once(between)
            .ok_or_else(|| ValueError::Pair(part.into(), between))?;
        Ok((key.trim().to_owned(), value.trim().into()))
    };
    parts
        .map(pair)
        .collect::<Result<_, ValueError>>()
        .map(Value::Object)
}

fn reservation(text: &str) -> Result<Value, ValueError> {
    let (node, limits) = text
        .split_once(':')
        .ok_or_else(|| ValueError::Pair(text.into(), ':'))?;
    Ok(json!({"numaNode": parse(Number, &[node.trim().into()])?, "limits": pairs(limits.split(','), '=')?}))
}

fn taint(text: &str) -> Result<Value, ValueError> {
    let (key, effect) = text
        .rsplit_once(':')
        .ok_or_else(|| ValueError::Taint(text.into()))?;
    if !matches!(effect, "NoSchedule" | "PreferNoSchedule" | "NoExecute") {
        return Err(ValueError::Effect(effect.into()));
    }
    Ok(match key.split_once('=') {
        Some((key, value)) => json!({"key": key, "value": value, "effect": effect}),
        None => json!({"key": key, "effect": effect}),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Program {
        #[command(flatten)]
        flags: FieldFlags,
    }

    fn written(flags: &[&str]) -> anyhow::Result<Value> {
        let program = Program::try_parse_from([&["kubelet"], flags].concat())?;
        let mut configuration = json!({"maxPods": 7, "systemReserved": {"pid": "9"}});
        program.flags.write_over(&mut configuration)?;
        Ok(configuration)
    }

    #[test]
    fn flags_are_written_over_the_file() {
        let configuration = written(&[
            "--feature-gates=NodeSwap=true,A=false",
            "--feature-gates=B=1",
            "--system-reserved=cpu=200m,memory=1Gi",
            "--eviction-hard=memory.available<1Gi,nodefs.available<5%",
            "--tls-cipher-suites",
            "TLS_A,TLS_B",
            "--register-with-taints=k=v:NoSchedule,x:NoExecute",
            "--pod-max-pids",
            "-1",
            "--port=1",
            "--port=2",
            "--anonymous-auth=false",
            "--cpu-cfs-quota",
        ])
        .unwrap();
        let expected = json!({
            "maxPods": 7,
            "featureGates": {"NodeSwap": true, "A": false, "B": true},
            "systemReserved": {"cpu": "200m", "memory": "1Gi"},
            "evictionHard": {"memory.available": "1Gi", "nodefs.available": "5%"},
            "tlsCipherSuites": ["TLS_A", "TLS_B"],
            "registerWithTaints": [
                {"key": "k", "value": "v", "effect": "NoSchedule"}, {"key": "x", "effect": "NoExecute"},
            ],
            "podPidsLimit": -1,
            "port": 2,
            "authentication": {"anonymous": {"enabled": false}},
            "cpuCFSQuota": true,
        });
        assert_eq!(configuration, expected);
    }

    #[test]
    fn rejects_invalid_values() {
        for (flag, why) in [
            ("--max-pods=many", "--max-pods: \"many\" is not a number"),
            (
                "--seccomp-default=perhaps",
                "--seccomp-default: \"perhaps\" is neither true nor false",
            ),
            ("--eviction-hard=memory.available=1Gi", "is not KEY<VALUE"),
            ("--register-with-taints=k:Never", "invalid taint effect: Never"),
            ("--no-such-flag", "unexpected argument"),
        ] {
            let error = written(&[flag]).unwrap_err().to_string();
            assert!(error.contains(why), "{flag}: {error}");
        }
    }

    /// Every field a flag stands for is one the configuration knows.
    #[test]
    fn fields_of_flags_exist() {
        for &(flag, form, _) in TABLE {
            let text = match form {
                Text | List => "x",
                Number => "1",
                Switch => "true",
                Pairs => "a=b",
                Gates => "a=true",
                Least => "a<b",
                Taints => "a:NoExecute",
                PerNode => "0:memory=1Gi,hugepages-2Mi=2Mi;1:memory=1Gi",
            };
            let configuration = written(&[&format!("--{flag}={text}")]).unwrap();
            let read = crate::settings::file::decode(configuration);
            assert!(read.is_ok(), "--{flag}: {:?}", read.err());
        }
    }
}
