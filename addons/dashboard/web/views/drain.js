// The dialog that drains a node and shows each pod's progress.

import { ApiError } from "../api/client.js";
import { drain } from "../api/drain.js";
import { losses, reasonToStay } from "../model/drain.js";
import { qualifiedName } from "../model/usage.js";
import { openLiveDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { loaded } from "../ui/widgets.js";

/** @import { Loss } from "../model/drain.js" */
/** @typedef {Map<string, true | ApiError | undefined>} States */

/** @type {Record<Loss, { note: string, consent: string }>} */
const LOSSES = {
  unmanaged: {
    note: "no controller",
    consent: "Delete pods without a controller; nothing will replace them",
  },
  emptyDir: { note: "emptyDir", consent: "Delete the data in emptyDir volumes" },
};

/**
 * @param {Context} context
 * @param {KubeObject} node
 */
export function openDrain(context, node) {
  const title = `Drain Node ${node.metadata.name}`;
  /** @type {Set<Loss>} */
  const accepted = new Set();
  let round = 0;
  openLiveDialog(context, title, "wide", (context, dialog) => {
    const { cluster } = context;
    const pods = cluster.watch("pods", { fieldSelector: `spec.nodeName=${node.metadata.name}` });
    /** @param {Feed<States>} feed */
    const start = (feed) =>
      drain(cluster.client, node, accepted, feed).catch((cause) => feed.fail(ApiError.from(cause)));
    const { value: states, error } = round > 0 ? cluster.run(`drain ${round}`, start) : {};
    const running = round > 0 && !error;
    const left =
      pods.value?.filter((pod) => !reasonToStay(pod) && (!states || states.has(pod.metadata.uid))) ?? [];
    const done = Boolean(states) && left.length === 0;
    const needed = [...new Set(left.flatMap(losses))];
    /** @param {Loss} loss */
    const consent = (loss) => {
      const onchange = () => (accepted.delete(loss) || accepted.add(loss), context.redraw());
      return h(
        "label",
        { key: loss },
        h("input", { type: "checkbox", checked: accepted.has(loss), onchange }),
        LOSSES[loss].consent,
      );
    };
    const disabled = !pods.value || needed.some((loss) => !accepted.has(loss));
    const summary = done
      ? "The node is drained. It stays cordoned until you uncordon it."
      : running
        ? `Pods left: ${left.length}. The drain goes on only while this dialog is open.`
        : "The node is cordoned, and then its pods are evicted as their disruption budgets allow.";
    return [
      h("h2", {}, title),
      h(done ? "p.callout.good" : "p", { role: "status" }, summary),
      loaded(pods, (pods) => pods.length > 0 && h("div.card", {}, podTable(context, pods, states))),
      !running && needed.map(consent),
      error && h("p.callout.bad", { role: "alert" }, error.message),
      h(
        "footer",
        {},
        h("button", { onclick: () => dialog.close() }, done ? "Close" : running ? "Stop" : "Cancel"),
        !running && h("button.danger", { disabled, onclick: () => (round++, context.redraw()) }, "Drain"),
      ),
    ];
  });
}

/**
 * @param {Context} context
 * @param {Pod[]} pods
 * @param {States | undefined} states
 */
function podTable(context, pods, states) {
  /** @type {Columns<Pod>} */
  const columns = {
    Pod: qualifiedName,
    Status: (pod) => {
      const state = states?.get(pod.metadata.uid);
      if (reasonToStay(pod) || states?.has(pod.metadata.uid) === false)
        return { text: "Stays", tone: "neutral" };
      if (state === true || pod.metadata.deletionTimestamp) return { text: "Terminating", tone: "busy" };
      if (state)
        return state.transient ? { text: "Retrying", tone: "busy" } : { text: "Refused", tone: "bad" };
      return { text: "To evict", tone: losses(pod).length > 0 ? "bad" : "busy" };
    },
    Message: (pod) => {
      const state = states?.get(pod.metadata.uid);
      if (state instanceof ApiError) return state.message;
      if (states?.has(pod.metadata.uid) === false)
        return reasonToStay(pod) ?? "arrived after the drain began";
      return (
        reasonToStay(pod) ??
        losses(pod)
          .map((loss) => LOSSES[loss].note)
          .join(", ")
      );
    },
  };
  return table(context, columns, pods);
}
