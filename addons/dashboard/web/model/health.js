// One-word summaries of the state of objects and of the control plane.

/** Reasons for which a container waits during a normal start. */
export const STARTING = ["ContainerCreating", "PodInitializing"];

/**
 * @param {{ status: { conditions?: Condition[] } }} object
 * @param {string} type
 */
export function condition(object, type) {
  return object.status.conditions?.find((candidate) => candidate.type === type);
}

/**
 * @param {{ status: { conditions?: Condition[] } }} object
 * @param {string} type
 */
export function holds(object, type) {
  return condition(object, type)?.status === "True";
}

/** @param {Pod} pod */
export function containerStatuses({ status }) {
  return [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
}

/**
 * The container that kubectl chooses if none is named.
 * @param {Pod} pod
 */
export function defaultContainer({ metadata, spec: { containers } }) {
  const annotated = metadata.annotations?.["kubectl.kubernetes.io/default-container"];
  return (containers.find(({ name }) => name === annotated) ?? containers[0]).name;
}

/**
 * @param {ContainerStatus | undefined} container
 * @returns {Health}
 */
export function containerHealth(container) {
  const { running, terminated, waiting } = container?.state ?? {};
  if (running) return { text: "Running", tone: container?.ready ? "good" : "busy" };
  if (terminated)
    return {
      text: terminated.reason ?? `ExitCode:${terminated.exitCode}`,
      tone: terminated.exitCode ? "bad" : "neutral",
    };
  if (!waiting?.reason) return { text: "Waiting", tone: "busy" };
  return { text: waiting.reason, tone: STARTING.includes(waiting.reason) ? "busy" : "bad" };
}

/**
 * @param {Pod} pod
 * @returns {Health}
 */
export function podHealth(pod) {
  const { phase, reason, initContainerStatuses } = pod.status;
  if (pod.metadata.deletionTimestamp) return { text: "Terminating", tone: "busy" };
  if (phase === "Succeeded") return { text: "Completed", tone: "neutral" };
  if (reason) return { text: reason, tone: "bad" };
  const failing = containerStatuses(pod).find((container) => containerHealth(container).tone === "bad");
  if (failing) {
    const prefix = initContainerStatuses?.includes(failing) ? "Init:" : "";
    return { text: prefix + containerHealth(failing).text, tone: "bad" };
  }
  if (phase === "Failed" || phase === "Unknown") return { text: phase, tone: "bad" };
  if (phase === "Running")
    return holds(pod, "Ready") ? { text: "Running", tone: "good" } : { text: "NotReady", tone: "busy" };
  const text =
    condition(pod, "PodScheduled")?.reason ??
    pod.status.containerStatuses?.[0]?.state?.waiting?.reason ??
    "Pending";
  return { text, tone: text === "Unschedulable" ? "bad" : "busy" };
}

/**
 * @param {Objects["nodes"]} node
 * @returns {Health}
 */
export function nodeHealth(node) {
  const problem = holds(node, "Ready")
    ? ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"].find((type) =>
        holds(node, type),
      )
    : "NotReady";
  if (problem) return { text: node.spec.unschedulable ? `${problem}, cordoned` : problem, tone: "bad" };
  return node.spec.unschedulable ? { text: "Cordoned", tone: "busy" } : { text: "Ready", tone: "good" };
}

/** @param {Workload} workload */
export function replicas({ spec, status }) {
  if ("desiredNumberScheduled" in status) {
    return {
      desired: status.desiredNumberScheduled,
      ready: status.numberReady,
      current: status.currentNumberScheduled,
    };
  }
  const desired = "replicas" in spec ? (spec.replicas ?? 0) : 0;
  return { desired, ready: status.readyReplicas ?? 0, current: status.replicas ?? 0 };
}

/**
 * @param {Workload} workload
 * @returns {Health}
 */
export function workloadHealth(workload) {
  const { desired, ready, current } = replicas(workload);
  if (condition(workload, "Progressing")?.status === "False" || holds(workload, "ReplicaFailure"))
    return { text: "Stalled", tone: "bad" };
  if (desired > 0 && ready === 0) return { text: "Unavailable", tone: "bad" };
  if ("paused" in workload.spec && workload.spec.paused) return { text: "Paused", tone: "busy" };
  const observed = workload.status.observedGeneration === workload.metadata.generation;
  if (!observed || current !== desired) return { text: "Progressing", tone: "busy" };
  if (ready < desired) return { text: "Degraded", tone: "busy" };
  return desired === 0 ? { text: "Scaled to zero", tone: "neutral" } : { text: "Ready", tone: "good" };
}

/**
 * @param {Objects["jobs"]} job
 * @returns {Health}
 */
export function jobHealth(job) {
  if (holds(job, "Failed")) return { text: "Failed", tone: "bad" };
  if (holds(job, "Complete")) return { text: "Complete", tone: "neutral" };
  return { text: job.spec.suspend ? "Suspended" : "Active", tone: "busy" };
}

/**
 * @param {Objects["persistentvolumes" | "persistentvolumeclaims"]} object
 * @returns {Health}
 */
export function storageHealth({ metadata, status: { phase = "Pending" } }) {
  /** @type {Record<string, Tone>} */
  const tones = { Bound: "good", Available: "neutral", Lost: "bad", Failed: "bad" };
  const text = metadata.deletionTimestamp ? "Terminating" : phase;
  return { text, tone: tones[text] ?? "busy" };
}

/**
 * The health of the component that holds a lease.
 * @param {Objects["leases"] | undefined} lease
 * @param {number} now
 * @returns {Health}
 */
export function leaseHealth(lease, now) {
  if (!lease) return { text: "No lease", tone: "neutral" };
  const { holderIdentity, renewTime = "", leaseDurationSeconds = 0 } = lease.spec;
  const held = holderIdentity && Date.parse(renewTime) + leaseDurationSeconds * 1000 > now;
  return held ? { text: "Healthy", tone: "good" } : { text: "No leader", tone: "bad" };
}

/**
 * Parses the output of `/readyz?verbose`.
 * @param {string} text
 */
export function parseChecks(text) {
  return [...text.matchAll(/^\[([+-])\](\S+)/gm)].map(([, sign, name]) => ({ name, passed: sign === "+" }));
}
