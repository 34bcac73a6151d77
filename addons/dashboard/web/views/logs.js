// A pod's Logs tab.

import { LINES_MAX } from "../api/logs.js";
import { count } from "../model/format.js";
import { containerStatuses } from "../model/health.js";
import { h } from "../ui/dom.js";
import { badge, filterBox, loaded, placeholder, select, toggle } from "../ui/widgets.js";

/**
 * @param {Context} context
 * @param {Pod} pod
 */
export function logsTab(context, pod) {
  const { query } = context.route;
  const containers = [...containerStatuses(pod), ...(pod.status.ephemeralContainerStatuses ?? [])];
  const preferred = [
    query.container,
    pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"],
    pod.spec.containers[0].name,
  ];
  const [container] = preferred.flatMap((wanted) => containers.filter(({ name }) => name === wanted));
  if (!container) return h("div.card", {}, placeholder("No container has started"));
  const remote = context.cluster.log(pod, container, Boolean(query.previous));
  /** @type {Health} */
  const state =
    container.state?.running && !query.previous
      ? { text: "Following", tone: "good" }
      : { text: "Ended", tone: "neutral" };
  const toolbar = h(
    "div.toolbar",
    {},
    select(
      "Container",
      containers.map(({ name }) => [name]),
      container.name,
      (container) => context.setQuery({ container }),
    ),
    toggle(context, "previous", "Previous run"),
    toggle(context, "timestamps", "Timestamps"),
    h("span.push", {}, remote.value && badge(remote.error ? { text: "Reconnecting", tone: "bad" } : state)),
    filterBox(context, "Filter lines"),
  );
  return h(
    "div.card.fill",
    {},
    toolbar,
    loaded(remote, (lines) => logLines(lines, query)),
  );
}

/**
 * @param {import("../api/logs.js").LogLine[]} lines
 * @param {Route["query"]} query
 */
function logLines(lines, { filter = "", timestamps }) {
  const shown = lines.filter(({ text }) => text.toLowerCase().includes(filter.toLowerCase()));
  const limit = lines.length === LINES_MAX && `Only the last ${count(LINES_MAX)} lines are kept.`;
  if (shown.length === 0)
    return placeholder(lines.length > 0 ? "No line matches the filter" : "The log is empty", limit);
  const rows = shown.map(({ number, time, text }) =>
    h("div", { key: number }, timestamps && h("span.muted", {}, time), text),
  );
  return h("div.log", { role: "log", tabindex: 0 }, h("pre", {}, limit && h("div.muted", {}, limit), rows));
}
