// Scale, restart and cordon. Each sends the same change as kubectl, after a confirmation.

import { objectPath, RESOURCES } from "../model/resources.js";
import { qualifiedName } from "../model/usage.js";
import { confirmAction } from "../ui/dialog.js";
import { h } from "../ui/dom.js";

/**
 * @typedef {object} Action
 * @property {string} label
 * @property {Content} body The dialog's explanation and fields.
 * @property {(fields: FormData) => object} spec The patch of the object's spec.
 * @property {string} [subresource]
 * @property {string | false} [obstacle] Why the action is not possible now.
 */

/** @type {{ [R in Listed]?: ((object: Objects[R], context: Context, kind: string) => Action)[] }} */
const ACTIONS = {
  deployments: [scale, restart],
  statefulsets: [scale, restart],
  daemonsets: [restart],
  replicasets: [scale],
  nodes: [cordon],
};

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {Objects[R]} object
 */
export function actionButtons(context, resource, object) {
  const { cluster } = context;
  const { kind } = RESOURCES[resource];
  return ACTIONS[resource]?.map((action) => {
    const { label, body, spec, subresource, obstacle } = action(object, context, kind);
    const denied = cluster.mayPatch(resource, object, subresource).value === false;
    const reason = denied ? `You are not allowed to ${label.toLowerCase()} this ${kind}` : obstacle;
    // The UID makes the patch fail if the object was replaced while the dialog was open.
    const metadata = { uid: object.metadata.uid };
    /** @param {FormData} fields */
    const run = (fields) =>
      cluster.client.send("PATCH", objectPath(resource, object, subresource), {
        metadata,
        spec: spec(fields),
      });
    const onclick = () =>
      confirmAction({ title: `${label} ${kind} ${qualifiedName(object)}`, label, body, run });
    return h("button", { disabled: Boolean(reason), title: reason, onclick }, label);
  });
}

/**
 * @param {Objects["deployments" | "statefulsets" | "replicasets"]} workload
 * @param {Context} context
 * @param {string} kind
 * @returns {Action}
 */
function scale({ metadata, spec: { replicas } }, { cluster }, kind) {
  const autoscalers = cluster.watch("horizontalpodautoscalers", { namespace: metadata.namespace }).value;
  const autoscaler = autoscalers?.find(
    ({ spec: { scaleTargetRef: target } }) => target.kind === kind && target.name === metadata.name,
  );
  const owner = metadata.ownerReferences?.find(({ controller }) => controller);
  const controller = autoscaler
    ? `Autoscaler ${autoscaler.metadata.name}`
    : owner && `${owner.kind} ${owner.name}`;
  return {
    label: "Scale",
    subresource: "scale",
    body: [
      h(
        "label",
        {},
        `Replicas (now ${replicas})`,
        h("input", {
          name: "replicas",
          type: "number",
          min: 0,
          max: 2 ** 31 - 1,
          required: true,
          value: replicas,
        }),
      ),
      controller && h("p.callout.busy", {}, `${controller} controls this ${kind} and may undo the change.`),
    ],
    spec: (fields) => ({ replicas: Number(fields.get("replicas")) }),
  };
}

/**
 * @param {KubeObject & { spec: { paused?: boolean, strategy?: { type?: string }, updateStrategy?: { type?: string } } }} workload
 * @param {Context} context
 * @returns {Action}
 */
function restart({ spec }, { cluster }) {
  /** @type {Record<string, string>} */
  const effects = {
    RollingUpdate: "Its pods are replaced in a rolling update.",
    Recreate: "All its pods are stopped before new ones start.",
    OnDelete: "Its update strategy is OnDelete: a pod is replaced only when you delete it.",
  };
  const annotations = () => ({
    "kubectl.kubernetes.io/restartedAt": new Date(cluster.client.now()).toISOString(),
  });
  return {
    label: "Restart",
    obstacle: spec.paused && "Resume the rollout first",
    body: h("p", {}, effects[(spec.strategy ?? spec.updateStrategy)?.type ?? "RollingUpdate"]),
    spec: () => ({ template: { metadata: { annotations: annotations() } } }),
  };
}

/**
 * @param {Objects["nodes"]} node
 * @returns {Action}
 */
function cordon({ spec: { unschedulable } }) {
  const effect = unschedulable
    ? "New pods can be scheduled on this node again."
    : "No new pods are scheduled on this node. Its current pods keep running.";
  return {
    label: unschedulable ? "Uncordon" : "Cordon",
    body: h("p", {}, effect),
    spec: () => ({ unschedulable: !unschedulable }),
  };
}
