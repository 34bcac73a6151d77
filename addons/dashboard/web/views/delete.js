// The confirmation before an object is deleted.

import { ApiError } from "../api/client.js";
import { objectPath } from "../model/resources.js";
import { href } from "../model/route.js";
import { qualifiedName } from "../model/usage.js";
import { confirmAction } from "../ui/dialog.js";
import { h } from "../ui/dom.js";

/** @type {Record<string, string>} Deleting one of these destroys more than itself, so the user must type its name. */
const CONSEQUENCES = {
  namespaces: "Everything in this namespace is deleted with it.",
  "customresourcedefinitions.apiextensions.k8s.io": "Every object of this kind is deleted with it.",
  nodes: "Its pods are deleted without regard to their disruption budgets.",
  persistentvolumeclaims: "The data of its volume may be deleted with it.",
  persistentvolumes: "Its data may be deleted with it.",
};

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} object
 */
export function confirmDeletion({ cluster, namespace }, kind, object) {
  const { name, uid, ownerReferences, deletionTimestamp } = object.metadata;
  const consequence = Object.hasOwn(CONSEQUENCES, kind.id) && CONSEQUENCES[kind.id];
  const owner = ownerReferences?.find(({ controller }) => controller);
  const body = [
    h("p", {}, consequence || "The objects that it owns are deleted with it.", " This cannot be undone."),
    owner && h("p.callout.busy", {}, `${owner.kind} ${owner.name} controls it and may create another.`),
    consequence &&
      h(
        "label",
        {},
        `Type ${name} to confirm`,
        h("input", { name: "name", required: true, autocomplete: "off", autocapitalize: "off" }),
      ),
    kind.id === "pods" &&
      deletionTimestamp &&
      h(
        "label.check",
        {},
        h("input", { type: "checkbox", name: "force" }),
        "Do not wait for its node; the containers may keep running",
      ),
  ];
  /** @param {FormData} fields */
  async function run(fields) {
    if (consequence && fields.get("name") !== name) throw new ApiError(400, "The name does not match.");
    const options = {
      apiVersion: "v1",
      kind: "DeleteOptions",
      propagationPolicy: "Background",
      // The deletion fails if the object was replaced while the dialog was open.
      preconditions: { uid },
      gracePeriodSeconds: fields.has("force") ? 0 : undefined,
    };
    await cluster.client.send("DELETE", objectPath(kind, object), options).catch((error) => {
      if (ApiError.from(error).code !== 404) throw error;
    });
    location.hash = href([kind.id], { namespace });
  }
  confirmAction({
    title: `Delete ${kind.kind} ${qualifiedName(object)}`,
    label: "Delete",
    danger: true,
    body,
    run,
  });
}
