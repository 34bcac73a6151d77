# The configuration of both schedulers.
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: kubeconfig, qps: 5000, burst: 5000}
leaderElection: {leaderElect: false}
# A retry must happen within the step that causes it.
podInitialBackoffSeconds: 1
podMaxBackoffSeconds: 1
# Upstream breaks ties at random. Here the default weights are multiplied by 101, so that ImageLocality (0 to 100)
# decides ties and nothing else. The nodes of a case hold different images.
profiles:
  - schedulerName: default-scheduler
    plugins:
      score:
        enabled:
          - {name: TaintToleration, weight: 303}
          - {name: NodeAffinity, weight: 202}
          - {name: PodTopologySpread, weight: 202}
          - {name: InterPodAffinity, weight: 202}
          - {name: NodeResourcesFit, weight: 101}
          - {name: VolumeBinding, weight: 101}
          - {name: ImageLocality, weight: 1}
        # In 1.36 this plugin scores the change of a node's balance. The reference programs score the balance itself.
        disabled:
          - {name: NodeResourcesBalancedAllocation}
    # No provisioner runs, so some pods wait for their volumes until the run ends.
    pluginConfig:
      - {name: VolumeBinding, args: {bindTimeoutSeconds: 86400}}
