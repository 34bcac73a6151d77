// Explains why a pod is not running, from its status and events.

import { lastSeen } from "./events.js";
import { condition, containerStatuses, holds, STARTING } from "./health.js";

/**
 * @typedef {object} Finding
 * @property {string} summary
 * @property {string} [evidence] The cluster's own message.
 * @property {string} [advice]
 * @property {string} [container] The container whose log may say more.
 */

/** @type {[RegExp, string][]} */
const SCHEDULING_ADVICE = [
  [/Insufficient|Too many pods/, "Lower the pod's requests, free capacity or add a node."],
  [/untolerated taint/, "Add a toleration or remove the taint."],
  [/affinity|selector|topology spread/, "Compare the pod's placement rules with the nodes' labels."],
  [/persistent ?volume/i, "Check the pod's claims and their storage class."],
  [/were unschedulable/, "Uncordon a node."],
  [/free ports/, "Choose another host port."],
];

/**
 * Returns no findings for a pod that is ready or has completed.
 * @param {Pod} pod
 * @param {KubeEvent[]} events May include the events of other objects.
 * @returns {Finding[]}
 */
export function diagnose(pod, events) {
  const { phase, reason, message } = pod.status;
  if (pod.metadata.deletionTimestamp) return [deletion(pod)];
  if (phase === "Succeeded") return [];
  if (reason)
    return [
      {
        summary: reason === "Evicted" ? "The pod was evicted." : `The pod was stopped: ${reason}.`,
        evidence: message,
      },
    ];
  if (!pod.spec.nodeName) return [scheduling(pod)];
  if (holds(pod, "Ready")) return [];
  const warnings = events
    .filter(
      (event) =>
        event.involvedObject.uid === pod.metadata.uid &&
        event.type === "Warning" &&
        event.reason !== "FailedScheduling",
    )
    .sort((a, b) => lastSeen(b) - lastSeen(a));
  const findings = containerStatuses(pod).flatMap((status) => containerFinding(pod, status, warnings) ?? []);
  if (findings.length > 0) return findings;
  if (phase === "Failed")
    return [{ summary: "The pod failed.", evidence: message ?? condition(pod, "DisruptionTarget")?.message }];
  return [phase === "Pending" ? setup(pod, warnings[0]) : readiness(pod)];
}

/**
 * @param {Pod} pod
 * @returns {Finding}
 */
function deletion(pod) {
  const finalizers = pod.metadata.finalizers?.join(", ");
  return {
    summary: "The pod is being deleted.",
    evidence: condition(pod, "DisruptionTarget")?.message,
    advice: finalizers
      ? `It stays until these finalizers are removed: ${finalizers}.`
      : "It stays until its node reports that the containers have stopped.",
  };
}

/**
 * @param {Pod} pod
 * @returns {Finding}
 */
function scheduling(pod) {
  const gates = pod.spec.schedulingGates?.map(({ name }) => name).join(", ");
  if (gates) return { summary: "Scheduling gates hold the pod back.", evidence: gates };
  const scheduled = condition(pod, "PodScheduled");
  if (!scheduled)
    return {
      summary: "No scheduler has handled the pod yet.",
      advice: `Check that the scheduler "${pod.spec.schedulerName}" is running.`,
    };
  const evidence = scheduled.message ?? "";
  if (scheduled.reason !== "Unschedulable") return { summary: "Scheduling failed.", evidence };
  const nominated = pod.status.nominatedNodeName;
  if (nominated) return { summary: `The pod is waiting for room on node ${nominated}.`, evidence };
  const advice = SCHEDULING_ADVICE.flatMap(([pattern, text]) => (pattern.test(evidence) ? [text] : []));
  return { summary: "No node can run the pod.", evidence, advice: advice.join(" ") };
}

/**
 * @param {Pod} pod
 * @param {ContainerStatus} status
 * @param {KubeEvent[]} warnings Newest first.
 * @returns {Finding | undefined}
 */
function containerFinding(pod, status, warnings) {
  const container = status.name;
  const init = pod.spec.initContainers?.find(({ name }) => name === container);
  const spec = init ?? pod.spec.containers.find(({ name }) => name === container);
  const subject = `${init ? "Init container" : "Container"} ${container}`;
  const { waiting, running, terminated } = status.state ?? {};
  const own = warnings.filter(({ involvedObject }) => involvedObject.fieldPath?.endsWith(`{${container}}`));
  /** @param {RegExp} pattern */
  const warning = (pattern) => own.find(({ message = "" }) => pattern.test(message))?.message;

  const looping = waiting?.reason === "CrashLoopBackOff";
  const exit = looping ? status.lastState?.terminated : terminated;
  if (exit?.reason === "OOMKilled") {
    const limit = spec?.resources?.limits?.memory;
    const advice = limit
      ? `Raise its memory limit of ${limit} or reduce its use.`
      : "It has no memory limit of its own: check the pod's limit and the node's memory.";
    return { summary: `${subject} ran out of memory.`, advice, container };
  }
  if (exit) {
    if (init && !looping && exit.exitCode === 0) return undefined;
    const evidence = exit.message ?? warning(/^(Liveness|Startup) probe/);
    const advice = looping ? "It is restarted after a growing delay." : undefined;
    return { summary: `${subject} exited with code ${exit.exitCode}.`, evidence, advice, container };
  }
  if (waiting?.reason?.includes("Image")) {
    return {
      summary: `${subject} cannot get the image ${spec?.image}.`,
      evidence: warning(/^Failed to pull/) ?? waiting.message,
      advice: "Check the image's name, pull policy and pull secrets, and that the node reaches the registry.",
    };
  }
  if (waiting?.reason && !STARTING.includes(waiting.reason))
    return { summary: `${subject} cannot start: ${waiting.reason}.`, evidence: waiting.message };
  if (!running || status.ready) return undefined;
  if (init && init.restartPolicy !== "Always") return { summary: `${subject} has not finished.`, container };
  const probe = status.started === false ? "startup" : "readiness";
  return {
    summary: `${subject} has not passed its ${probe} probe.`,
    evidence: warning(new RegExp(`^${probe} probe`, "i")),
    container,
  };
}

/**
 * @param {Pod} pod
 * @param {KubeEvent | undefined} warning
 * @returns {Finding}
 */
function setup(pod, warning) {
  // Warnings about volumes and the sandbox are obsolete once the sandbox exists.
  const { reason = "", message: evidence } = (!holds(pod, "PodReadyToStartContainers") && warning) || {};
  if (/Mount|Volume/.test(reason)) return { summary: "A volume cannot be mounted.", evidence };
  if (/SandBox|Network/.test(reason))
    return { summary: "The pod's sandbox or network cannot be set up.", evidence };
  if (pod.status.containerStatuses)
    return { summary: "The node is preparing volumes, images and containers.", evidence };
  return {
    summary: `Node ${pod.spec.nodeName} has not reported on the pod.`,
    advice: "Check the node and its kubelet.",
  };
}

/**
 * @param {Pod} pod
 * @returns {Finding}
 */
function readiness(pod) {
  const gates = pod.spec.readinessGates
    ?.map((gate) => gate.conditionType)
    .filter((type) => !holds(pod, type));
  if (gates?.length) return { summary: "Readiness gates are not satisfied.", evidence: gates.join(", ") };
  return {
    summary: "The pod is marked as not ready.",
    evidence: condition(pod, "Ready")?.message,
    advice: `Check that node ${pod.spec.nodeName} is ready.`,
  };
}
