// The buttons of an object's page. Each appears only if the user may use it, and asks before it changes anything.

import { WRITE_OPTIONS } from "../api/client.js";
import { collectionPath, listed, objectPath } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { qualifiedName } from "../model/usage.js";
import { confirmAction } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { confirmDeletion } from "./delete.js";
import { openDrain } from "./drain.js";
import { openEdit } from "./editor.js";

/**
 * A change to an object's spec, which is the same as kubectl's.
 * @typedef {object} Action
 * @property {string} label
 * @property {Content} body The dialog's explanation and fields.
 * @property {(fields: FormData) => object} spec The patch of the object's spec.
 * @property {string} [subresource]
 * @property {string | false} [obstacle] Why the action is not possible now.
 */

/**
 * @template T
 * @typedef {((object: T, context: Context, kind: string) => Action)[]} Actions
 */

/** @type {{ [R in Listed]?: Actions<Objects[R]> }} */
const ACTIONS = {
  deployments: [scale, restart, pause],
  statefulsets: [scale, restart],
  daemonsets: [restart],
  replicasets: [scale],
  cronjobs: [suspend],
  nodes: [cordon],
};

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} object
 */
export function actionButtons(context, kind, object) {
  const { cluster } = context;
  const { metadata } = object;
  const resource = listed(kind);
  const actions = /** @type {Actions<KubeObject>} */ ((resource && ACTIONS[resource]) ?? []);
  /** @param {string} verb */
  const may = (verb) => cluster.may(verb, kind, metadata);
  const mayDrain = () =>
    may("patch") && cluster.may("list", "pods", {}) && cluster.may("create", "pods", {}, "eviction");
  return [
    actions.map((action) => patchButton(context, kind, object, action(object, context, kind.kind))),
    resource === "cronjobs" && runButton(context, /** @type {Objects["cronjobs"]} */ (object)),
    resource === "nodes" &&
      mayDrain() &&
      h("button", { key: "Drain", onclick: () => openDrain(context, object) }, "Drain"),
    may("get") &&
      may("update") &&
      h(
        "button",
        { key: "Edit", "data-shortcut": "e", onclick: () => openEdit(context, kind, object) },
        "Edit",
      ),
    may("delete") && h("button.delete", { onclick: () => confirmDeletion(context, kind, object) }, "Delete"),
  ];
}

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} object
 * @param {Action} action
 */
function patchButton({ cluster }, kind, object, { label, body, spec, subresource, obstacle }) {
  if (!cluster.may("patch", kind, object.metadata, subresource)) return undefined;
  // The UID makes the patch fail if the object was replaced while the dialog was open.
  const metadata = { uid: object.metadata.uid };
  /** @param {FormData} fields */
  const run = (fields) =>
    cluster.client.send("PATCH", objectPath(kind, object, subresource), { metadata, spec: spec(fields) });
  const onclick = () =>
    confirmAction({ title: `${label} ${kind.kind} ${qualifiedName(object)}`, label, body, run });
  return h("button", { key: label, disabled: Boolean(obstacle), title: obstacle, onclick }, label);
}

/**
 * @param {Context} context
 * @param {Objects["cronjobs"]} cronJob
 */
function runButton({ cluster }, cronJob) {
  const { name, namespace, uid } = cronJob.metadata;
  const { metadata, spec } = cronJob.spec.jobTemplate;
  const job = {
    apiVersion: "batch/v1",
    kind: "Job",
    metadata: {
      generateName: `${name}-manual-`,
      labels: metadata?.labels,
      annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...metadata?.annotations },
      ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name, uid, controller: true }],
    },
    spec,
  };
  const path = withQuery(collectionPath("jobs", { namespace }), WRITE_OPTIONS);
  const onclick = () =>
    confirmAction({
      title: `Run CronJob ${qualifiedName(cronJob)}`,
      label: "Run now",
      body: h("p", {}, "One Job is created from its template, outside the schedule."),
      run: () => cluster.client.request("POST", path, { body: job, once: true }),
    });
  return cluster.may("create", "jobs", { namespace }) && h("button", { key: "Run", onclick }, "Run now");
}

/**
 * @param {Objects["deployments"]} deployment
 * @returns {Action}
 */
function pause({ spec: { paused } }) {
  const effect = paused
    ? "Changes to its pod template roll out again."
    : "Changes to its pod template do not roll out until you resume it.";
  return { label: paused ? "Resume" : "Pause", body: h("p", {}, effect), spec: () => ({ paused: !paused }) };
}

/**
 * @param {Objects["cronjobs"]} cronJob
 * @returns {Action}
 */
function suspend({ spec }) {
  const effect = spec.suspend
    ? "Jobs start on schedule again."
    : "No new Jobs start. Those that run continue.";
  return {
    label: spec.suspend ? "Resume" : "Suspend",
    body: h("p", {}, effect),
    spec: () => ({ suspend: !spec.suspend }),
  };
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
