// The table columns of each resource. Detail pages show the same values.

import { lastSeen, occurrences } from "./events.js";
import {
  containerStatuses,
  jobHealth,
  nodeHealth,
  podHealth,
  replicas,
  storageHealth,
  workloadHealth,
} from "./health.js";
import { reference } from "./resources.js";
import { parseQuantity } from "./usage.js";

/** @type {Columns<Workload>} */
const WORKLOAD = {
  Status: workloadHealth,
  Ready: (workload) => `${replicas(workload).ready}/${replicas(workload).desired}`,
  Images: ({ spec }) => spec.template?.spec?.containers.map(({ image }) => image).join(", "),
};

/** @type {{ [R in Listed]: Columns<Objects[R]> }} */
export const COLUMNS = {
  nodes: {
    Status: nodeHealth,
    Roles: ({ metadata }) =>
      Object.keys(metadata.labels ?? {})
        .flatMap((key) => /^node-role\.kubernetes\.io\/(.+)/.exec(key)?.[1] ?? [])
        .join(", "),
    Address: ({ status }) => status.addresses?.find(({ type }) => type === "InternalIP")?.address,
    Version: ({ status }) => status.nodeInfo?.kubeletVersion,
  },
  events: {
    "Last seen": (event) => age(lastSeen(event)),
    Type: ({ type = "Normal" }) => ({ text: type, tone: type === "Warning" ? "bad" : "neutral" }),
    Reason: ({ reason }) => reason,
    Object: ({ involvedObject: object }) => reference(object.kind, object, `${object.kind}/${object.name}`),
    Message: ({ message }) => message,
    Count: occurrences,
  },
  pods: {
    Status: podHealth,
    Ready: podReadiness,
    Restarts: (pod) => containerStatuses(pod).reduce((total, { restartCount }) => total + restartCount, 0),
    Node: ({ spec }) => reference("Node", { name: spec.nodeName }),
    IP: ({ status }) => status.podIP,
  },
  deployments: WORKLOAD,
  statefulsets: WORKLOAD,
  daemonsets: WORKLOAD,
  replicasets: WORKLOAD,
  jobs: {
    Status: jobHealth,
    Completions: ({ spec, status }) => `${status.succeeded ?? 0}/${spec.completions ?? 1}`,
    Failures: ({ status }) => status.failed ?? 0,
  },
  cronjobs: {
    Status: ({ spec }) =>
      spec.suspend ? { text: "Suspended", tone: "busy" } : { text: "Scheduled", tone: "good" },
    Schedule: ({ spec }) => spec.schedule,
    Active: ({ status }) => status.active?.length ?? 0,
    "Last run": ({ status }) => age(status.lastScheduleTime),
  },
  horizontalpodautoscalers: {
    Target: ({ metadata: { namespace }, spec: { scaleTargetRef: target } }) =>
      reference(target.kind, { namespace, name: target.name }),
    Minimum: ({ spec }) => spec.minReplicas,
    Maximum: ({ spec }) => spec.maxReplicas,
    Current: ({ status }) => status.currentReplicas,
    Desired: ({ status }) => status.desiredReplicas,
  },
  services: {
    Type: ({ spec }) => spec.type,
    "Cluster IP": ({ spec }) => spec.clusterIPs?.join(", "),
    External: (service) =>
      service.spec.type === "LoadBalancer"
        ? loadBalancer(service)
        : (service.spec.externalName ?? service.spec.externalIPs?.join(", ")),
    Ports: ({ spec }) =>
      spec.ports
        ?.map(({ port, nodePort, protocol }) => `${port}${nodePort ? `:${nodePort}` : ""}/${protocol}`)
        .join(", "),
  },
  ingresses: {
    Class: ({ spec }) => spec.ingressClassName,
    Hosts: ({ spec }) => spec.rules?.map(({ host }) => host ?? "*").join(", ") ?? "*",
    Address: loadBalancer,
    TLS: ({ spec }) => (spec.tls?.length ? "Yes" : "No"),
  },
  persistentvolumeclaims: {
    Status: storageHealth,
    Requested: ({ spec }) => quantity(spec.resources?.requests?.storage),
    Capacity: ({ status }) => quantity(status.capacity?.storage),
    Access: ({ spec }) => spec.accessModes?.join(", "),
    Volume: ({ spec }) => reference("PersistentVolume", { name: spec.volumeName }),
    Class: ({ spec }) => reference("StorageClass", { name: spec.storageClassName }),
  },
  persistentvolumes: {
    Status: storageHealth,
    Capacity: ({ spec }) => quantity(spec.capacity?.storage),
    "Reclaim policy": ({ spec }) => spec.persistentVolumeReclaimPolicy,
    Claim: ({ spec }) => reference("PersistentVolumeClaim", spec.claimRef ?? {}),
    Class: ({ spec }) => reference("StorageClass", { name: spec.storageClassName }),
  },
  storageclasses: {
    Default: ({ metadata }) =>
      metadata.annotations?.["storageclass.kubernetes.io/is-default-class"] === "true" ? "Yes" : "No",
    Provisioner: ({ provisioner }) => provisioner,
    "Reclaim policy": ({ reclaimPolicy }) => reclaimPolicy,
    Binding: ({ volumeBindingMode }) => volumeBindingMode,
  },
};

/**
 * A cell that shows the time since `timestamp` and sorts the newest first.
 * @param {string | number | undefined} timestamp
 * @returns {Cell | undefined}
 */
export function age(timestamp) {
  if (!timestamp) return undefined;
  const time = new Date(timestamp).getTime();
  return { text: "", time, order: -time };
}

function quantity(text = "") {
  return { text, order: parseQuantity(text) };
}

/**
 * Counts sidecars as well, as kubectl does.
 * @param {Pod} pod
 */
function podReadiness(pod) {
  const sidecars = pod.spec.initContainers?.filter(({ restartPolicy }) => restartPolicy === "Always") ?? [];
  const names = [...sidecars, ...pod.spec.containers].map(({ name }) => name);
  return `${containerStatuses(pod).filter(({ name, ready }) => ready && names.includes(name)).length}/${names.length}`;
}

/**
 * @param {Objects["services" | "ingresses"]} object
 * @returns {Cell | string}
 */
function loadBalancer({ status }) {
  return (
    status.loadBalancer?.ingress?.map(({ ip, hostname }) => ip ?? hostname).join(", ") || {
      text: "Pending",
      tone: "busy",
    }
  );
}
