// The revisions of Deployments, StatefulSets and DaemonSets, and the patches that restore them.

import { without } from "./json.js";
import { ownedBy } from "./resources.js";
import { revisionOf } from "./timeline.js";

const CHANGE_CAUSE = "kubernetes.io/change-cause";

/**
 * @typedef {object} Revision
 * @property {KubeObject["metadata"]} metadata
 * @property {number} number
 * @property {string | undefined} cause
 * @property {Json} template
 */

/**
 * A workload's revisions, newest first.
 * @param {KubeObject} workload
 * @param {Objects["replicasets" | "controllerrevisions"][]} records
 * @returns {Revision[]}
 */
export function rolloutHistory(workload, records) {
  const revisions = ownedBy(workload, records).map((record) => {
    /** @type {Json} */
    const source = "revision" in record ? (record.data ?? {}) : record;
    const { metadata, spec } = source.spec?.template ?? {};
    return {
      metadata: record.metadata,
      number: "revision" in record ? record.revision : Number(revisionOf(record)),
      cause: record.metadata.annotations?.[CHANGE_CAUSE],
      template: { metadata: { ...metadata, labels: without(metadata?.labels, ["pod-template-hash"]) }, spec },
    };
  });
  return revisions.sort((a, b) => b.number - a.number);
}

/**
 * The JSON patch that restores a revision's pod template and change cause. It fails on a replaced workload.
 * @param {KubeObject} workload
 * @param {Revision} revision
 */
export function planUndo({ metadata: { uid, annotations } }, { template, cause }) {
  const path = `/metadata/annotations/${CHANGE_CAUSE.replace("/", "~1")}`;
  return [
    { op: "replace", path: "/metadata/uid", value: uid },
    { op: "replace", path: "/spec/template", value: template },
    ...(annotations ? [] : [{ op: "add", path: "/metadata/annotations", value: {} }]),
    { op: "add", path, value: cause ?? "" },
    ...(cause ? [] : [{ op: "remove", path }]),
  ];
}
