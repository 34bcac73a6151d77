// Drains a node: cordons it, then evicts its pods as their disruption budgets allow.

import { losses, reasonToStay } from "../model/drain.js";
import { collectionPath, objectPath } from "../model/resources.js";
import { qualifiedName } from "../model/usage.js";
import { ApiError } from "./client.js";

const RETRY_MS = 5000;

/**
 * Publishes the state of each pod to evict by its UID: `undefined` until it is tried, then `true` or the refusal.
 * @param {import("./client.js").Client} client
 * @param {KubeObject} node
 * @param {Set<import("../model/drain.js").Loss>} accepted
 * @param {Feed<Map<string, true | ApiError | undefined>>} feed
 */
export async function drain(client, node, accepted, feed) {
  const { uid, name } = node.metadata;
  await client.send("PATCH", objectPath("nodes", node), { metadata: { uid }, spec: { unschedulable: true } });
  /** @type {{ items: Pod[] }} */
  const { items } = await client.get(
    collectionPath("pods", { fieldSelector: `spec.nodeName=${name}` }),
    feed.signal,
  );
  let waiting = items.filter((pod) => !reasonToStay(pod));
  const unseen = waiting.find((pod) => losses(pod).some((loss) => !accepted.has(loss)));
  if (unseen) throw new ApiError(409, `pod ${qualifiedName(unseen)} has just arrived and needs your consent`);
  /** @type {Map<string, true | ApiError | undefined>} */
  const states = new Map(waiting.map(({ metadata }) => [metadata.uid, undefined]));
  feed.publish(states);
  while (waiting.length > 0) {
    const refused = [];
    for (const pod of waiting) {
      if (feed.signal.aborted) return;
      const error = await evict(client, pod);
      if (error?.transient) refused.push(pod);
      feed.publish(states.set(pod.metadata.uid, error ?? true));
    }
    waiting = refused;
    if (waiting.length > 0) await feed.sleep(RETRY_MS);
  }
}

/**
 * @param {import("./client.js").Client} client
 * @param {Pod} pod
 */
async function evict(client, pod) {
  const { name, namespace, uid } = pod.metadata;
  try {
    await client.send("POST", objectPath("pods", pod, "eviction"), {
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name, namespace },
      deleteOptions: { preconditions: { uid } },
    });
    return undefined;
  } catch (cause) {
    const error = ApiError.from(cause);
    // The pod is gone, or another has its name.
    return error.code === 404 || error.code === 409 ? undefined : error;
  }
}
