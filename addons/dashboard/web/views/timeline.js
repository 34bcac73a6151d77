// A Deployment's Timeline tab: one lane per object, one column per second in which something happened.

import { count, duration } from "../model/format.js";
import { reference, selectedBy } from "../model/resources.js";
import { PODS_MAX, revisionOf, revisions, timeline } from "../model/timeline.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { card, cell, loaded, placeholder, select } from "../ui/widgets.js";

/** @typedef {ReturnType<typeof timeline>} Timeline */

/**
 * @param {Context} context
 * @param {Objects["deployments"]} deployment
 */
export function timelineTab(context, deployment) {
  const { cluster, route, setQuery } = context;
  const pods = cluster.watch("pods", selectedBy(deployment));
  const events = cluster.watch("events", { namespace: deployment.metadata.namespace });
  return loaded(cluster.watch("replicasets", selectedBy(deployment)), (replicaSets) => {
    const all = revisions(deployment, replicaSets);
    if (all.length === 0) return placeholder("This Deployment has no ReplicaSet yet");
    const chosen = all.find((replicaSet) => revisionOf(replicaSet) === route.query.revision);
    const chain = timeline(deployment, chosen ?? all[0], pods.value ?? [], events.value ?? []);
    const options = [
      ["", `Latest (${revisionOf(all[0])})`],
      ...all.map((replicaSet) => [revisionOf(replicaSet)]),
    ];
    const toolbar = h(
      "div.toolbar",
      {},
      select("Revision", options, chosen ? revisionOf(chosen) : "", (revision) => setQuery({ revision })),
      chain.podCount > PODS_MAX &&
        h("span.muted", {}, `Showing ${PODS_MAX} of ${count(chain.podCount)} pods`),
      h("span.muted.push", {}, `Began ${new Date(chain.times[0]).toLocaleString()}`),
    );
    const error = pods.error ?? events.error;
    return [
      error && h("p.callout.busy", {}, `The timeline is incomplete: ${error.message}`),
      h("section.card", { "aria-label": "Timeline" }, toolbar, chart(context, chain)),
      card("Steps", stepTable(context, chain)),
    ];
  });
}

/**
 * @param {Context} context
 * @param {Timeline} chain
 */
function chart(context, { lanes, times }) {
  const rows = lanes.map(({ kind, object, steps }) => {
    const cells = times.map((time) => {
      const marks = steps.filter((step) => step.time === time);
      const chips = [...new Set(marks.map(({ reason }) => reason))].map((reason) =>
        chip(marks.filter((step) => step.reason === reason)),
      );
      const continues = steps.some((step) => step.time <= time) && steps.some((step) => step.time > time);
      return h("td", {}, h("div.moment", { "data-continues": continues }, chips));
    });
    const name = h(
      "th",
      { scope: "row" },
      h("small", {}, kind),
      cell(context, reference(kind, object.metadata)),
    );
    return h("tr", { key: object.metadata.uid, "data-kind": kind }, name, cells);
  });
  const head = h(
    "tr",
    {},
    h("th", {}, "Object"),
    times.map((time) => h("th", {}, `+${duration(time - times[0])}`)),
  );
  return h(
    "div.scroll",
    { tabindex: 0 },
    h("table.timeline", {}, h("thead", {}, head), h("tbody", {}, rows)),
  );
}

/** @param {import("../model/timeline.js").Step[]} steps With the same time and reason. */
function chip(steps) {
  const total = steps.reduce((total, step) => total + step.count, 0);
  const title = steps.map(({ source, message }) => `${source}: ${message}`).join("\n");
  return h(`span.step.${steps[0].tone}`, { title }, steps[0].reason, total > 1 && ` ×${total}`);
}

/**
 * @param {Context} context
 * @param {Timeline} chain
 */
function stepTable(context, { steps, times }) {
  /** @type {Columns<Timeline["steps"][number]>} */
  const columns = {
    Time: ({ time }) => `+${duration(time - times[0])}`,
    Component: ({ source }) => source,
    Object: ({ lane }) => reference(lane.kind, lane.object.metadata),
    Step: ({ reason, tone }) => ({ text: reason, tone }),
    Message: ({ message }) => message,
  };
  return table(context, columns, steps);
}
