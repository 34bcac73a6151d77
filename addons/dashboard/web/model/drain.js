// What a drain does with each pod of a node. The rules are those of `kubectl drain --ignore-daemonsets`.

/** @typedef {"unmanaged" | "emptyDir"} Loss */

/**
 * Why the pod stays on the node, if it does.
 * @param {Pod} pod
 */
export function reasonToStay(pod) {
  if (pod.metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined) return "static pod";
  return controllerOf(pod)?.kind === "DaemonSet" && !hasEnded(pod) ? "DaemonSet" : undefined;
}

/**
 * What is lost for good if the pod is evicted. The user must accept each kind of loss.
 * @param {Pod} pod
 * @returns {Loss[]}
 */
export function losses(pod) {
  if (hasEnded(pod) || reasonToStay(pod)) return [];
  /** @type {Loss[]} */
  const found = controllerOf(pod) ? [] : ["unmanaged"];
  return pod.spec.volumes?.some(({ emptyDir }) => emptyDir) ? [...found, "emptyDir"] : found;
}

/** @param {Pod} pod */
function controllerOf({ metadata }) {
  return metadata.ownerReferences?.find(({ controller }) => controller);
}

/** @param {Pod} pod */
function hasEnded({ status: { phase } }) {
  return phase === "Succeeded" || phase === "Failed";
}
