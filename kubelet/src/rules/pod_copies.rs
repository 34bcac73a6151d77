//! Copies of a pod that take little memory. A volume has room for every kind of source, and so takes kilobytes.

use super::pod;
use k8s_openapi::api::core::v1::{Pod, PodSpec};

/// A copy for the rules on containers, resources and statuses, none of which reads a volume or an eviction responder.
pub(crate) fn without_volumes(pod: &Pod) -> Pod {
    let spec = pod::spec(pod);
    let spec = PodSpec {
        active_deadline_seconds: spec.active_deadline_seconds,
        affinity: spec.affinity.clone(),
        automount_service_account_token: spec.automount_service_account_token,
        containers: spec.containers.clone(),
        dns_config: spec.dns_config.clone(),
        dns_policy: spec.dns_policy.clone(),
        enable_service_links: spec.enable_service_links,
        ephemeral_containers: spec.ephemeral_containers.clone(),
        host_aliases: spec.host_aliases.clone(),
        host_ipc: spec.host_ipc,
        host_network: spec.host_network,
        host_pid: spec.host_pid,
        host_users: spec.host_users,
        hostname: spec.hostname.clone(),
        hostname_override: spec.hostname_override.clone(),
        image_pull_secrets: spec.image_pull_secrets.clone(),
        init_containers: spec.init_containers.clone(),
        node_name: spec.node_name.clone(),
        node_selector: spec.node_selector.clone(),
        os: spec.os.clone(),
        overhead: spec.overhead.clone(),
        preemption_policy: spec.preemption_policy.clone(),
        priority: spec.priority,
        priority_class_name: spec.priority_class_name.clone(),
        readiness_gates: spec.readiness_gates.clone(),
        resource_claims: spec.resource_claims.clone(),
        resources: spec.resources.clone(),
        restart_policy: spec.restart_policy.clone(),
        runtime_class_name: spec.runtime_class_name.clone(),
        scheduler_name: spec.scheduler_name.clone(),
        scheduling_gates: spec.scheduling_gates.clone(),
        scheduling_group: spec.scheduling_group.clone(),
        security_context: spec.security_context.clone(),
        service_account: spec.service_account.clone(),
        service_account_name: spec.service_account_name.clone(),
        set_hostname_as_fqdn: spec.set_hostname_as_fqdn,
        share_process_namespace: spec.share_process_namespace,
        subdomain: spec.subdomain.clone(),
        termination_grace_period_seconds: spec.termination_grace_period_seconds,
        tolerations: spec.tolerations.clone(),
        topology_spread_constraints: spec.topology_spread_constraints.clone(),
        ..PodSpec::default()
    };
    Pod {
        metadata: pod.metadata.clone(),
        spec: Some(spec),
        status: pod.status.clone(),
    }
}

/// Frees the spare capacity of a decoded pod's lists, which a clone does not have. Volumes are cloned one at a time.
pub(crate) fn compact(pod: &mut Pod) {
    let mut volumes = pod.spec.as_mut().and_then(|spec| spec.volumes.take());
    *pod = Pod::clone(pod);
    for volume in volumes.iter_mut().flatten() {
        match volume.projected.as_mut().and_then(|all| all.sources.as_mut()) {
            Some(sources) => {
                sources.shrink_to_fit();
                sources.iter_mut().for_each(|source| *source = source.clone());
            }
            None => *volume = volume.clone(),
        }
    }
    volumes.iter_mut().for_each(Vec::shrink_to_fit);
    if let Some(spec) = &mut pod.spec {
        spec.volumes = volumes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn example() -> Pod {
        let volumes = json!([{"name": "a", "projected": {"sources": [{}]}}, {"name": "b", "emptyDir": {}}]);
        let spec = json!({"containers": [{"name": "c"}], "hostPID": true, "volumes": volumes});
        let text =
            json!({"metadata": {"name": "p"}, "spec": spec, "status": {"phase": "Running"}}).to_string();
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn copy_lacks_only_the_volumes() {
        let mut expected = example();
        expected.spec.as_mut().unwrap().volumes = None;
        assert_eq!(without_volumes(&example()), expected);
    }

    #[test]
    fn compact_pod_is_equal_and_has_no_spare_room() {
        let mut pod = example();
        compact(&mut pod);
        assert_eq!(pod, example());
        let spec = pod.spec.unwrap();
        assert_eq!(
            (spec.containers.capacity(), spec.volumes.unwrap().capacity()),
            (1, 2)
        );
    }
}
