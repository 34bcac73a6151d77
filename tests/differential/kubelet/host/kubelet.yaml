apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 127.0.0.1
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/differential/cri.sock
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
resolvConf: /run/differential/resolv.conf
rotateCertificates: false
failSwapOn: false
makeIPTablesUtilChains: false
maxPods: 250
podPidsLimit: 1000
allowedUnsafeSysctls: [net.core.somaxconn]
crashLoopBackOff: {maxContainerRestartPeriod: 10s}
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
volumeStatsAggPeriod: 10s
# With watches, upstream takes an object for missing if the API server needs more than a second.
configMapAndSecretChangeDetectionStrategy: Get
# Rate limits would only slow the test down.
eventRecordQPS: 1000
eventBurst: 1000
kubeAPIQPS: 1000
kubeAPIBurst: 1000
registryPullQPS: 1000
registryBurst: 1000
