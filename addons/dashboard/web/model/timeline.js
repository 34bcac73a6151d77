// The event chain of one Deployment revision: Deployment, ReplicaSet, scheduler, kubelet.
//
// Events expire, so the main steps also come from the objects' own timestamps. Most timestamps are whole
// seconds; steps within one second are put in causal order.

import { firstSeen, occurrences, reporter } from "./events.js";
import { condition, holds } from "./health.js";
import { ownedBy } from "./resources.js";

export const PODS_MAX = 8;
const LANE_EVENTS_MAX = 12;
const CAUSAL_ORDER = [
  "New",
  "ScalingReplicaSet",
  "SuccessfulCreate",
  "FailedScheduling",
  "Scheduled",
  "Pulling",
  "Pulled",
  "Created",
  "Started",
  "Unhealthy",
  "Ready",
  "RolledOut",
];

/**
 * @typedef {{ time: number, reason: string, message: string, source: string, tone: Tone, count: number }} Step
 * @typedef {{ kind: string, object: KubeObject, steps: Step[] }} Lane
 */

/** @param {KubeObject} object */
export function revisionOf(object) {
  return object.metadata.annotations?.["deployment.kubernetes.io/revision"] ?? "0";
}

/**
 * A Deployment's ReplicaSets, newest first.
 * @param {KubeObject} deployment
 * @param {Objects["replicasets"][]} replicaSets
 */
export function revisions(deployment, replicaSets) {
  return ownedBy(deployment, replicaSets).sort((a, b) => Number(revisionOf(b)) - Number(revisionOf(a)));
}

/**
 * Builds one lane per object. Of many pods, those that are not ready are kept first.
 * @param {Objects["deployments"]} deployment
 * @param {Objects["replicasets"]} replicaSet
 * @param {Pod[]} pods
 * @param {KubeEvent[]} events
 */
export function timeline(deployment, replicaSet, pods, events) {
  const owned = ownedBy(replicaSet, pods).sort(
    (a, b) =>
      Number(holds(a, "Ready")) - Number(holds(b, "Ready")) ||
      a.metadata.creationTimestamp.localeCompare(b.metadata.creationTimestamp) ||
      a.metadata.name.localeCompare(b.metadata.name),
  );
  const { name, creationTimestamp } = replicaSet.metadata;
  const scaling = events.filter(({ message }) => message?.split(/[\s"]/).includes(name));
  const lanes = [
    lane("Deployment", deployment, scaling, deploymentSteps(deployment, replicaSet)),
    lane(
      "ReplicaSet",
      replicaSet,
      events,
      step(creationTimestamp, "New", "deployment-controller", "ReplicaSet created"),
    ),
    ...owned.slice(0, PODS_MAX).map((pod) => lane("Pod", pod, events, podSteps(pod))),
  ];
  const steps = lanes.flatMap((lane) => lane.steps.map((step) => ({ ...step, lane })));
  // The sort is stable, so owners stay ahead of what they own. Only the end of the rollout comes last.
  steps.sort(
    (a, b) => a.time - b.time || Number(a.reason === "RolledOut") - Number(b.reason === "RolledOut"),
  );
  return { lanes, steps, times: [...new Set(steps.map(({ time }) => time))], podCount: owned.length };
}

/**
 * @param {string} kind
 * @param {KubeObject} object
 * @param {KubeEvent[]} events
 * @param {Step[]} derived Steps from timestamps, used where no event has the same reason.
 * @returns {Lane}
 */
function lane(kind, object, events, derived) {
  const own = events.filter(({ involvedObject }) => involvedObject.uid === object.metadata.uid);
  const reported = own.map(eventStep).sort(compare).slice(-LANE_EVENTS_MAX);
  const missing = derived.filter(({ reason }) => !reported.some((step) => step.reason === reason));
  return { kind, object, steps: [...reported, ...missing].sort(compare) };
}

/**
 * @param {Step} a
 * @param {Step} b
 */
function compare(a, b) {
  /** @param {Step} step */
  const rank = ({ reason }) =>
    CAUSAL_ORDER.includes(reason) ? CAUSAL_ORDER.indexOf(reason) : CAUSAL_ORDER.length;
  return a.time - b.time || rank(a) - rank(b);
}

/**
 * @param {KubeEvent} event
 * @returns {Step}
 */
function eventStep(event) {
  return {
    time: Math.floor(firstSeen(event) / 1000) * 1000,
    reason: event.reason ?? "",
    message: event.message ?? "",
    source: reporter(event),
    tone: event.type === "Warning" ? "bad" : "neutral",
    count: occurrences(event),
  };
}

/**
 * @param {Objects["deployments"]} deployment
 * @param {KubeObject} replicaSet
 */
function deploymentSteps(deployment, replicaSet) {
  const steps = step(
    revisionOf(replicaSet) === "1" && deployment.metadata.creationTimestamp,
    "New",
    "kube-apiserver",
    "Deployment created",
  );
  const {
    reason,
    message = "",
    lastUpdateTime,
  } = deployment.status.conditions?.find(({ type }) => type === "Progressing") ?? {};
  const time = message.includes(`"${replicaSet.metadata.name}"`) && lastUpdateTime;
  if (reason === "NewReplicaSetAvailable")
    steps.push(...step(time, "RolledOut", "deployment-controller", message, "good"));
  if (reason === "ProgressDeadlineExceeded")
    steps.push(...step(time, reason, "deployment-controller", message, "bad"));
  return steps;
}

/** @param {Pod} pod */
function podSteps(pod) {
  /** @param {string} type */
  const since = (type) => holds(pod, type) && condition(pod, type)?.lastTransitionTime;
  return [
    ...step(pod.metadata.creationTimestamp, "New", "replicaset-controller", "Pod created"),
    ...step(
      since("PodScheduled"),
      "Scheduled",
      pod.spec.schedulerName ?? "",
      `Assigned to ${pod.spec.nodeName}`,
    ),
    ...(pod.status.containerStatuses ?? []).flatMap(({ name, state }) =>
      step(state?.running?.startedAt, "Started", "kubelet", `Started container ${name}`),
    ),
    ...step(since("Ready"), "Ready", "kubelet", "Pod is ready", "good"),
  ];
}

/**
 * One step, or none if it has no timestamp.
 * @param {string | false | undefined} timestamp
 * @param {string} reason
 * @param {string} source
 * @param {string} message
 * @param {Tone} tone
 * @returns {Step[]}
 */
function step(timestamp, reason, source, message, tone = "neutral") {
  return timestamp ? [{ time: Date.parse(timestamp), reason, source, message, tone, count: 1 }] : [];
}
